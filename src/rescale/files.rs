//! The two deployment files of a rescale. The new one takes over the keys that identify the old deployment.
//!
//! Ids of calls, logs in `storage` and the handshake depend on `name`. Directories, units and volumes depend on
//! `installation`.

use crate::Protocols;
use crate::args::Target;
use crate::deployment::{file_of, load, read};
use crate::exit::{CommandError, Result};
use anabranch::core::node::Protocol;
use anabranch::core::saved;
use anabranch::deploy::{Deployment, Durability, Secret};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf, absolute};
use toml::{Table, Value};

/// An old and a new deployment.
pub(crate) struct Change {
    /// The old protocol, which this program may lack, and its deployment file.
    pub from: String,
    pub old: Table,
    pub old_file: PathBuf,
    pub protocol: &'static dyn Protocol,
    pub deployment: Deployment,
    /// The new deployment file, and its text with the adopted keys.
    pub file: PathBuf,
    pub text: String,
    adopted: Vec<String>,
}

impl Change {
    pub fn read(
        old_file: &Path,
        file: &Path,
        target: Option<Target>,
        protocols: &Protocols,
    ) -> Result<Change> {
        let (old_file, file) = (file_of(old_file), file_of(file));
        let invalid = |problem: String| CommandError::usage(format!("{}: {problem}", old_file.display()));
        let old: Table =
            saved::normalize(&read(&old_file)?).parse().map_err(|error| invalid(format!("{error}")))?;
        let key = |name: &str| old.get(name).and_then(Value::as_str);
        let from = key("protocol").ok_or_else(|| invalid("the protocol is not named".into()))?.to_string();
        let (protocol, written) = load(&file, protocols)?;
        if key("durability") == Some("off") || written.durability == Durability::Off {
            return Err(CommandError::usage(
                "with `durability = \"off\"` there is no data to convert\n  help: just deploy the new file",
            ));
        }
        let beside_old = |path: &str| old_file.with_file_name("").join(path);
        let storage = key("storage").map(|url| beside_old(url.trim_start_matches("log://")));
        if storage.as_ref().map(|path| path.canonicalize().ok())
            != written.storage.as_ref().map(|path| path.canonicalize().ok())
        {
            return Err(CommandError::usage(format!(
                "{} and {} differ in `storage`\n  help: a rescale leaves the data where it is, so give both the same",
                old_file.display(),
                file.display()
            )));
        }

        let stem = old_file.file_stem().unwrap_or_default().to_string_lossy();
        let name = key("name").or(key("installation")).unwrap_or(&stem);
        let mut keys = vec![("installation", key("installation").map(String::from))];
        if key("installation").is_none()
            && from != protocol.name()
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
        let (text, adopted) = adopt(&read(&file)?, &keys);
        let deployment = Deployment::parse(&file, &text, protocol)
            .map_err(|errors| CommandError::usage(errors.to_string()))?;
        Ok(Change { from, old, old_file, protocol, deployment, file, text, adopted })
    }

    /// The `partitions` that the old file sets.
    pub fn old_partitions(&self) -> BTreeMap<String, u32> {
        let roles = self.old.get("roles").and_then(Value::as_table).into_iter().flatten();
        let partitions = |role: &Value| role.get("partitions")?.as_integer()?.try_into().ok();
        roles.filter_map(|(name, role)| Some((name.clone(), partitions(role)?))).collect()
    }

    /// Writes the adopted keys to the new file.
    pub fn save(&self) -> Result<()> {
        if self.adopted.is_empty() || read(&self.file)? == self.text {
            return Ok(());
        }
        let (file, old) = (self.file.display(), self.old_file.display());
        anabranch::storage::write_atomically(&self.file, &self.text)
            .map_err(|error| CommandError::failure(format!("{file} cannot be written: {error}")))?;
        eprintln!("note: {file} continues {old}, so it now has {}", self.adopted.join(", "));
        Ok(())
    }
}

/// Sets or removes top-level keys in the text of a deployment file. Returns it with a description of each change.
fn adopt(file: &str, keys: &[(&str, Option<String>)]) -> (String, Vec<String>) {
    let text = saved::normalize(file);
    let (table, mut lines) =
        (text.parse::<Table>().unwrap_or_default(), Vec::from_iter(text.lines().map(String::from)));
    let mut changes = Vec::new();
    for (key, value) in
        keys.iter().filter(|(key, value)| table.get(*key).and_then(Value::as_str) != value.as_deref())
    {
        // These keys occur only at the top level, which precedes all tables.
        let top = lines.iter().position(|line| line.trim_start().starts_with('[')).unwrap_or(lines.len());
        let find = |key: &str| {
            lines[..top].iter().position(|line| line.split('=').next().map(str::trim) == Some(key))
        };
        let place = match find(key) {
            Some(at) => at..at + 1,
            None => find("protocol").map_or(0..0, |at| at + 1..at + 1),
        };
        let line = value.as_ref().map(|value| format!("{key} = {}", Value::from(&**value)));
        changes.push(line.as_ref().map_or(format!("no `{key}`"), |line| format!("`{line}`")));
        lines.splice(place, line);
    }
    let text =
        if changes.is_empty() { file.to_string() } else { saved::like(file, &(lines.join("\n") + "\n")) };
    (text, changes)
}

#[cfg(test)]
mod tests {
    use super::adopt;

    #[test]
    fn keys_are_set_and_removed_above_the_tables() {
        let file = "# ours\nprotocol = \"p\"\ninstallation = \"new\"\ndata_dir = \"x\"\n\n[params]\nname = \"stays\"\n";
        let keys = [
            ("installation", None),
            ("name", Some("a \"b\"".to_string())),
            ("data_dir", Some("x".to_string())),
        ];
        let (text, changes) = adopt(file, &keys);
        assert_eq!(
            text,
            "# ours\nprotocol = \"p\"\nname = 'a \"b\"'\ndata_dir = \"x\"\n\n[params]\nname = \"stays\"\n"
        );
        assert_eq!(changes.len(), 2);
        assert_eq!(adopt(&text, &keys), (text.clone(), Vec::new()));
    }
}
