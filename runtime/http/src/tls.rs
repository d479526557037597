//! TLS for the server and the client.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

#[derive(Clone)]
pub(crate) struct Acceptor(Arc<Mutex<Loaded>>);

struct Loaded {
    /// The certificate's and the key's.
    files: [PathBuf; 2],
    /// When they had been written at the last attempt to load them.
    written: [Option<SystemTime>; 2],
    acceptor: TlsAcceptor,
}

fn written(files: &[PathBuf; 2]) -> [Option<SystemTime>; 2] {
    files.each_ref().map(|file| file.metadata().and_then(|it| it.modified()).ok())
}

impl Acceptor {
    pub fn new(certificate: &Path, key: &Path) -> Result<Acceptor, String> {
        let files = [certificate.into(), key.into()];
        let loaded = Loaded { written: written(&files), acceptor: Acceptor::load(&files)?, files };
        Ok(Acceptor(Arc::new(Mutex::new(loaded))))
    }

    /// Follows a renewal. While only one of the two files is replaced, the earlier pair stays in use.
    fn current(&self) -> TlsAcceptor {
        let mut loaded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = written(&loaded.files);
        if std::mem::replace(&mut loaded.written, now) != now {
            match Acceptor::load(&loaded.files) {
                Ok(acceptor) => loaded.acceptor = acceptor,
                Err(why) => tracing::warn!("the earlier certificate stays in use: {why}"),
            }
        }
        loaded.acceptor.clone()
    }

    fn load([certificate, key]: &[PathBuf; 2]) -> Result<TlsAcceptor, String> {
        let chain = certificates(certificate)?;
        // The parser's errors quote lines of the file, which is secret.
        let private = PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|_| format!("{} holds no unencrypted private key in PEM format", key.display()))?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
            .map_err(|error| {
                format!("cannot use {} with the key {}: {error}", certificate.display(), key.display())
            })?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    pub async fn accept(&self, socket: TcpStream) -> io::Result<server::TlsStream<TcpStream>> {
        self.current().accept(socket).await
    }
}

pub(crate) struct Connector {
    connector: TlsConnector,
    host: ServerName<'static>,
}

impl Connector {
    /// Trusts the authorities in a file, or else those of the system.
    pub fn new(host: &str, authority: Option<&Path>) -> Result<Connector, String> {
        let host = ServerName::try_from(host.to_string()).map_err(|_| "the URL has an invalid host name")?;
        let trusted = match authority {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted);
        if roots.is_empty() {
            return Err(match authority {
                Some(path) => format!("{} holds no valid certificate", path.display()),
                None => {
                    "the system has no certificate authorities: install them, or set SSL_CERT_FILE".into()
                }
            });
        }
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Connector { connector: TlsConnector::from(Arc::new(config)), host })
    }

    pub async fn connect(&self, socket: TcpStream) -> io::Result<client::TlsStream<TcpStream>> {
        self.connector.connect(self.host.clone(), socket).await
    }
}

/// Uses *ring*, which compiles in a fraction of the time that AWS-LC takes.
#[expect(deprecated, reason = "no key exchange that withstands quantum computers")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(path)?;
    let all: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&text).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| format!("{} holds no certificate in PEM format", path.display()))
}
