//! Reads what `reqsign` does not tell about AWS's shared files: whether a profile exists, and its endpoint for S3.

use std::collections::HashMap;

/// The texts of the shared configuration and credentials files. A file that cannot be read is empty.
pub(super) struct SharedFiles {
    config: String,
    credentials: String,
}

impl SharedFiles {
    pub fn read(variables: &HashMap<String, String>) -> SharedFiles {
        let read = |variable: &str, default: &str| {
            let path = variables.get(variable).map_or(default, String::as_str);
            let path = match path.strip_prefix("~/") {
                Some(rest) => format!("{}/{rest}", variables.get("HOME")?),
                None => path.to_owned(),
            };
            std::fs::read_to_string(path).ok()
        };
        SharedFiles {
            config: read("AWS_CONFIG_FILE", "~/.aws/config").unwrap_or_default(),
            credentials: read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials").unwrap_or_default(),
        }
    }

    pub fn has_profile(&self, name: &str) -> bool {
        name == "default"
            || section(&self.config, &["profile", name]).is_some()
            || section(&self.credentials, &[name]).is_some()
    }

    /// The `endpoint_url` that is indented below `s3 =` in the section `[services NAME]`.
    pub(crate) fn s3_endpoint(&self, services: &str) -> Option<String> {
        let setting = |line: &'_ str| {
            line.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        };
        let indentation = |line: &str| line.len() - line.trim_start().len();
        let mut lines = section(&self.config, &["services", services])?;
        let s3 = lines.find(|line| setting(line).is_some_and(|(key, _)| key == "s3"))?;
        let mut nested = lines.take_while(|line| indentation(line) > indentation(s3)).filter_map(setting);
        nested.find(|(key, _)| key == "endpoint_url").map(|(_, url)| url)
    }
}

/// The settings of the section whose header has these words.
fn section<'t>(text: &'t str, words: &[&str]) -> Option<impl Iterator<Item = &'t str> + use<'t>> {
    let header = |line: &'t str| {
        Some(line.trim_start_matches(['\u{feff}', ' ', '\t']).strip_prefix('[')?.split_once(']')?.0)
    };
    let mut lines =
        text.lines().filter(|line| !line.trim().is_empty() && !line.trim().starts_with(['#', ';']));
    let expected = words.join(" ");
    let is_wanted =
        |header: &str| header.replace(['"', '\''], "").split_whitespace().eq(expected.split_whitespace());
    lines.find(|line| header(line).is_some_and(is_wanted))?;
    Some(lines.take_while(move |line| header(line).is_none()))
}
