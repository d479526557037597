//! TLS client settings for Redis, PostgreSQL and S3.

use crate::error::with_source;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::io::{self, Error, ErrorKind};
use std::sync::Arc;

/// How much of the server's certificate is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Verify {
    Nothing,
    /// The certificate must be signed by a trusted authority.
    Authority,
    /// The certificate must also name the host.
    #[default]
    Host,
}

/// The TLS parameters of a URL. Files are in PEM format.
#[derive(Default)]
pub(super) struct Options {
    pub verify: Verify,
    /// The file of trusted authorities, in place of the system's.
    pub(crate) authorities: Option<String>,
    /// The file of the client's certificate.
    pub certificate: Option<String>,
    /// The file of the client's key, unless the key is in the certificate's file.
    pub key: Option<String>,
}

#[expect(deprecated, reason = "no key exchange that withstands quantum computers")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn unusable(path: &str, what: &str, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    let cause = cause.into();
    with_source(ErrorKind::InvalidInput, format!("cannot read {what} from {path}: {cause}"), cause)
}

pub(super) fn certificates(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(path).and_then(|all| all.collect::<Result<Vec<_>, _>>());
    match read {
        Ok(all) if all.is_empty() => Err(unusable(path, "certificates", "it has none in PEM format")),
        Ok(all) => Ok(all),
        Err(error) => Err(unusable(path, "certificates", error)),
    }
}

impl Options {
    /// Reads the files, and builds the client's configuration.
    pub fn client(&self) -> io::Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        if self.verify != Verify::Nothing {
            roots.add_parsable_certificates(match &self.authorities {
                Some(path) => certificates(path)?,
                None => rustls_native_certs::load_native_certs().certs,
            });
        }
        if roots.is_empty() && self.verify != Verify::Nothing {
            let message = "no certificate authority is trusted, so no server can be verified: install the package \
                `ca-certificates`, or name a file of authorities in the URL or in `SSL_CERT_FILE`";
            return Err(Error::new(ErrorKind::InvalidInput, message));
        }
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { verify: self.verify, roots, algorithms }));
        let Some(path) = self.certificate.as_ref().or(self.key.as_ref()) else {
            return Ok(builder.with_no_client_auth());
        };
        let key_path = self.key.as_ref().unwrap_or(path);
        let chain = certificates(path)?;
        let key =
            PrivateKeyDer::from_pem_file(key_path).map_err(|error| unusable(key_path, "a key", error))?;
        builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| unusable(key_path, "the certificate's key", error))
    }
}

/// A custom verifier, because rustls offers no level below [`Verify::Host`], and Redis and PostgreSQL URLs can ask for
/// one.
#[derive(Debug)]
struct Verifier {
    verify: Verify,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// The public key of a certificate that need not be verified. webpki reads X.509 version 1, which PostgreSQL's recipe
    /// makes, only as an authority.
    fn bare_key(&self, certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
        let anchor =
            webpki::anchor_from_trusted_cert(certificate).ok().filter(|_| self.verify == Verify::Nothing)?;
        Some(webpki::spki_for_anchor(&anchor))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verify != Verify::Nothing {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if self.verify == Verify::Host {
                verify_server_name(&parsed, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(key) = self.bare_key(certificate) else {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        };
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        match algorithms
            .any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok())
        {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.bare_key(certificate) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms),
            None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
