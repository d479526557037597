//! Writes a copy of the user's crate that also contains the scaled protocol, or has profiling probes in the original.
//!
//! A dependent crate would not work, because rules may call private functions.

use super::manifest::{FACADE, INNER, Layout, Main};
use super::mirror::{self, Files, Mirror};
use super::package::Package;
use super::profiles;
use crate::exit::{Result, usage};
use crate::scaling::rewrite::Original;
use crate::scaling::rewrite::deployment::resolved;
use crate::source;
use anabranch_lang::ir::Call;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

const WRITTEN: &str = "Written by `anabranch scale`; change the original crate, not this copy.";

/// A package that is to be written.
pub struct Program<'a> {
    pub original: &'a Original,
    pub package: &'a Package,
    /// The name of the package and its binary.
    pub name: String,
    /// The directory of `--out`.
    pub out: &'a Path,
    pub main: Main,
    /// The scaled protocol's name and the text of its file. Without one, the original gets probes.
    pub scaled: Option<(&'a str, &'a str)>,
}

/// Where a file calls `main!`, in source order: the macro's path, and its arguments. There may be several calls, of
/// which `#[cfg]` or `cfg_select!` leaves one.
pub fn find_mains(text: &str) -> Vec<(Range<usize>, Range<usize>)> {
    text.parse().map(mains_in).unwrap_or_default()
}

fn mains_in(tokens: TokenStream) -> Vec<(Range<usize>, Range<usize>)> {
    let trees = Vec::from_iter(tokens);
    let is_sign = |tree: &TokenTree, sign| matches!(tree, TokenTree::Punct(p) if p.as_char() == sign);
    let found = (0..trees.len()).flat_map(|at| match &trees[..=at] {
        [before @ .., TokenTree::Ident(name), bang, TokenTree::Group(arguments)]
            if name == "main" && is_sign(bang, '!') =>
        {
            let first = match before {
                [.., krate, _, colon] if is_sign(colon, ':') => krate.span(),
                _ => name.span(),
            };
            let within = arguments.span_open().byte_range().end..arguments.span_close().byte_range().start;
            vec![(first.byte_range().start..name.span().byte_range().end, within)]
        }
        [.., TokenTree::Group(group)] => mains_in(group.stream()),
        _ => Vec::new(),
    });
    found.collect()
}

