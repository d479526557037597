//! The user's package as Cargo sees it.

use crate::exit::{OrUsage, Result, usage};
use crate::scaling::rewrite::Original;
use crate::scaling::rewrite::deployment::resolved;
use crate::source;
use anyhow::{Context, anyhow};
use serde_json::Value as Json;
use std::path::{Path, PathBuf};
use std::process::Command;
use toml::Table;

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
    /// The root file of the build script.
    pub script: Option<PathBuf>,
    /// The manifest at the root of the workspace.
    pub root_manifest: Table,
    /// The names of the workspace's other members.
    pub other_members: Vec<String>,
    /// The features that the user has asked for, besides the default ones.
    pub features: Vec<String>,
    /// The package's entry in the output of `cargo metadata`.
    pub metadata: Json,
}

pub fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

impl Package {
    /// The package that a protocol's file belongs to.
    pub fn of(original: &Original, features: &[String]) -> Result<Package> {
        let (file, shown) = (resolved(&original.file), original.file.display());
        let outside = || {
            usage(format!(
                "{shown} is not a Rust file of a crate, and `scale` must compile the protocol\n  help: `anabranch new` creates a crate; `anabranch rewrite {shown} --auto` needs none"
            ))
        };
        let directory = file.ancestors().find(|directory| directory.join("Cargo.toml").is_file());
        let directory = directory.filter(|_| !source::is_bare(&original.text)).ok_or_else(outside)?;
        let output =
            cargo().args(["metadata", "--no-deps", "--format-version", "1"]).current_dir(directory).output();
        let output = output.map_err(|e| anyhow!("cargo cannot be run: {e}\n  help: `scale` needs Rust"))?;
        let all: Json = serde_json::from_slice(&output.stdout).map_err(|_| {
            anyhow!("cargo cannot read the crate:\n{}", String::from_utf8_lossy(&output.stderr))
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
        let has_main = |root: &&PathBuf| {
            source::read(root).is_ok_and(|text| !super::program::find_mains(&text).is_empty())
        };
        let binary = binaries
            .iter()
            .find(|root| **root == file)
            .or(binaries.iter().find(has_main))
            .filter(has_main)
            .cloned();
        let workspace = path(&all["workspace_root"]);
        let root = workspace.join("Cargo.toml");
        let root_manifest = source::read_normalized(&root)?.parse::<Table>();
        let others = list(&all["packages"]).filter(|package| package["name"] != metadata["name"]);
        let package = Package {
            name: text(&metadata["name"]),
            directory: directory.into(),
            workspace,
            target: path(&all["target_directory"]),
            library,
            binary,
            script: of_kind(&["custom-build"]).map(|(_, root)| root).next(),
            root_manifest: root_manifest.with_context(|| root.display().to_string()).or_usage()?,
            other_members: others.map(|package| text(&package["name"])).collect(),
            features: features.iter().flat_map(|list| list.split_whitespace()).map(String::from).collect(),
            metadata: metadata.clone(),
        };
        package.check_features()?;
        package.runtime()?;
        match package.sources() {
            Some(sources) if file.starts_with(sources) => Ok(package),
            _ => Err(usage(format!(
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

    /// The normal and build dependencies.
    pub fn dependencies(&self) -> impl Iterator<Item = &Json> {
        list(&self.metadata["dependencies"]).filter(|dependency| dependency["kind"] != "dev")
    }

    /// The dependency on Anabranch's runtime.
    pub fn runtime(&self) -> Result<&Json> {
        self.dependencies().find(|dependency| dependency["name"] == "anabranch").ok_or_else(|| {
            usage(format!(
                "`{}` does not depend on `anabranch`, so its protocol cannot be compiled",
                self.name
            ))
        })
    }

    /// Cargo checks the features of dependencies. Every copy has a dependency on `anabranch-cli`.
    fn check_features(&self) -> Result<()> {
        let own = Vec::from_iter(
            self.metadata["features"].as_object().into_iter().flatten().map(|(name, _)| &**name),
        );
        let exists = |feature: &&String| match feature.split_once('/') {
            Some((name, _)) => {
                name == "anabranch-cli" || self.dependencies().any(|dependency| key(dependency) == name)
            }
            None => own.contains(&feature.as_str()),
        };
        let Some(unknown) = self.features.iter().find(|feature| !exists(feature)) else { return Ok(()) };
        let known = if own.is_empty() { "none".into() } else { own.join(", ") };
        Err(usage(format!(
            "--features: `{}` has no feature `{unknown}`\n  help: it has {known}; name a dependency's feature as DEPENDENCY/FEATURE",
            self.name
        )))
    }
}

/// The name under which a manifest declares a dependency.
pub fn key(dependency: &Json) -> String {
    text(if dependency["rename"].is_string() { &dependency["rename"] } else { &dependency["name"] })
}

pub fn list(json: &Json) -> impl Iterator<Item = &Json> {
    json.as_array().into_iter().flatten()
}

pub fn text(json: &Json) -> String {
    json.as_str().unwrap_or_default().to_owned()
}
