//! The two deployment files of a rescale. The new one takes over the keys that identify the old deployment.
//!
//! Ids of calls, logs in `storage` and the handshake depend on `name`. Directories, units and volumes depend on
//! `installation`.

use crate::Protocols;
use crate::args::Target;
use crate::deployment::{read, read_file, resolve};
use crate::exit::{OrUsage, Result, usage};
use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, DeploymentFile, Durability, Secret};
use anyhow::Context;
use std::collections::BTreeMap;
use std::path::{Path, absolute};

/// An old and a new deployment.
pub(crate) struct Change {
    /// The old protocol, which this program may lack, and its deployment file.
    pub from: String,
    pub old: DeploymentFile,
    pub protocol: &'static dyn Protocol,
    pub deployment: Deployment,
    /// The new deployment file, with the adopted keys.
    pub new: DeploymentFile,
    adopted: Vec<String>,
}

impl Change {
    pub fn read(
        old_file: &Path,
        file: &Path,
        target: Option<Target>,
        protocols: &Protocols,
    ) -> Result<Change> {
        let old = read_file(old_file)?.canonical();
        let (old_file, key) = (old.path(), |name: &str| old.string(&[name]));
        let unnamed = || usage(format!("{}: the protocol is not named", old_file.display()));
        let from = old.protocol_name().ok_or_else(unnamed)?.to_string();
        let mut new = read_file(file)?;
        let (file, (protocol, written)) = (new.path(), resolve(&new, protocols)?);
        if key("durability") == Some("off") || written.durability == Durability::Off {
            return Err(usage(
                "with `durability = \"off\"` there is no data to convert\n  help: just deploy the new file",
            ));
        }
        let beside_old = |path: &str| old_file.with_file_name("").join(path);
        let storage = key("storage").map(|url| beside_old(url.trim_start_matches("log://")));
        if storage.as_ref().map(|path| path.canonicalize().ok())
            != written.storage.as_ref().map(|path| path.canonicalize().ok())
        {
            return Err(usage(format!(
                "{} and {} differ in `storage`\n  help: a rescale leaves the data where it is, so give both the same",
                old_file.display(),
                file.display()
            )));
        }

        let name = old.name();
        let mut keys = vec![("installation", key("installation").map(String::from))];
        if key("installation").is_none()
            && from != protocol.name
            && target.is_some_and(|target| target != Target::Ssh)
        {
            keys[0].1 = Some(from.replace('_', "-").to_lowercase());
        }
        if written.name != name || keys[0].1.is_some() {
            keys.push(("name", Some(name.into())));
        }
        // Relative paths start at the directory of their file.
        let is_beside =
            absolute(old_file.with_file_name(".")).ok() == absolute(file.with_file_name(".")).ok();
        let path = |path: &str| match is_beside {
            true => Some(path.to_string()),
            false => absolute(beside_old(path)).ok().map(|path| path.to_string_lossy().into_owned()),
        };
        let data_dir = key("data_dir").unwrap_or("data");
        if target.is_none() && absolute(&written.data_dir).ok() != absolute(beside_old(data_dir)).ok() {
            keys.push(("data_dir", path(data_dir)));
        }
        // Clients and the gateway go on with the old secret.
        if written.secret_file().is_some() && (key("secret").is_some() || !is_beside) {
            let default = Secret::file_in(Path::new(""), name);
            keys.push(("secret", path(key("secret").unwrap_or(&default.to_string_lossy()))));
        }
        if let Some(events) = key("events_dir").filter(|_| written.events_dir.is_none()) {
            keys.push(("events_dir", path(events)));
        }
        let adopted = adopt(&mut new, &keys);
        let deployment = new.resolve(protocol).or_usage()?;
        Ok(Change { from, old, protocol, deployment, new, adopted })
    }

    /// The `partitions` that the old file sets.
    pub fn old_partitions(&self) -> BTreeMap<String, u32> {
        let partitions = |role: String| self.old.number(&["roles", &role, "partitions"]).map(|n| (role, n));
        self.old.keys(&["roles"]).into_iter().filter_map(partitions).collect()
    }

    /// Writes the adopted keys to the new file.
    pub fn save(&self) -> Result<()> {
        if self.adopted.is_empty() || read(self.new.path())? == self.new.to_string() {
            return Ok(());
        }
        let (file, old) = (self.new.path().display(), self.old.path().display());
        self.new.write().with_context(|| format!("{file} cannot be written"))?;
        eprintln!("note: {file} continues {old}, so it now has {}", self.adopted.join(", "));
        Ok(())
    }
}

/// Sets or removes top-level keys. Returns a description of each change.
fn adopt(file: &mut DeploymentFile, keys: &[(&str, Option<String>)]) -> Vec<String> {
    let mut changes = Vec::new();
    for (key, value) in keys {
        match value.as_deref() {
            value if file.string(&[key]) == value => {}
            Some(value) => {
                file.set(&[key], value);
                changes.push(format!("`{key} = {}`", toml_edit::Value::from(value)));
            }
            None => {
                file.remove(&[key]);
                changes.push(format!("no `{key}`"));
            }
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_set_and_removed_above_the_tables() {
        let file = "# ours\nprotocol = \"p\"\ninstallation = \"new\"\ndata_dir = \"x\"\n\n[params]\nname = \"stays\"\n";
        let keys = [
            ("installation", None),
            ("name", Some("a \"b\"".to_string())),
            ("data_dir", Some("x".to_string())),
        ];
        let mut file = DeploymentFile::parse(Path::new("new.toml"), file).unwrap();
        assert_eq!(adopt(&mut file, &keys), ["no `installation`", "`name = 'a \"b\"'`"]);
        let text =
            "# ours\nprotocol = \"p\"\ndata_dir = \"x\"\nname = 'a \"b\"'\n\n[params]\nname = \"stays\"\n";
        assert_eq!(file.to_string(), text);
        assert!(adopt(&mut file, &keys).is_empty() && file.to_string() == text);
    }
}
