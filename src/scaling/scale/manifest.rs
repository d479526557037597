//! The manifests of a copy of the user's package. The copy is a workspace of two packages.
//!
//! The *inner* package has the user's library, binary and build script. It is at its place in the
//! [mirror](super::mirror), because Cargo runs a build script in the directory of its manifest. It is the default
//! member, so `cargo run` runs it. The *outer* package is the root. It re-exports the library and has the same binary,
//! so that a path dependency on the copy and `cargo install --path` work. It always depends on `anabranch-cli`: a
//! worker's build selects it without compiling it, and so gives all dependencies the features that they have in the
//! result.

use super::package::{Package, key, list, text};
use crate::exit::Result;
use crate::scaling::rewrite::deployment::relative;
use serde_json::Value as Json;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// The name under which the outer package depends on the inner one.
pub const INNER: &str = "copy_by_anabranch";
/// The root file of the outer package's library.
pub const FACADE: &str = "lib.rs";

/// The library whose `main!` a copy of the package calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Main {
    Cli,
    Worker,
}

impl Main {
    pub fn package(self) -> &'static str {
        match self {
            Main::Cli => "anabranch-cli",
            Main::Worker => "anabranch-measure",
        }
    }
}

/// Where the parts of a copy are. All paths are absolute.
pub struct Layout<'a> {
    pub package: &'a Package,
    /// The name of the outer package and of the binary.
    pub name: &'a str,
    /// The name of the inner package.
    pub inner_name: String,
    /// Becomes the build metadata of the outer package's version.
    pub checksum: Option<String>,
    pub outer: &'a Path,
    pub inner: PathBuf,
    pub binary: PathBuf,
    pub library: Option<PathBuf>,
    pub script: Option<PathBuf>,
}

impl Layout<'_> {
    /// The inner package's manifest. `needs_cli` says whether the sources use `anabranch_cli` outside `main!`.
    pub fn inner(&self, main: Main, needs_cli: bool, cli_features: &[&str]) -> Result<Table> {
        let mut manifest = self.common(&self.inner_name, &self.inner, self.library.as_deref());
        let package = subtable(&mut manifest, "package");
        package.insert("workspace".into(), path(&self.inner, self.outer));
        package.extend(self.script.iter().map(|script| ("build".to_owned(), path(&self.inner, script))));
        let cli = (main == Main::Cli || needs_cli).then_some(cli_features);
        self.depend(&mut manifest, &self.inner, cli)?;
        if main == Main::Worker {
            let mut worker = sibling(self.package.runtime()?, main, &self.inner);
            let replicas = cli_features.iter().copied().filter(|feature| *feature == "replicas");
            worker.insert("features".into(), Vec::from_iter(replicas.chain(["worker"])).into());
            subtable(&mut manifest, "dependencies").insert(main.package().into(), worker.into());
        }
        Ok(manifest)
    }

    /// The outer package's manifest, with the sections that only the root of a workspace can have.
    pub fn outer(&self, main: Main, cli_features: &[&str], profiles: Table) -> Result<Table> {
        let facade = self.library.as_ref().map(|_| self.outer.join(FACADE));
        let mut manifest = self.common(self.name, self.outer, facade.as_deref());
        self.depend(&mut manifest, self.outer, Some(cli_features))?;
        if let Some(checksum) = &self.checksum {
            let version = text(&self.package.metadata["version"]);
            let release = version.split('+').next().unwrap_or_default();
            manifest["package"]["version"] = format!("{release}+{checksum}").into();
        }
        if main == Main::Worker {
            // `--bin` must select only the inner binary.
            manifest["bin"][0]["name"] = format!("{}-unused", self.name).into();
        }
        let inner = path(self.outer, &self.inner);
        if self.library.is_some() {
            let package = ("package", self.inner_name.clone().into());
            let dependency = table([("path", inner.clone()), package, ("default-features", false.into())]);
            subtable(&mut manifest, "dependencies").insert(INNER.into(), dependency.into());
            for (name, enabled) in subtable(&mut manifest, "features") {
                enabled
                    .as_array_mut()
                    .into_iter()
                    .for_each(|enabled| enabled.push(format!("{INNER}/{name}").into()));
            }
        }
        let mut root = self.package.root_manifest.clone();
        let mut workspace =
            table([("members", vec![inner.clone()].into()), ("default-members", vec![inner].into())]);
        let resolver =
            ["workspace", "package"].iter().find_map(|section| root.get(*section)?.get("resolver"));
        workspace.extend(resolver.map(|resolver| ("resolver".to_owned(), resolver.clone())));
        let registries =
            subtable(&mut root, "patch").iter_mut().filter_map(|(_, patches)| patches.as_table_mut());
        for local in registries.flatten().filter_map(|(_, patch)| patch.get_mut("path")) {
            *local = path(self.outer, &self.package.workspace.join(local.as_str().unwrap_or_default()));
        }
        let sections = [
            ("workspace", workspace),
            ("patch", subtable(&mut root, "patch").clone()),
            ("profile", profiles),
        ];
        let sections = sections.into_iter().filter(|(_, section)| !section.is_empty());
        manifest.extend(sections.map(|(name, section)| (name.to_owned(), section.into())));
        Ok(manifest)
    }

    /// The package and the targets of a manifest in the directory `at`.
    fn common(&self, name: &str, at: &Path, library: Option<&Path>) -> Table {
        let mut package = table([("name", name.into()), ("publish", false.into()), ("build", false.into())]);
        // Directories that are linked beside the manifest add no targets.
        let discovery = ["autolib", "autobins", "autoexamples", "autotests", "autobenches"];
        package.extend(discovery.map(|key| (key.to_owned(), false.into())));
        package.extend(
            ["version", "edition"].map(|key| (key.to_owned(), text(&self.package.metadata[key]).into())),
        );
        let binary = table([("name", self.name.into()), ("path", path(at, &self.binary))]);
        let mut manifest = table([("package", package.into()), ("bin", vec![binary].into())]);
        if let Some(((name, _), root)) = self.package.library.as_ref().zip(library) {
            let library = table([("name", name.replace('-', "_").into()), ("path", path(at, root))]);
            manifest.insert("lib".into(), library.into());
        }
        manifest
    }

    /// Adds the user's dependencies and features. `cli` has further features of `anabranch-cli`, or leaves it out.
    fn depend(&self, manifest: &mut Table, at: &Path, cli: Option<&[&str]>) -> Result<()> {
        let is_kept = |dependency: &&Json| cli.is_some() || dependency["name"] != Main::Cli.package();
        let mut declared = Vec::new();
        for dependency in self.package.dependencies().filter(is_kept) {
            let section = if dependency["kind"] == "build" { "build-dependencies" } else { "dependencies" };
            let within = match dependency["target"].as_str() {
                Some(platform) => subtable(subtable(manifest, "target"), platform),
                None => &mut *manifest,
            };
            subtable(within, section).insert(key(dependency), declaration(dependency, at).into());
            declared.push(key(dependency));
        }
        let mut defaults = self.package.features.clone();
        if let Some(features) = cli {
            let own =
                self.package.dependencies().find(|dependency| dependency["name"] == Main::Cli.package());
            let name = own.map_or(Main::Cli.package().into(), key);
            if own.is_none() {
                let added = sibling(self.package.runtime()?, Main::Cli, at);
                subtable(manifest, "dependencies").insert(name.clone(), added.into());
            }
            defaults.extend(features.iter().map(|feature| format!("{name}/{feature}")));
            declared.push(name);
        }
        let own = self.package.metadata["features"].as_object().into_iter().flatten();
        let mut features = std::collections::BTreeMap::from_iter(
            own.map(|(name, enabled)| (name.as_str(), Vec::from_iter(list(enabled).map(text)))),
        );
        features
            .entry("default")
            .or_default()
            .extend(defaults.into_iter().filter(|feature| feature != "default"));
        for (name, mut enabled) in features {
            // A feature of a dependency that the copy lacks would be an error.
            enabled.retain(|feature| {
                let dependency =
                    feature.strip_prefix("dep:").or(feature.split_once('/').map(|(name, _)| name));
                dependency.is_none_or(|name| declared.iter().any(|known| known == name.trim_end_matches('?')))
            });
            subtable(manifest, "features").insert(name.into(), enabled.into());
        }
        Ok(())
    }
}

