//! The user's package as Cargo sees it, and the manifest of a standalone copy of it.

use crate::exit::{CommandError, Result};
use crate::rewrite::Original;
use crate::rewrite::deployment::{relative, resolved};
use crate::source;
use serde_json::Value as Json;
use std::path::{Path, PathBuf};
use std::process::Command;
use toml::{Table, Value};

/// The Cargo profile of measured programs. A crate made by `new` defines it, so `scale` shares the builds of `cargo anabranch`.
pub const PROFILE: &str = "tools";
/// The definition of [`PROFILE`] for crates that lack it. Nodes are as fast as in a release build; the macro and the
/// comparison run only briefly.
const DEFAULT_PROFILE: &str = r#"
inherits = "release"
lto = "off"
codegen-units = 16
build-override.codegen-units = 16
package."*".opt-level = 1
package.anabranch.opt-level = 3
package.anabranch-core.opt-level = 3
package.anabranch-codegen.opt-level = 0
package.anabranch-lang.opt-level = 0
"#;

pub struct Package {
    pub name: String,
    pub directory: PathBuf,
    pub workspace: PathBuf,
    /// Cargo's target directory.
    pub target: PathBuf,
    /// The library's name and root file, unless the protocol belongs to the binary.
    pub library: Option<(String, PathBuf)>,
    /// The root file of the binary that runs the protocol, if there is one.
    pub binary: Option<PathBuf>,
    metadata: Json,
}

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
            Main::Worker => "anabranch-scale-worker",
        }
    }
}

pub fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

