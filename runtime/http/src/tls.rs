//! TLS for the server and the client.

use crate::TlsError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::{TlsAcceptor, server};

#[derive(Clone)]
pub(crate) struct Acceptor(Arc<Mutex<Loaded>>);

struct Loaded {
    /// The certificate's and the key's.
    files: [PathBuf; 2],
    /// When they had been written at the last attempt to load them.
    modified: [Option<SystemTime>; 2],
    acceptor: TlsAcceptor,
}

fn modified(files: &[PathBuf; 2]) -> [Option<SystemTime>; 2] {
    files.each_ref().map(|file| file.metadata().and_then(|it| it.modified()).ok())
}

impl Acceptor {
    pub fn new(certificate: &Path, key: &Path) -> Result<Acceptor, TlsError> {
        let files = [certificate.into(), key.into()];
        let loaded = Loaded { modified: modified(&files), acceptor: Acceptor::load(&files)?, files };
        Ok(Acceptor(Arc::new(Mutex::new(loaded))))
    }

    /// Follows a renewal. While only one of the two files is replaced, the earlier pair stays in use.
    fn current(&self) -> TlsAcceptor {
        let mut loaded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = modified(&loaded.files);
        if std::mem::replace(&mut loaded.modified, now) != now {
            match Acceptor::load(&loaded.files) {
                Ok(acceptor) => loaded.acceptor = acceptor,
                Err(why) => tracing::warn!("the earlier certificate stays in use: {why}"),
            }
        }
        loaded.acceptor.clone()
    }

    fn load([certificate, key]: &[PathBuf; 2]) -> Result<TlsAcceptor, TlsError> {
        let chain = certificates(certificate)?;
        let private = PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|_| missing(key, "unencrypted private key in PEM format"))?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
            .map_err(|error| TlsError::KeyPair {
                certificate: certificate.clone(),
                key: key.clone(),
                source: Box::new(error),
            })?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    pub async fn accept(&self, socket: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
        self.current().accept(socket).await
    }
}

/// Begins a client that trusts the certificate authorities in `ca_file`, or else those of the system.
#[cfg(feature = "client")]
pub(crate) fn client_builder(
    is_https: bool,
    ca_file: Option<&Path>,
) -> Result<reqwest::ClientBuilder, TlsError> {
    use tokio_rustls::rustls::{ClientConfig, RootCertStore};
    let mut roots = RootCertStore::empty();
    if is_https {
        roots.add_parsable_certificates(match ca_file {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err(ca_file.map_or(TlsError::NoAuthorities, |path| missing(path, "valid certificate")));
        }
    }
    // Plain HTTP needs a configuration too: without one, reqwest panics for lack of a default provider.
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions of TLS")
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(reqwest::Client::builder().tls_backend_preconfigured(config))
}

/// Uses *ring*, which compiles in a fraction of the time that AWS-LC takes.
#[expect(deprecated, reason = "no key exchange that withstands quantum computers")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn missing(path: &Path, expected: &'static str) -> TlsError {
    TlsError::Missing { path: path.into(), expected }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Unreadable { path: path.into(), source })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(path)?;
    let all: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&text).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| missing(path, "certificate in PEM format"))
}
