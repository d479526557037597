//! Writes a copy of the user's crate that also contains the scaled protocol, or has profiling probes in the original.
//!
//! A dependent crate would not work, because rules may call private functions.

use super::package::{Main, Package, subtable};
use crate::exit::{CommandError, Result};
use crate::rewrite::deployment::{relative, resolved};
use crate::rewrite::{Original, put};
use crate::source;
use anabranch_dsl::ir::Call;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

const WRITTEN: &str = "Written by `anabranch scale`; change the original crate, not this copy.";

/// A package that is to be written.
pub struct Program<'a> {
    pub original: &'a Original,
    pub package: &'a Package,
    /// The name of the package and its binary.
    pub name: String,
    pub main: Main,
    /// The scaled protocol's name and the text of its file. Without one, the original gets probes.
    pub scaled: Option<(&'a str, &'a str)>,
    /// The features of the command line that the deployment needs.
    pub features: Vec<&'static str>,
}

/// Where a file calls `main!`: the macro's path, and its arguments.
pub fn find_main(text: &str) -> Option<(Range<usize>, Range<usize>)> {
    let trees = Vec::from_iter(text.parse::<TokenStream>().ok()?);
    let is_sign = |tree: &TokenTree, sign| matches!(tree, TokenTree::Punct(p) if p.as_char() == sign);
    (0..trees.len()).find_map(|at| {
        let [TokenTree::Ident(name), bang, TokenTree::Group(arguments), ..] = &trees[at..] else {
            return None;
        };
        let is_qualified = at >= 3 && is_sign(&trees[at - 1], ':');
        let path = trees[if is_qualified { at - 3 } else { at }].span().byte_range().start
            ..name.span().byte_range().end;
        let within = arguments.span_open().byte_range().end..arguments.span_close().byte_range().start;
        (name == "main" && is_sign(bang, '!')).then_some((path, within))
    })
}

