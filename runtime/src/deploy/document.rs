//! Reads, queries, edits and writes a deployment file as a TOML document. `file` checks its settings.

use super::RoleDeployment;
use super::error::{DeployError, DeployErrorKind, DeployErrors, line_and_column};
use super::file::{VACANT, role_addresses};
use super::param::exceeds_toml_integer;
use anabranch_core::saved;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};
use toml_edit::{Document, DocumentMut, Item, Table, TableLike, Value};

/// A deployment file with valid syntax. [`DeploymentFile::resolve`] checks its settings against a protocol.
///
/// A list of keys, such as `["roles", "leader", "instances"]`, names a place in the file. Queries treat a value of the
/// wrong type as absent. Edits keep comments and layout.
#[derive(Clone, Debug)]
pub struct DeploymentFile {
    path: PathBuf,
    /// The text with the byte order mark and the line ends that the file has on disk.
    text: String,
    /// Parsed from the normalized text. Only an immutable document has spans, so each edit makes a new one.
    pub(super) document: Document<String>,
}

impl DeploymentFile {
    /// Reads and parses a file.
    pub fn read(path: &Path) -> Result<DeploymentFile, DeployErrors> {
        let text = fs::read_to_string(path).map_err(|error| DeployErrors::unreadable(path, error))?;
        DeploymentFile::parse(path, &text)
    }

    /// Parses the text of a file. `path` appears in messages, and is the base of relative paths.
    pub fn parse(path: &Path, text: &str) -> Result<DeploymentFile, DeployErrors> {
        let mut normalized = saved::normalize(text);
        let document = loop {
            let error = match Document::parse(normalized.clone()) {
                Ok(document) => break document,
                Err(error) => error,
            };
            let span = error.span().unwrap_or_default();
            // TOML's integers are `i64`, but a parameter may be wider. It is read as if it were in quotes.
            let Some(integer) = normalized.get(span.clone()).filter(|text| exceeds_toml_integer(text)) else {
                let message = saved::syntax_error(&normalized, span.start, error.message());
                let error = DeployError::at(&normalized, span.start, DeployErrorKind::Syntax, message);
                return Err(DeployErrors::new(path, vec![error]));
            };
            normalized.replace_range(span, &format!("\"{integer}\""));
        };
        Ok(DeploymentFile { path: path.to_path_buf(), text: text.to_string(), document })
    }

    /// A file that only names its protocol.
    pub fn new(path: &Path, protocol: &str) -> DeploymentFile {
        DeploymentFile::generated(path, &format!("protocol = {}\n", Value::from(protocol)))
    }

    fn generated(path: &Path, text: &str) -> DeploymentFile {
        DeploymentFile::parse(path, text).expect("toml_edit prints valid TOML")
    }

    /// Where the file is read and written.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The value of `protocol`.
    pub fn protocol_name(&self) -> Option<&str> {
        self.string(&["protocol"])
    }

    /// The deployment's name: `name`, or else `installation`, or else the stem of the file's name.
    pub fn name(&self) -> &str {
        // Two installations must not share their streams in log storage, which are named after the deployment.
        let name = self.string(&["name"]).or(self.string(&["installation"]));
        name.or(self.path.file_stem().and_then(|stem| stem.to_str()))
            .or(self.protocol_name())
            .unwrap_or_default()
    }

    /// A role's `addresses`, as written, in the order of [`Deployment::nodes`](super::Deployment::nodes).
    pub fn addresses(&self, role: &str) -> Vec<&str> {
        self.get(&["roles", role]).into_iter().flat_map(role_addresses).map(|(_, text)| text).collect()
    }

    /// A role's `addresses`, as written: for each node, the address in each member slot. A node without replicas has
    /// one.
    pub fn groups(&self, role: &str) -> Vec<Vec<Option<&str>>> {
        let list = self.get(&["roles", role, "addresses"]).and_then(Item::as_array).into_iter().flatten();
        let slots = list.map(|node| node.as_array().map_or(vec![node], |slots| slots.iter().collect()));
        slots.map(|slots| slots.iter().map(|at| at.as_str().filter(|at| *at != VACANT)).collect()).collect()
    }

    /// The value or table at `keys`.
    pub fn get(&self, keys: &[&str]) -> Option<&Item> {
        keys.iter().try_fold(self.document.as_item(), |item, key| item.as_table_like()?.get(key))
    }

