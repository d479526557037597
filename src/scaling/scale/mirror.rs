//! A mirror of the user's workspace: copies of some files, and links to all others.
//!
//! Build scripts, `include_str!` and macros find their files at the same relative paths as in the original.
//!
//! A path outside the workspace is linked too, if the sources or the build script name it as `"../NAME"`. The
//! deployment's data and keys are left out.

use crate::exit::Result;
use crate::generated::has_written;
use crate::scaling::rewrite::deployment::{relative, resolved};
use crate::scaling::rewrite::put;
use anyhow::Context;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The contents of files, by path.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

pub struct Mirror {
    /// The highest directory that is mirrored, and its place in the mirror.
    top: PathBuf,
    directory: PathBuf,
    /// All entries of this directory are linked. Above it, only those in `reached` are.
    workspace: PathBuf,
    reached: BTreeSet<PathBuf>,
    /// Paths that are neither copied nor linked.
    left_out: Vec<PathBuf>,
}

impl Mirror {
    /// A mirror in `directory` that includes the workspace and the `reached` paths.
    pub fn new(
        directory: PathBuf,
        workspace: &Path,
        reached: BTreeSet<PathBuf>,
        left_out: Vec<PathBuf>,
    ) -> Mirror {
        let top = workspace.ancestors().find(|top| reached.iter().all(|path| path.starts_with(top)));
        Mirror {
            top: top.unwrap_or(workspace).into(),
            directory,
            workspace: workspace.into(),
            reached,
            left_out,
        }
    }

    /// The place of an original path in the mirror.
    pub fn place(&self, original: &Path) -> PathBuf {
        self.directory.join(original.strip_prefix(&self.top).unwrap_or(original)).components().collect()
    }

    /// Writes `files`, links everything else, and removes what an earlier mirror had besides. Files that stay the same
    /// are not touched, so that Cargo rebuilds nothing.
    pub fn write(&self, files: &Files) -> Result<()> {
        let mut links = BTreeMap::new();
        self.find_links(&self.top, files, &mut links);
        remove_others(&self.directory, files, &links);
        for (path, contents) in
            files.iter().filter(|(path, new)| std::fs::read(path).ok().as_ref() != Some(new))
        {
            put(path, contents)?;
        }
        links
            .iter()
            .filter(|(link, _)| !link.is_symlink())
            .try_for_each(|(link, target)| symlink(target, link))
    }

    fn find_links(&self, original: &Path, files: &Files, links: &mut BTreeMap<PathBuf, PathBuf>) {
        for path in entries(original).into_iter().filter(|path| !is_left_out(path, &self.left_out)) {
            let place = self.place(&path);
            let mut below = self.reached.iter().chain([&self.workspace]);
            let is_whole =
                path.starts_with(&self.workspace) || self.reached.iter().any(|r| path.starts_with(r));
            if files.contains_key(&place) || !is_whole && !below.any(|requested| requested.starts_with(&path))
            {
                continue;
            }
            let is_changed = files.keys().any(|file| file.starts_with(&place))
                || self.left_out.iter().any(|other| other.starts_with(&path));
            if is_changed || !is_whole {
                self.find_links(&path, files, links);
            } else {
                let target =
                    relative(&self.place(original), original).join(path.file_name().unwrap_or_default());
                links.insert(place, target);
            }
        }
    }
}

/// Reads all files below a directory, except those of other packages and hidden ones.
pub fn read_all(directory: &Path, left_out: &[PathBuf], files: &mut Files) -> Result<()> {
    let is_source = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !(name.starts_with('.') || name.starts_with("Cargo.") || path.join("Cargo.toml").exists())
    };
    for path in entries(directory).into_iter().filter(|path| is_source(path) && !is_left_out(path, left_out))
    {
        if path.is_dir() {
            read_all(&path, left_out, files)?;
        } else if path.is_file() {
            let contents = std::fs::read(&path);
            let failed = || format!("{} cannot be read", path.display());
            files.insert(path.clone(), contents.with_context(failed)?);
        }
    }
    Ok(())
}

/// The existing paths that a text names as `../NAME`, seen from one of the directories.
pub fn reached_by(text: &str, directories: &[&Path]) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for path in text.split(['"', '=']).filter(|piece| piece.contains("../")) {
        let mut names = path.split('/').skip_while(|name| *name != "..");
        let ups = names.clone().take_while(|name| *name == "..").count();
        let name = names.nth(ups).filter(|name| !["", "."].contains(name));
        let paths =
            directories.iter().filter_map(|directory| Some(directory.ancestors().nth(ups)?.join(name?)));
        found.extend(paths.filter(|path| path.exists()));
    }
    found
}

/// Creates a link, and its parent directories.
pub fn symlink(target: &Path, link: &Path) -> Result<()> {
    let made = link.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.and_then(|()| std::os::unix::fs::symlink(target, link))
        .with_context(|| format!("{} cannot be written", link.display()))
}

/// Git and Cargo would act on their own files in a mirror, and a link to another copy would make a cycle.
fn is_left_out(path: &Path, left_out: &[PathBuf]) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(".git")
        || name == ".cargo"
        || left_out.contains(&resolved(path))
        || std::fs::read_to_string(path.join("Cargo.toml")).is_ok_and(|text| has_written(&text))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes the outdated files, links and directories of an earlier mirror. Links are not followed, and no file is later
/// written through one.
fn remove_others(directory: &Path, files: &Files, links: &BTreeMap<PathBuf, PathBuf>) {
    for path in entries(directory) {
        match std::fs::read_link(&path) {
            Ok(target) if links.get(&path) == Some(&target) => {}
            Err(_) if path.is_dir() => {
                remove_others(&path, files, links);
                // This fails unless the directory is empty.
                let _ = std::fs::remove_dir(&path);
            }
            Err(_) if files.contains_key(&path) => {}
            _ => drop(std::fs::remove_file(&path)),
        }
    }
}
