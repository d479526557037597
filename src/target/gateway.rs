//! The files with which a target runs the `[gateway]` of a deployment file. They are all in one directory, `gateway`.

use super::Site;
use super::bundle::for_clients;
use crate::deployment::token_file;
use crate::exit::{CommandError, Result};
use anabranch::private;
use std::path::PathBuf;
use toml::{Table, Value};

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
    /// `table` is the deployment file, with the addresses that apply at the target.
    pub fn of(site: &Site<'_>, table: &Table) -> Result<Option<Gateway>> {
        let Some(settings) = &site.installation.gateway else { return Ok(None) };
        if !cfg!(feature = "gateway") {
            return Err(crate::without_gateway());
        }
        let (mut table, mut secrets) = (for_clients(table.clone()), Vec::new());
        table.retain(|key, _| !["storage", "traces", "monitor"].contains(&key));
        let mut own = Table::from_iter([("listen".to_string(), Value::from(&*settings.listen))]);
        let base = site.args.deployment.with_file_name("");
        let files = [
            ("token_file", &settings.token_file),
            ("tls_cert", &settings.tls_cert),
            ("tls_key", &settings.tls_key),
        ];
        for (key, path) in files.into_iter().filter_map(|(key, path)| Some((key, base.join(path.as_ref()?))))
        {
            if !path.is_file() {
                return Err(CommandError::usage(format!(
                    "{}, the `{key}` of `[gateway]`, is no file",
                    path.display()
                )));
            }
            own.insert(key.into(), key.into());
            secrets.push((format!("gateway/{key}"), path));
        }
        if let Some(tls) = &site.deployment.tls {
            table.insert("tls".into(), ".".into());
            secrets.extend(
                ["authority.pem", "client.pem"].map(|file| (format!("gateway/{file}"), tls.join(file))),
            );
        }
        if let Some(secret) = site.deployment.secret_file() {
            table.insert("secret".into(), "secret".into());
            secrets.push(("gateway/secret".into(), secret.into()));
        }
        if settings.insecure {
            own.insert("insecure".into(), true.into());
        } else if settings.token_file.is_none() {
            let token = token_file(&site.args.deployment, site.deployment);
            let name = token.file_name().unwrap_or_default().to_string_lossy().into_owned();
            private::create_secret(&token).map_err(|error| {
                CommandError::failure(format!(
                    "the gateway's token {} cannot be written: {error}",
                    token.display()
                ))
            })?;
            eprintln!(
                "note: unless it is given ANABRANCH_TOKEN, the gateway requires the token in {}",
                token.display()
            );
            secrets.push((format!("gateway/{name}"), token));
        }
        table.insert("gateway".into(), own.into());
        let (host, port) = settings.host_and_port();
        Ok(Some(Gateway { text: table.to_string(), secrets, host: host.into(), port }))
    }

    /// The paths of all its files in the bundle.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        [FILE].into_iter().chain(self.secrets.iter().map(|(name, _)| &**name))
    }
}