    /// The string at `keys`.
    pub fn string(&self, keys: &[&str]) -> Option<&str> {
        self.get(keys)?.as_str()
    }

    /// The number at `keys`.
    pub fn number(&self, keys: &[&str]) -> Option<u32> {
        self.get(keys)?.as_integer()?.try_into().ok()
    }

    /// The keys of a table, in the file's order.
    pub fn keys(&self, table: &[&str]) -> Vec<String> {
        let table = self.get(table).and_then(Item::as_table_like);
        table.into_iter().flat_map(|table| table.iter()).map(|(key, _)| key.to_string()).collect()
    }

    /// The line of the value at `keys`, starting at 1.
    pub fn line(&self, keys: &[&str]) -> Option<usize> {
        Some(line_and_column(self.document.raw(), self.get(keys)?.span()?.start).0)
    }

    /// The comment lines at the start of the file.
    pub fn heading(&self) -> &str {
        let text = self.document.raw();
        let lines =
            text.split_inclusive('\n').take_while(|line| line.starts_with('#') && line.ends_with('\n'));
        &text[..lines.map(str::len).sum::<usize>()]
    }

    /// The normalized text after the heading.
    fn body(&self) -> &str {
        &self.document.raw()[self.heading().len()..]
    }

    /// Replaces the heading. A line that is not a comment becomes one.
    pub fn set_heading(&mut self, heading: &str) {
        let comment = |line: &str| {
            let start = if line.starts_with('#') { "" } else { "# " };
            format!("{start}{}\n", line.replace(char::is_control, " "))
        };
        self.set_text(&(heading.lines().map(comment).collect::<String>() + self.body()));
    }

    /// Sets the value at `keys`, and creates missing tables. A new key becomes the last of its table.
    ///
    /// Panics if `keys` is empty.
    pub fn set(&mut self, keys: &[&str], value: impl Into<Value>) {
        let (key, parents) = keys.split_last().expect("a value has a key");
        let mut value: Value = value.into();
        self.edit(|root| {
            let table = parents.iter().fold(root, |table, key| subtable(table, key));
            value.decor_mut().clear();
            match table.get_mut(key).and_then(Item::as_value_mut) {
                Some(old) => {
                    *value.decor_mut() = old.decor().clone();
                    *old = value;
                }
                None => _ = table.insert(key, Item::Value(value)),
            }
        });
    }

    /// Sets a role's `addresses`.
    pub fn set_addresses(&mut self, role: &str, addresses: impl IntoIterator<Item = impl ToString>) {
        let list: toml_edit::Array = addresses.into_iter().map(|address| address.to_string()).collect();
        self.set(&["roles", role, "addresses"], list);
    }

    /// Sets the `addresses` of a role that may have replicas. They are in the order of
    /// [`Deployment::nodes`](super::Deployment::nodes).
    pub fn set_role_addresses(
        &mut self,
        role: &RoleDeployment,
        addresses: impl IntoIterator<Item = impl ToString>,
    ) {
        if role.replicas <= 1 {
            return self.set_addresses(&role.name, addresses);
        }
        let (mut rest, mut list) =
            (addresses.into_iter().map(|address| address.to_string()), toml_edit::Array::new());
        for slots in role.groups() {
            let address = |slot| slots.contains(slot).then(|| rest.next()).flatten().unwrap_or(VACANT.into());
            let group = Value::from_iter((0..=slots.iter().last().unwrap_or(0)).map(address));
            list.push_formatted(group.decorated("\n    ", ""));
        }
        list.set_trailing_comma(true);
        list.set_trailing("\n");
        self.set(&["roles", &role.name, "addresses"], list);
    }

    /// Removes the value or table at `keys`. Returns whether there was one.
    pub fn remove(&mut self, keys: &[&str]) -> bool {
        let Some((last, table)) = keys.split_last().filter(|_| self.get(keys).is_some()) else {
            return false;
        };
        self.retain(table, |key| key != *last);
        true
    }

    /// Removes the keys of a table for which `keep` returns false.
    pub fn retain(&mut self, table: &[&str], mut keep: impl FnMut(&str) -> bool) {
        let mut removed = self.keys(table);
        removed.retain(|key| !keep(key));
        if removed.is_empty() {
            return;
        }
        self.edit(|root| {
            let table = table.iter().fold(root, |table, key| subtable(table, key));
            for key in &removed {
                table.remove(key);
            }
        });
    }