fn path(from: &Path, to: &Path) -> Value {
    relative(from, to).display().to_string().into()
}

/// A dependency as a manifest in the directory `to` declares it.
fn declaration(dependency: &Json, to: &Path) -> Table {
    let mut declared = origin(dependency, to);
    let features: Vec<String> = list(&dependency["features"]).map(text).collect();
    let options = [
        ("package", dependency["rename"].is_string(), text(&dependency["name"]).into()),
        ("features", !features.is_empty(), features.into()),
        ("default-features", dependency["uses_default_features"] == false, false.into()),
        ("optional", dependency["optional"] == true, true.into()),
    ];
    declared.extend(
        options
            .into_iter()
            .filter(|(_, is_set, _)| *is_set)
            .map(|(key, _, value): (&str, bool, Value)| (key.to_owned(), value)),
    );
    declared
}

/// The keys that say where a dependency comes from.
fn origin(dependency: &Json, to: &Path) -> Table {
    if let Some(path) = dependency["path"].as_str() {
        return table([("path", relative(to, Path::new(path)).display().to_string().into())]);
    }
    let Some(git) = dependency["source"].as_str().and_then(|source| source.strip_prefix("git+")) else {
        let mut declared = table([("version", text(&dependency["req"]).into())]);
        declared
            .extend(dependency["registry"].as_str().map(|index| ("registry-index".to_owned(), index.into())));
        return declared;
    };
    let (url, reference) = git.split_once('?').unwrap_or((git, ""));
    let mut declared = table([("git", url.into())]);
    declared.extend(
        reference.split_once('=').map(|(kind, name)| (kind.to_owned(), name.replace("%2F", "/").into())),
    );
    declared
}

/// A dependency on another of Anabranch's packages, from the same source as the runtime.
fn sibling(runtime: &Json, main: Main, to: &Path) -> Table {
    let mut runtime = runtime.clone();
    if let Some(path) = runtime["path"].as_str() {
        let directory = if main == Main::Worker { "benches/measure" } else { "" };
        runtime["path"] = Path::new(path).with_file_name("").join(directory).display().to_string().into();
    }
    let mut declared = origin(&runtime, to);
    declared.insert("default-features".into(), false.into());
    declared
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The table under `key`, which is created if necessary.
pub fn subtable<'t>(table: &'t mut Table, key: &str) -> &'t mut Table {
    let entry = table.entry(key).or_insert(Table::new().into());
    if !entry.is_table() {
        *entry = Table::new().into();
    }
    entry.as_table_mut().expect("it was just made a table")
}
