//! Certificates for servers that tests start.

use super::servers::chown_for_server;
use anabranch_test_support::TempDir;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

/// A directory with the authority `ca.pem`, an unrelated authority `stranger.pem`, and two certificates signed by
/// `ca.pem`: `server.pem` for 127.0.0.1 and `holder.pem` for a client, each with its `.key`.
pub struct Certificates(TempDir);

fn named(name: &str, hosts: Vec<String>) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new(hosts).expect("valid names");
    params.distinguished_name.push(DnType::CommonName, name);
    (params, KeyPair::generate().expect("a key"))
}

impl Certificates {
    pub fn new(name: &str) -> Certificates {
        let all = Certificates(TempDir::create(name));
        let [_, issuer] = ["stranger", "ca"].map(|name| {
            let (mut params, key) = named(name, Vec::new());
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            all.write(&format!("{name}.pem"), params.self_signed(&key).expect("signed").pem());
            Issuer::new(params, key)
        });
        for name in ["server", "holder"] {
            let (params, key) = named(name, vec!["127.0.0.1".to_string()]);
            all.write(&format!("{name}.pem"), params.signed_by(&key, &issuer).expect("signed").pem());
            all.write(&format!("{name}.key"), key.serialize_pem());
        }
        all
    }

    /// A self-signed certificate of X.509 version 1 for the key `NAME.key`, in PEM format. rcgen makes only version 3.
    pub fn version_1(&self, name: &str) -> String {
        use base64::prelude::{BASE64_STANDARD, Engine};
        use rcgen::{PublicKeyData, SigningKey};
        let der = |tag: u8, parts: &[&[u8]]| {
            let content = parts.concat();
            let length = match u16::try_from(content.len()).expect("short").to_be_bytes() {
                [0, short @ ..128] => vec![short],
                [0, byte] => vec![0x81, byte],
                [high, low] => vec![0x82, high, low],
            };
            [vec![tag], length, content].concat()
        };
        let key =
            KeyPair::from_pem(&std::fs::read_to_string(self.path(&format!("{name}.key"))).expect("read"))
                .expect("a key");
        let ecdsa_with_sha256 = der(0x30, &[&der(6, &[&[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]])]);
        let subject =
            der(0x30, &[&der(0x31, &[&der(0x30, &[&der(6, &[&[0x55, 4, 3]]), &der(0x0c, &[b"old"])])])]);
        let validity = der(0x30, &[&der(0x17, &[b"200101000000Z"]), &der(0x17, &[b"490101000000Z"])]);
        let serial = der(2, &[&[1]]);
        let signed = der(
            0x30,
            &[&serial, &ecdsa_with_sha256, &subject, &validity, &subject, &key.subject_public_key_info()],
        );
        let signature = der(3, &[&[0], &key.sign(&signed).expect("signed")]);
        let encoded = BASE64_STANDARD.encode(der(0x30, &[&signed, &ecdsa_with_sha256, &signature]));
        let lines = Vec::from_iter(encoded.as_bytes().chunks(64).map(String::from_utf8_lossy)).join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    }

    pub fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// PostgreSQL refuses a key that others can read.
    pub fn write(&self, file: &str, text: String) {
        let path = self.0.path().join(file);
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("our file");
        chown_for_server(&path);
    }
}
