//! The files with which a target runs the `[gateway]` of a deployment file. They are all in one directory, `gateway`.

use super::Site;
use super::bundle::for_clients;
use crate::deployment::token_file;
use crate::exit::{Result, usage};
use anabranch::deploy::DeploymentFile;
use anabranch::private;
use anyhow::Context;
use std::path::PathBuf;

/// The gateway's deployment file in a bundle.
pub(super) const FILE: &str = "gateway/deployment.toml";

/// A gateway in a bundle.
pub(super) struct Gateway {
    /// The contents of [`FILE`].
    pub text: String,
    /// Its certificates and its token: their paths in the bundle, and on this machine.
    pub secrets: Vec<(String, PathBuf)>,
    /// The host and the port in `listen`.
    pub host: String,
    pub port: u16,
}

impl Gateway {
    /// `file` has the addresses that apply at the target.
    pub fn of(site: &Site<'_>, file: &DeploymentFile) -> Result<Option<Gateway>> {
        let Some(settings) = &site.installation.gateway else { return Ok(None) };
        if !cfg!(feature = "gateway") {
            return Err(crate::without_gateway());
        }
        let (mut file, mut secrets) = (for_clients(file.clone()), Vec::new());
        file.retain(&[], |key| !["storage", "traces", "monitor"].contains(&key));
        file.set(&["gateway", "listen"], &*settings.listen);
        let base = site.args.deployment.with_file_name("");
        let files = [
            ("token_file", &settings.token_file),
            ("tls_cert", &settings.tls_cert),
            ("tls_key", &settings.tls_key),
        ];
        for (key, path) in files.into_iter().filter_map(|(key, path)| Some((key, base.join(path.as_ref()?))))
        {
            if !path.is_file() {
                return Err(usage(format!("{}, the `{key}` of `[gateway]`, is no file", path.display())));
            }
            file.set(&["gateway", key], key);
            secrets.push((format!("gateway/{key}"), path));
        }
        if let Some(tls) = &site.deployment.tls {
            file.set(&["tls"], ".");
            secrets.extend(
                ["authority.pem", "client.pem"].map(|name| (format!("gateway/{name}"), tls.join(name))),
            );
        }
        if let Some(secret) = site.deployment.secret_file() {
            file.set(&["secret"], "secret");
            secrets.push(("gateway/secret".into(), secret.into()));
        }
        if settings.insecure {
            file.set(&["gateway", "insecure"], true);
        } else if settings.token_file.is_none() {
            let token = token_file(&site.args.deployment, site.deployment);
            let name = token.file_name().unwrap_or_default().to_string_lossy().into_owned();
            private::create_secret(&token)
                .with_context(|| format!("the gateway's token {} cannot be written", token.display()))?;
            eprintln!(
                "note: unless it is given ANABRANCH_TOKEN, the gateway requires the token in {}",
                token.display()
            );
            secrets.push((format!("gateway/{name}"), token));
        }

        let (host, port) = settings.host_and_port();
        Ok(Some(Gateway { text: file.canonical().to_string(), secrets, host: host.into(), port }))
    }

    /// The paths of all its files in the bundle.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        [FILE].into_iter().chain(self.secrets.iter().map(|(name, _)| &**name))
    }
}
