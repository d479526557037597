//! Certificates for servers that tests start.

use super::servers::hand_over;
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

    pub fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// PostgreSQL refuses a key that others can read.
    pub fn write(&self, file: &str, text: String) {
        let path = self.0.path().join(file);
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("our file");
        hand_over(&path);
    }
}