impl Program<'_> {
    /// Writes the package into a directory. Files that stay the same are not touched, so that Cargo rebuilds nothing.
    pub fn write(&self, to: &Path) -> Result<()> {
        let (package, to) = (self.package, &resolved(to));
        let (Some(root), Some(sources)) = (package.root(), package.sources()) else { return Ok(()) };
        let mirror = to.join("crate");
        let mirrored = |path: &Path| mirror.join(path.strip_prefix(&package.directory).unwrap_or(path));
        let mut files = BTreeMap::new();
        self.read_sources(sources, &mut files)?;
        if let Some(binary) = package.binary.iter().find(|binary| !files.contains_key(*binary)) {
            files.insert(binary.clone(), source::read(binary)?.into_bytes());
        }
        let mut edit = |path: &Path, change: &dyn Fn(String) -> String| {
            let file: &mut Vec<u8> = files.entry(path.to_owned()).or_default();
            *file =
                change(String::from_utf8_lossy(file).trim_start_matches('\u{feff}').to_owned()).into_bytes();
        };
        if self.scaled.is_none() {
            edit(&resolved(&self.original.file), &|_| self.with_probes());
        }
        let scaled_file = self.scaled.map(|(name, _)| to.join(format!("{name}.rs")));
        if let Some(file) = &scaled_file {
            // A child of the original's module may use its private functions.
            let own = resolved(&self.original.file);
            let path = relative(&mirrored(own.parent().unwrap_or(sources)), file);
            let module = format!(
                "\n/// The scaled protocol. Clients use its module.\n#[path = {path:?}]\npub mod scaled_by_anabranch;\n"
            );
            edit(&own, &|text| text + &module);
        }
        edit(root, &|text| text + &self.appendix());
        if let Some(binary) = &package.binary {
            edit(binary, &|text| self.with_protocols(text));
        }
        let uses_cli = |(path, text): (&PathBuf, &Vec<u8>)| {
            let is_other_binary = Some(path) != package.binary.as_ref()
                && (path.ends_with("main.rs") || path.starts_with(sources.join("bin")));
            path.extension().is_some_and(|e| e == "rs")
                && !is_other_binary
                && has_ident(&String::from_utf8_lossy(text), "anabranch_cli")
        };
        let needs_cli = files.iter().any(uses_cli);
        let mut files: BTreeMap<PathBuf, Vec<u8>> =
            files.into_iter().map(|(path, text)| (mirrored(&path), text)).collect();
        let binary = package.binary.as_ref().map_or(to.join("main.rs"), |binary| mirrored(binary));
        if package.binary.is_none() {
            let main = self.with_protocols(format!(
                "//! {WRITTEN}\n\nanabranch_cli::main!({});\n",
                self.default_protocols()?
            ));
            files.insert(binary.clone(), main.into_bytes());
        }
        let mut manifest = package.manifest(&self.name, to, &binary, self.main, needs_cli)?;
        if !self.features.is_empty() {
            let cli = subtable(subtable(&mut manifest, "dependencies"), Main::Cli.package());
            let mut features =
                cli.get("features").and_then(toml::Value::as_array).cloned().unwrap_or_default();
            features.retain(|own| !self.features.contains(&own.as_str().unwrap_or_default()));
            features.extend(self.features.iter().map(|&feature| feature.into()));
            cli.insert("features".into(), features.into());
        }
        files.insert(to.join("Cargo.toml"), format!("# {WRITTEN}\n{manifest}").into_bytes());
        files.extend(scaled_file.zip(self.scaled).map(|(file, (_, text))| (file, text.into())));
        files.extend(
            std::fs::read(package.workspace.join("Cargo.lock"))
                .ok()
                .map(|lock| (to.join("Cargo.lock"), lock)),
        );
        remove_others(&mirror, &files);
        for (path, contents) in
            files.iter().filter(|(path, new)| std::fs::read(path).ok().as_ref() != Some(new))
        {
            put(path, contents)?;
        }
        self.link_the_rest(&mirror, to)?;
        link_beside_manifest(&mirror, to, &files)
    }

    fn read_sources(&self, directory: &Path, files: &mut BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
        let failed =
            |path: &Path, e| CommandError::failure(format!("{} cannot be read: {e}", path.display()));
        for path in entries(directory).into_iter().filter(|path| !self.is_left_out(path)) {
            if path.is_dir() {
                self.read_sources(&path, files)?;
            } else if path.is_file() {
                files.insert(path.clone(), std::fs::read(&path).map_err(|e| failed(&path, e))?);
            }
        }
        Ok(())
    }

    fn is_left_out(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('.')
            || name.starts_with("Cargo.")
            || path == self.package.target
            || path.join("Cargo.toml").exists()
    }

    /// Links the package's other files that its sources name, such as a README in `include_str!`. Links all files if
    /// there is a build script.
    fn link_the_rest(&self, mirror: &Path, to: &Path) -> Result<()> {
        let mut files = BTreeMap::new();
        self.package.sources().map_or(Ok(()), |sources| self.read_sources(sources, &mut files))?;
        let has_build_script = self.package.directory.join("build.rs").exists();
        for path in entries(&self.package.directory)
            .into_iter()
            .filter(|path| !self.is_left_out(path) && !to.starts_with(path))
        {
            let name = path.file_name().unwrap_or_default();
            let mention = format!("/{}", name.display());
            let is_named = has_build_script
                || files.values().any(|text| String::from_utf8_lossy(text).contains(&mention));
            let link = mirror.join(name);
            if is_named && link.symlink_metadata().is_err() {
                std::os::unix::fs::symlink(relative(mirror, &path), &link).map_err(|e| {
                    CommandError::failure(format!("{} cannot be written: {e}", link.display()))
                })?;
            }
        }
        Ok(())
    }

    /// The protocol's file, with `@profile` at the start of the macro's input. Lines keep their numbers.
    fn with_probes(&self) -> String {
        let Original { file, text, base, .. } = self.original;
        let text = &anabranch::core::saved::normalize(text);
        let files = |named: &str| source::read(&file.with_file_name(named)).map_err(|error| error.message);
        let mut blocks = anabranch_dsl::parse_file_with(text, &files).into_iter();
        let block = blocks.find(|found| found.outcome.protocol.as_ref().is_some_and(|p| p.name == base.name));
        let mut text = text.clone();
        block.iter().for_each(|found| text.insert_str(found.span.byte_range().start + 1, "@profile "));
        text
    }

    /// Re-exports for the crate's root, so that a binary can name the protocols even if their modules are private.
    fn appendix(&self) -> String {
        let Original { file, text, base, .. } = self.original;
        let (module, name) = (source::module_path(file, text, &base.name), &base.name);
        let mut text = format!(
            "\n// {WRITTEN}\n#[doc(hidden)]\npub use {module}::{name}::protocol as original_protocol;\n"
        );
        if self.scaled.is_some() && self.package.root() != Some(&resolved(file)) {
            text += &format!("pub use {}::scaled_by_anabranch;\n", source::module_path(file, "", name));
        }
        text
    }

    fn krate(&self) -> String {
        self.package.library.as_ref().map_or("crate".into(), |(name, _)| name.replace('-', "_"))
    }

    fn has_calls(&self) -> bool {
        self.original.base.relations.iter().any(|relation| relation.call == Some(Call::Made))
    }

    /// The arguments of `main!` for a library without a binary.
    fn default_protocols(&self) -> Result<String> {
        match self.has_calls() {
            false => Ok(String::new()),
            true => Err(CommandError::usage(format!(
                "`{}` calls external functions, and no binary of `{}` provides them\n  help: add src/main.rs with `anabranch_cli::main!(..)`, whose argument is the protocol with its functions",
                self.original.base.name, self.package.name
            ))),
        }
    }

    /// Adds the scaled protocol and the original to a binary's `main!`. If names are equal, the first protocol wins.
    fn with_protocols(&self, mut text: String) -> String {
        let Some((path, arguments)) = find_main(&text) else { return text };
        let own =
            text[arguments.clone()].parse::<TokenStream>().map(|own| own.to_string()).unwrap_or_default();
        let (krate, own) = (self.krate(), own.trim_end_matches([',', ' ']));
        let scaled = self
            .scaled
            .map(|(name, _)| format!("{krate}::scaled_by_anabranch::{name}::protocol()"))
            .map(|scaled| match self.has_calls() {
                true => {
                    format!("anabranch::calls::equip_like({scaled}, {:?}, &[{own}])", self.original.base.name)
                }
                false => scaled,
            });
        let all = [
            scaled,
            (!own.is_empty()).then(|| own.to_owned()),
            Some(format!("{krate}::original_protocol()")),
        ];
        text.replace_range(arguments, &Vec::from_iter(all.into_iter().flatten()).join(", "));
        text.replace_range(path, &format!("{}::main", self.main.package().replace('-', "_")));
        text
    }
}