impl Package {
    /// The package that a protocol's file belongs to.
    pub fn of(original: &Original) -> Result<Package> {
        let (file, shown) = (resolved(&original.file), original.file.display());
        let outside = || {
            CommandError::usage(format!(
                "{shown} is not a Rust file of a crate, and `scale` must compile the protocol\n  help: `anabranch new` creates a crate; `anabranch rewrite {shown} --auto` needs none"
            ))
        };
        let directory = file.ancestors().find(|directory| directory.join("Cargo.toml").is_file());
        let directory = directory.filter(|_| !source::is_bare(&original.text)).ok_or_else(outside)?;
        let output =
            cargo().args(["metadata", "--no-deps", "--format-version", "1"]).current_dir(directory).output();
        let output = output.map_err(|e| {
            CommandError::failure(format!("cargo cannot be run: {e}\n  help: `scale` needs Rust"))
        })?;
        let all: Json = serde_json::from_slice(&output.stdout).map_err(|_| {
            CommandError::failure(format!(
                "cargo cannot read the crate:\n{}",
                String::from_utf8_lossy(&output.stderr)
            ))
        })?;
        let path = |value: &Json| resolved(Path::new(value.as_str().unwrap_or_default()));
        let metadata = list(&all["packages"])
            .find(|package| path(&package["manifest_path"]) == directory.join("Cargo.toml"));
        let metadata = metadata.ok_or_else(outside)?.clone();
        let of_kind = |kinds: &'static [&str]| {
            let targets = list(&metadata["targets"])
                .filter(|target| list(&target["kind"]).any(|kind| kinds.iter().any(|k| kind == k)));
            targets.map(|target| (text(&target["name"]), path(&target["src_path"])))
        };
        let binaries: Vec<PathBuf> = of_kind(&["bin"]).map(|(_, root)| root).collect();
        let library = of_kind(&["lib", "rlib"]).next().filter(|_| !binaries.contains(&file));
        let has_main =
            |root: &&PathBuf| source::read(root).is_ok_and(|text| super::program::find_main(&text).is_some());
        let binary = binaries
            .iter()
            .find(|root| **root == file)
            .or(binaries.iter().find(has_main))
            .filter(has_main)
            .cloned();
        let package = Package {
            name: text(&metadata["name"]),
            directory: directory.into(),
            workspace: path(&all["workspace_root"]),
            target: path(&all["target_directory"]),
            library,
            binary,
            metadata,
        };
        match package.sources() {
            Some(sources) if file.starts_with(sources) => Ok(package),
            _ => Err(CommandError::usage(format!(
                "{shown} belongs neither to the library of `{}` nor to a binary that calls `anabranch_cli::main!`",
                package.name
            ))),
        }
    }

    /// The root file of the crate that contains the protocol.
    pub fn root(&self) -> Option<&Path> {
        self.library.as_ref().map(|(_, root)| &**root).or(self.binary.as_deref())
    }

    /// The directory of the crate's root file.
    pub fn sources(&self) -> Option<&Path> {
        self.root()?.parent().filter(|sources| sources.starts_with(&self.directory))
    }

    /// The manifest of a package called `name` in the directory `to`, whose subdirectory `crate` mirrors this package.
    pub fn manifest(
        &self,
        name: &str,
        to: &Path,
        binary: &Path,
        main: Main,
        needs_cli: bool,
    ) -> Result<Table> {
        let mirrored = |path: &Path| {
            Path::new("crate").join(path.strip_prefix(&self.directory).unwrap_or(path)).display().to_string()
        };
        let mut package = table([("name", name.into()), ("publish", false.into())]);
        // Directories that are linked beside the manifest add no targets.
        let discovery = ["autolib", "autobins", "autoexamples", "autotests", "autobenches"];
        package.extend(discovery.map(|key| (key.to_owned(), false.into())));
        package.extend(["version", "edition"].map(|key| (key.to_owned(), text(&self.metadata[key]).into())));
        let build = list(&self.metadata["targets"]).find(|target| target["kind"][0] == "custom-build");
        package.extend(build.map(|target| {
            ("build".to_owned(), mirrored(&resolved(Path::new(&text(&target["src_path"])))).into())
        }));
        let binary =
            table([("name", name.into()), ("path", relative(to, binary).display().to_string().into())]);
        let mut manifest = table([
            ("package", package.into()),
            ("bin", vec![binary].into()),
            ("workspace", Table::new().into()),
        ]);
        if let Some((name, root)) = &self.library {
            manifest.insert(
                "lib".into(),
                table([("name", name.replace('-', "_").into()), ("path", mirrored(root).into())]).into(),
            );
        }
        let keeps_cli = main == Main::Cli || needs_cli;
        let dependencies =
            || list(&self.metadata["dependencies"]).filter(|dependency| dependency["kind"] != "dev");
        for dependency in
            dependencies().filter(|dependency| keeps_cli || dependency["name"] != Main::Cli.package())
        {
            let section = if dependency["kind"] == "build" { "build-dependencies" } else { "dependencies" };
            let within = match dependency["target"].as_str() {
                Some(platform) => subtable(subtable(&mut manifest, "target"), platform),
                None => &mut manifest,
            };
            let key = dependency["rename"].as_str().map_or_else(|| text(&dependency["name"]), str::to_owned);
            subtable(within, section).insert(key, declaration(dependency, to).into());
        }
        let runtime =
            dependencies().find(|dependency| dependency["name"] == "anabranch").ok_or_else(|| {
                CommandError::usage(format!(
                    "`{}` does not depend on `anabranch`, so its protocol cannot be compiled",
                    self.name
                ))
            })?;
        subtable(&mut manifest, "dependencies")
            .entry(main.package())
            .or_insert(sibling(runtime, main, to).into());
        let is_declared = |name: &str| {
            dependencies().any(|dependency| dependency["name"] == name || dependency["rename"] == name)
        };
        // Features of development dependencies, and of a command line that the copy does not have, would be errors.
        let is_kept = |feature: &&Json| {
            let dependency =
                feature.as_str().and_then(|f| f.split_once('/')).map(|(name, _)| name.trim_end_matches('?'));
            dependency.is_none_or(|name| is_declared(name) && (keeps_cli || name != Main::Cli.package()))
                && (keeps_cli || *feature != "dep:anabranch-cli")
        };
        for (name, features) in self.metadata["features"].as_object().into_iter().flatten() {
            subtable(&mut manifest, "features")
                .insert(name.clone(), Vec::from_iter(list(features).filter(is_kept).map(text)).into());
        }
        self.inherit(&mut manifest, to, main)?;
        Ok(manifest)
    }

    /// Copies the sections that only a workspace's root can have: patches and profiles.
    fn inherit(&self, manifest: &mut Table, to: &Path, main: Main) -> Result<()> {
        let path = self.workspace.join("Cargo.toml");
        let mut root: Table = source::read_normalized(&path)?
            .parse()
            .map_err(|e| CommandError::usage(format!("{}: {e}", path.display())))?;
        let patches =
            subtable(&mut root, "patch").iter_mut().filter_map(|(_, registry)| registry.as_table_mut());
        for path in
            patches.flat_map(|patches| patches.iter_mut()).filter_map(|(_, patch)| patch.get_mut("path"))
        {
            *path = relative(to, &self.workspace.join(path.as_str().unwrap_or_default()))
                .display()
                .to_string()
                .into();
        }
        manifest.extend(
            root.remove_entry("patch")
                .filter(|(_, patches)| patches.as_table().is_some_and(|all| !all.is_empty())),
        );
        let profiles = subtable(&mut root, "profile");
        if !profiles.contains_key(PROFILE) {
            // The workspace's overrides name packages that the copy may lack.
            profiles.clear();
            profiles.extend(
                DEFAULT_PROFILE
                    .parse::<Table>()
                    .ok()
                    .filter(|_| main == Main::Worker)
                    .map(|p| (PROFILE.to_owned(), p.into())),
            );
        }
        manifest.extend(
            root.remove_entry("profile").filter(|(_, all)| all.as_table().is_some_and(|all| !all.is_empty())),
        );
        Ok(())
    }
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
        let directory = if main == Main::Worker { "src/scale/anabranch-scale-worker" } else { "" };
        runtime["path"] = Path::new(path).with_file_name("").join(directory).display().to_string().into();
    }
    let mut declared = origin(&runtime, to);
    declared.insert("default-features".into(), false.into());
    declared
}

fn list(json: &Json) -> impl Iterator<Item = &Json> {
    json.as_array().into_iter().flatten()
}

fn text(json: &Json) -> String {
    json.as_str().unwrap_or_default().to_owned()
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