impl Program<'_> {
    /// Writes the copy into a directory. `has_package` says which packages are among its dependencies.
    pub fn write(&self, to: &Path, has_package: impl Fn(&str) -> bool) -> Result<()> {
        let (package, to) = (self.package, &resolved(to));
        let mut left_out = vec![package.target.clone(), resolved(self.out)];
        left_out.extend(self.original.deployment.iter().flat_map(|file| file.private_directories()));
        let mut sources = Files::new();
        package.sources().map_or(Ok(()), |directory| mirror::read_all(directory, &left_out, &mut sources))?;
        if let Some(binary) = package.binary.iter().find(|binary| !sources.contains_key(*binary)) {
            sources.insert(binary.clone(), source::read(binary)?.into_bytes());
        }
        let mirror = Mirror::new(to.join("crate"), &package.workspace, self.reached(&sources), left_out);
        let scaled_file = self.scaled.map(|(name, _)| to.join(format!("{name}.rs")));
        self.edit(&mut sources, &mirror, scaled_file.as_deref());
        let needs_cli = self.needs_cli(&sources);

        let checksum = self.checksum(&sources);
        let layout = Layout {
            package,
            name: &self.name,
            inner_name: match &checksum {
                Some(checksum) => format!("{}-{checksum}", package.name),
                None => format!("{}-copy", self.name),
            },
            checksum,
            outer: to,
            inner: mirror.place(&package.directory),
            binary: package.binary.as_ref().map_or(to.join("main.rs"), |binary| mirror.place(binary)),
            library: package.library.as_ref().map(|(_, root)| mirror.place(root)),
            script: package.script.as_ref().map(|script| mirror.place(script)),
        };
        let mut files = Files::from_iter(sources.into_iter().map(|(path, text)| (mirror.place(&path), text)));
        let mut add = |path: PathBuf, text: String| files.insert(path, text.into_bytes());
        if package.binary.is_none() {
            let main = format!("//! {WRITTEN}\n\nanabranch_cli::main!({});\n", self.default_protocols()?);
            add(layout.binary.clone(), self.with_protocols(main));
        }
        if package.library.is_some() {
            add(to.join(FACADE), format!("//! {WRITTEN}\n\nextern crate {INNER};\npub use {INNER}::*;\n"));
        }
        let features = self.original.deployment.as_ref().map(|file| file.features()).unwrap_or_default();
        let inner = layout.inner(self.main, needs_cli, &features)?;
        let outer =
            layout.outer(self.main, &features, profiles::of(package, &layout.inner_name, has_package))?;
        add(layout.inner.join("Cargo.toml"), format!("# {WRITTEN}\n{inner}"));
        add(to.join("Cargo.toml"), format!("# {WRITTEN}\n{outer}"));
        files.extend(scaled_file.zip(self.scaled).map(|(file, (_, text))| (file, text.into())));
        mirror.write(&files)
    }

    /// Identifies a result. Results share a target directory, where Cargo tells workspace members apart only by name and
    /// version, and users may copy a result to keep it.
    fn checksum(&self, sources: &Files) -> Option<String> {
        let (_, rules) = self.scaled.filter(|_| self.main == Main::Cli)?;
        let texts = sources.values().map(|text| String::from_utf8_lossy(text));
        let all = texts.fold(rules.to_owned(), |all, text| all + "\0" + &text);
        Some(crate::generated::checksum(&all)[..12].into())
    }

    /// The package, its build script, and the paths that these name with `../`.
    fn reached(&self, sources: &Files) -> BTreeSet<PathBuf> {
        let Package { directory, script, .. } = self.package;
        let mut scripts = Files::from_iter(
            script.iter().filter_map(|path| Some((path.clone(), std::fs::read(path).ok()?))),
        );
        for modules in
            script.iter().filter_map(|path| path.parent()).filter(|parent| !directory.starts_with(parent))
        {
            // Cargo reports a module that cannot be read.
            let _ = mirror::read_all(modules, &[], &mut scripts);
        }
        let rust =
            sources.iter().chain(&scripts).filter(|(path, _)| path.extension().is_some_and(|e| e == "rs"));
        let named = rust.flat_map(|(path, text)| {
            mirror::reached_by(
                &String::from_utf8_lossy(text),
                &[path.parent().unwrap_or(directory), directory],
            )
        });
        named.chain(scripts.keys().cloned()).chain([directory.clone()]).collect()
    }

    /// Adds the probes or the scaled protocol to the sources, and the protocols to `main!`.
    fn edit(&self, sources: &mut Files, mirror: &Mirror, scaled_file: Option<&Path>) {
        let mut edit = |path: &Path, change: &dyn Fn(String) -> String| {
            let file = sources.entry(path.to_owned()).or_default();
            *file =
                change(String::from_utf8_lossy(file).trim_start_matches('\u{feff}').to_owned()).into_bytes();
        };
        let own = resolved(&self.original.file);
        match scaled_file {
            None => edit(&own, &|_| self.with_probes()),
            Some(file) => {
                // A child of the original's module may use its private functions. An earlier mirror may still have
                // links on the way, so the path is not resolved.
                let directory = mirror.place(&own).with_file_name("");
                let depth = directory.components().count() + 1 - file.components().count();
                let path = "../".repeat(depth) + &file.file_name().unwrap_or_default().to_string_lossy();
                let module = format!(
                    "\n/// The scaled protocol. Clients use its module.\n#[path = {path:?}]\npub mod scaled_by_anabranch;\n"
                );
                edit(&own, &|text| text + &module);
            }
        }
        self.package.root().into_iter().for_each(|root| edit(root, &|text| text + &self.appendix()));
        self.package.binary.iter().for_each(|binary| edit(binary, &|text| self.with_protocols(text)));
    }

    /// Whether the edited sources of the library or of the chosen binary use `anabranch_cli`.
    fn needs_cli(&self, sources: &Files) -> bool {
        let binaries = self.package.sources().unwrap_or(&self.package.directory).join("bin");
        sources.iter().any(|(path, text)| {
            let is_other_binary = Some(path) != self.package.binary.as_ref()
                && (path.ends_with("main.rs") || path.starts_with(&binaries));
            path.extension().is_some_and(|e| e == "rs")
                && !is_other_binary
                && has_ident(&String::from_utf8_lossy(text), "anabranch_cli")
        })
    }

    /// The protocol's file, with `@profile` at the start of the macro's input. Lines keep their numbers.
    fn with_probes(&self) -> String {
        let Original { file, text, base, .. } = self.original;
        let text = &anabranch::core::saved::normalize(text);
        let files = |named: &str| source::read_import(file, named);
        let mut blocks = anabranch_lang::parse_file_with(text, &files).into_iter();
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
            true => Err(usage(format!(
                "`{}` calls external functions, and no binary of `{}` provides them\n  help: add src/main.rs with `anabranch_cli::main!(..)`, whose argument is the protocol with its functions",
                self.original.base.name, self.package.name
            ))),
        }
    }

    /// Edits each `main!` of a binary. The last comes first, so that the ranges of the others stay valid.
    fn with_protocols(&self, text: String) -> String {
        let mains = find_mains(&text);
        mains.into_iter().rev().fold(text, |text, (path, arguments)| self.with_main(text, path, arguments))
    }

    /// Adds the scaled protocol and the original to one `main!`. If names are equal, the first protocol wins.
    fn with_main(&self, mut text: String, path: Range<usize>, arguments: Range<usize>) -> String {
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

fn has_ident(text: &str, requested: &str) -> bool {
    let mut idents = Default::default();
    text.parse().iter().for_each(|tokens| anabranch_lang::expr::idents(tokens, &mut idents));
    idents.contains(requested)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_main_is_found() {
        let text = "#[cfg(any())] anabranch_cli::main!(a());
            cfg_select! { unix => { main!(b(), c()); } _ => { fn main() {} } }";
        let found = super::find_mains(text).into_iter().map(|(path, within)| (&text[path], &text[within]));
        assert_eq!(Vec::from_iter(found), [("anabranch_cli::main", "a()"), ("main", "b(), c()")]);
    }
}
