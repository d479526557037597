//! The certificate check of clients, which accepts any node of the deployment's authority.
//!
//! After a rescale, the node at a known address may have another name, and must be able to tell the client the new
//! layout. The client sends only its `Hello` before it checks the name ([`Session::verify`](super::Session::verify)).

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct AnyNode {
    authority: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    /// The names of the holders that are not nodes.
    others: Vec<ServerName<'static>>,
}

impl AnyNode {
    pub fn new(
        authority: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
        others: &[ServerName<'static>],
    ) -> AnyNode {
        AnyNode { authority, provider, others: others.to_vec() }
    }
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (shown, algorithms) =
            (ParsedCertificate::try_from(shown)?, self.provider.signature_verification_algorithms);
        verify_server_cert_signed_by_trust_anchor(
            &shown,
            &self.authority,
            intermediates,
            now,
            algorithms.all,
        )?;
        // Another authority than `anabranch certify` may let a client's certificate serve too.
        if self.others.iter().any(|other| verify_server_name(&shown, other).is_ok()) {
            verify_server_name(&shown, dialled)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, shown, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, shown, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
