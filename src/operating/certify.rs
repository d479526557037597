//! `anabranch certify`: creates a certificate authority for a deployment, and certificates for its nodes, clients and
//! operators.
//!
//! Each holder gets one file with its certificate and private key, so a machine needs only `authority.pem` and the
//! files of its own nodes. Running the command again renews the certificates under the same authority, which allows a
//! rolling restart.
//!
//! The keys are ECDSA P-256. Slower ones, such as P-384, would delay the restart of a large group.

use crate::Protocols;
use crate::args::Certify;
use crate::deployment::load;
use crate::exit::{Exit, Result, usage};
use anabranch::deploy::certificate_name;
use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::fs;
use std::io::Write;
use std::path::{Path, absolute};
use std::time::{Duration, SystemTime};

/// An authority outlives the certificates that it signs, since all nodes must stop to change it.
const AUTHORITY_DAYS: u32 = 20 * 365;

/// Runs the subcommand.
pub fn run(args: &Certify, protocols: &Protocols) -> Result {
    let (_, deployment) = load(&args.deployment, protocols)?;
    let beside = args.deployment.with_file_name("tls");
    let directory = args.out.as_ref().or(deployment.tls.as_ref()).unwrap_or(&beside);
    let created = fs::create_dir_all(directory)
        .and_then(|()| anabranch::private::ignore_in_git(directory, &["*.key", "*.pem"]));
    created.with_context(|| directory.display().to_string())?;
    let authority = authority(directory)?;
    let holders = deployment.certificate_holders();
    for holder in &holders {
        let node = deployment.find_node(holder).is_some();
        let text = certificate(&authority, holder, node, args.days)
            .with_context(|| directory.display().to_string())?;
        write(&directory.join(format!("{holder}.pem")), &text)?;
    }
    println!(
        "{}: wrote certificates for {}, valid for {} days",
        directory.display(),
        holders.join(", "),
        args.days
    );
    println!("  each machine needs `authority.pem` and the files of its own nodes, clients or operators");
    if deployment.has_replicas() {
        println!("  the replicas of a node share its file, so each of their machines needs a copy");
    }
    println!(
        "  `authority.key` can sign a certificate for any identity: keep it off the machines that run nodes"
    );
    if deployment.tls.is_none() {
        // A relative path would be resolved against the deployment file, which may be in another directory.
        let named =
            args.out.as_ref().map_or("tls".into(), |out| absolute(out).unwrap_or_else(|_| out.clone()));
        println!("  add `tls = {named:?}` to {}", args.deployment.display());
    }
    Ok(Exit::Ok)
}

/// Loads the certificate authority from `directory`, or creates it if there is none.
fn authority(directory: &Path) -> Result<Issuer<'static, KeyPair>> {
    let (public, secret) = (directory.join("authority.pem"), directory.join("authority.key"));
    let key = match (public.exists(), secret.exists()) {
        (_, true) => {
            let text = fs::read_to_string(&secret).with_context(|| secret.display().to_string())?;
            KeyPair::from_pem(&text).with_context(|| secret.display().to_string())?
        }
        (true, false) => {
            let message = format!(
                "{} is missing, so no certificates can be signed for {}\n  \
                 help: restore the key, or create a new authority in another directory with --out",
                secret.display(),
                public.display()
            );
            return Err(usage(message));
        }
        (false, false) => {
            let key = generate_key().with_context(|| secret.display().to_string())?;
            write(&secret, &key.serialize_pem())?;
            key
        }
    };
    let mut params = CertificateParams::default();
    // A unique name makes it possible to recognize certificates of other authorities immediately.
    let id = hex::encode(&key.public_key_raw()[1..9]);
    let own = format!("anabranch authority {id}");
    params.distinguished_name = name(&own);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    valid_for(&mut params, AUTHORITY_DAYS);
    if !public.exists() {
        write(&public, &params.self_signed(&key).with_context(|| public.display().to_string())?.pem())?;
    }
    // During a rotation of the authority, the file holds two certificates.
    let mut trusted =
        CertificateDer::pem_file_iter(&public).with_context(|| public.display().to_string())?.flatten();
    let has = |certificate: &[u8], part: &[u8]| certificate.windows(part.len()).any(|bytes| bytes == part);
    let Some(certificate) = trusted.find(|certificate| has(certificate, key.public_key_raw())) else {
        return Err(usage(format!(
            "{} is not the key of {}, so its certificates would be rejected; nothing was changed\n  help: restore the matching key",
            secret.display(),
            public.display()
        )));
    };
    if !has(&certificate, own.as_bytes()) {
        return Err(usage(format!(
            "{} was not created by `anabranch certify`, which signs only for its own authorities\n  \
             help: issue the certificates with the tool that created this authority",
            public.display()
        )));
    }
    Ok(Issuer::new(params, key))
}

/// Generates a key and its certificate. Only a node's certificate is valid for server authentication.
fn certificate(
    authority: &Issuer<'static, KeyPair>,
    holder: &str,
    node: bool,
    days: u32,
) -> std::result::Result<String, rcgen::Error> {
    let mut params = CertificateParams::new([certificate_name(holder)])?;
    params.distinguished_name = name(holder);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if node {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    valid_for(&mut params, days);
    let key = generate_key()?;
    Ok(params.signed_by(&key, authority)?.pem() + &key.serialize_pem())
}

fn name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// Sets the validity period. It starts an hour ago, to allow for clock skew.
fn valid_for(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = date_time_ymd(1970, 1, 1) + now;
    params.not_before = now - Duration::from_secs(3600);
    params.not_after = now + Duration::from_secs(24 * 3600 * u64::from(days));
}

/// Atomically writes a file that only its owner may read.
fn write(path: &Path, text: &str) -> Result<()> {
    let replace = || -> std::io::Result<()> {
        // A temporary file has mode 600.
        let mut file = tempfile::NamedTempFile::new_in(path.with_file_name("."))?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        anabranch::wal::sync_directories(path)
    };
    replace().with_context(|| path.display().to_string())
}

/// P-256 is as strong as the key exchange, and far cheaper than the library's default, P-384. A group that restarts
/// makes hundreds of handshakes before it serves.
fn generate_key() -> std::result::Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