    /// The same settings with sorted keys and without comments, so that the text depends on the settings alone.
    pub fn canonical(&self) -> DeploymentFile {
        let document = DocumentMut::from(canonical_table(self.document.as_table()));
        DeploymentFile::generated(&self.path, &document.to_string())
    }

    /// Replaces the file atomically and durably. Follows symbolic links, and keeps the file's permissions.
    pub fn write(&self) -> io::Result<()> {
        let path = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        let old = fs::metadata(&path);
        crate::wal::write_atomically(&path, &self.text)?;
        old.map_or(Ok(()), |old| fs::set_permissions(&path, old.permissions()))
    }

    /// Edits the body alone, because `toml_edit` would attach the heading to the first key and remove it with that key.
    fn edit(&mut self, change: impl FnOnce(&mut dyn TableLike)) {
        let mut document: DocumentMut = self.body().parse().expect("the file was parsed before");
        change(document.as_table_mut());
        self.set_text(&format!("{}{document}", self.heading()));
    }

    fn set_text(&mut self, normalized: &str) {
        *self = DeploymentFile::generated(&self.path, &saved::like(&self.text, normalized));
    }
}

impl fmt::Display for DeploymentFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The table under `key`. It is created if there is none, and replaces any other value.
fn subtable<'a>(parent: &'a mut dyn TableLike, key: &str) -> &'a mut dyn TableLike {
    if !parent.get(key).is_some_and(Item::is_table_like) {
        let mut table = Table::new();
        table.set_implicit(true);
        parent.insert(key, Item::Table(table));
    }
    parent.get_mut(key).and_then(Item::as_table_like_mut).expect("the table exists or was just inserted")
}

fn canonical_table(table: &dyn TableLike) -> Table {
    let canonical = |item: &Item| match item.as_table_like() {
        Some(table) => Item::Table(canonical_table(table)),
        None => item.clone().into_value().map_or(Item::None, |value| Item::Value(canonical_value(&value))),
    };
    let mut result: Table = table.iter().map(|(key, item)| (key, canonical(item))).collect();
    result.sort_values();
    result.set_implicit(!table.is_empty());
    result
}

fn canonical_value(value: &Value) -> Value {
    match value {
        Value::String(text) => text.value().into(),
        Value::Integer(number) => (*number.value()).into(),
        Value::Float(number) => (*number.value()).into(),
        Value::Boolean(flag) => (*flag.value()).into(),
        Value::Datetime(time) => (*time.value()).into(),
        Value::Array(items) => items.iter().map(canonical_value).collect(),
        Value::InlineTable(table) => Value::InlineTable(canonical_table(table).into_inline_table()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> DeploymentFile {
        DeploymentFile::parse(Path::new("shop.toml"), text).unwrap()
    }

    #[test]
    fn edits_keep_comments_and_line_ends() {
        let mut file =
            parse("\u{feff}# ours\r\nname = \"x\"\r\n\r\n[roles.a] # here\r\npartitions = 3 # three\r\n");
        assert!(file.remove(&["name"]));
        file.set(&["roles", "a", "partitions"], 5);
        file.set(&["roles", "b", "partitions"], 2);
        assert_eq!(
            file.to_string(),
            "\u{feff}# ours\r\n\r\n[roles.a] # here\r\npartitions = 5 # three\r\n\r\n[roles.b]\r\npartitions = 2\r\n"
        );
        assert_eq!(file.name(), "shop");
    }

    #[test]
    fn all_forms_of_a_table_are_edited_alike() {
        for text in ["roles = { b = { instances = 1 } }", "roles.b.instances = 1", "[roles.b]\ninstances = 1"]
        {
            let mut file = parse(text);
            file.set(&["roles", "b", "partitions"], 2);
            file.set_addresses("a", ["host:1"]);
            assert_eq!(
                file.canonical().to_string(),
                "[roles.a]\naddresses = [\"host:1\"]\n\n[roles.b]\ninstances = 1\npartitions = 2\n"
            );
        }
    }

    #[test]
    fn a_file_is_built_from_nothing() {
        let mut file = DeploymentFile::new(Path::new("shop.toml"), "p");
        file.set_heading("# Generated.\nDo not edit.");
        file.set(&["data_dir"], ".");
        assert_eq!(file.to_string(), "# Generated.\n# Do not edit.\nprotocol = \"p\"\ndata_dir = \".\"\n");
        assert_eq!(file.line(&["protocol"]), Some(3));
    }
}