/// A build script, and code that uses `CARGO_MANIFEST_DIR`, look for directories beside the manifest. Files are not linked,
/// since a result of the same name would be written through the link.
fn link_beside_manifest(mirror: &Path, to: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    let sources = files.values().map(|text| String::from_utf8_lossy(text).into_owned());
    let script = std::fs::read_to_string(mirror.join("build.rs"));
    let readers = Vec::from_iter(sources.filter(|text| text.contains("CARGO_MANIFEST_DIR")).chain(script));
    for path in entries(mirror).into_iter().filter(|path| path.is_dir()) {
        let name = path.file_name().unwrap_or_default();
        let mentions = ["\"", "/"].map(|end| format!("{}{end}", name.display()));
        let link = to.join(name);
        if readers.iter().any(|text| mentions.iter().any(|mention| text.contains(mention)))
            && link.symlink_metadata().is_err()
        {
            std::os::unix::fs::symlink(relative(to, &path), &link)
                .map_err(|e| CommandError::failure(format!("{} cannot be written: {e}", link.display())))?;
        }
    }
    Ok(())
}

fn has_ident(text: &str, wanted: &str) -> bool {
    let mut idents = Default::default();
    text.parse().iter().for_each(|tokens| anabranch_dsl::check::walk::idents(tokens, &mut idents));
    idents.contains(wanted)
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes the links and the outdated files of an earlier copy. Links are not followed.
fn remove_others(directory: &Path, keep: &BTreeMap<PathBuf, Vec<u8>>) {
    for path in entries(directory).into_iter().filter(|path| !keep.contains_key(path)) {
        match path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            true => remove_others(&path, keep),
            // A leftover file is harmless unless the sources name it.
            false => drop(std::fs::remove_file(&path)),
        }
    }
}
