//! Chooses where a new crate gets Anabranch from: the source that this program was installed from.

use crate::exit::{Result, usage};
use std::path::{Path, PathBuf};

/// A source of Anabranch's packages.
#[derive(PartialEq, Debug)]
pub enum Source {
    /// A local checkout of the repository.
    Checkout(PathBuf),
    /// A commit of a git repository.
    Git { url: String, rev: String },
    /// The default registry.
    Registry,
}

impl Source {
    /// The checkout at a path.
    pub fn checkout(path: &Path) -> Result<Source> {
        let found = path.join("runtime/Cargo.toml").is_file() && path.join("dsl/macros/Cargo.toml").is_file();
        let root = path.canonicalize().ok().filter(|_| found);
        root.map(Source::Checkout)
            .ok_or_else(|| usage(format!("{} is not a checkout of Anabranch", path.display())))
    }

    /// The source that this program was built from.
    pub fn of_this_program() -> Result<Source> {
        // The directory in which a release was built does not exist on the user's machine.
        if option_env!("ANABRANCH_PREBUILT").is_some() {
            return Err(usage(format!(
                "a new crate needs the sources of Anabranch, and they are not published yet\n  \
                 help: pass `--path CHECKOUT`, with a checkout of version {}",
                env!("ANABRANCH_VERSION")
            )));
        }
        let built_in = Path::new(env!("CARGO_MANIFEST_DIR"));
        // Cargo may delete its own checkouts at any time, so no manifest may point into them.
        if built_in.ancestors().nth(2).is_some_and(|cache| cache.ends_with("git/checkouts")) {
            return Source::recorded().ok_or_else(|| {
                usage(
                    "this program was built from a git repository, and Cargo's record of its URL was not found\n  \
                     help: run the program where `cargo install` put it, or clone the repository and pass `--path CLONE`",
                )
            });
        }
        if built_in.ancestors().nth(2).is_some_and(|cache| cache.ends_with("registry/src")) {
            return Ok(Source::Registry);
        }
        // Anyone may own these names in a registry, so a missing checkout must not lead there.
        Source::checkout(built_in).map_err(|_| {
            usage(format!(
                "this program was built in {}, which is no checkout any more\n  help: pass `--path CHECKOUT`",
                built_in.display()
            ))
        })
    }

    /// The git source in Cargo's list of installed programs, or in the lock file of the crate that `cargo run` runs.
    fn recorded() -> Option<Source> {
        let program = std::env::current_exe().and_then(|path| path.canonicalize()).ok()?;
        let read = |path: PathBuf| std::fs::read_to_string(path).ok()?.parse::<toml::Table>().ok();
        let installed = || {
            let list = read(program.parent()?.with_file_name(".crates.toml"))?;
            let mut packages = list.get("v1")?.as_table()?.keys();
            let package = packages.find(|package| package.starts_with("anabranch-cli "))?;
            Source::git(package.split_once('(')?.1.strip_suffix(')')?)
        };
        let locked = || {
            let lock = program.ancestors().find_map(|directory| read(directory.join("Cargo.lock")))?;
            let is_cli = |package: &&toml::Value| package.get("name") == Some(&"anabranch-cli".into());
            Source::git(lock.get("package")?.as_array()?.iter().find(is_cli)?.get("source")?.as_str()?)
        };
        installed().or_else(locked)
    }

    /// Parses Cargo's `git+URL?branch=NAME#COMMIT`. Credentials in an HTTP URL are dropped: a manifest gets committed.
    fn git(id: &str) -> Option<Source> {
        let (url, rev) = id.strip_prefix("git+")?.rsplit_once('#')?;
        let (scheme, rest) = url.split('?').next()?.split_once("://")?;
        let host = rest.split('/').next()?;
        let credentials = host.rfind('@').filter(|_| scheme.starts_with("http")).map_or(0, |at| at + 1);
        Some(Source::Git { url: format!("{scheme}://{}", &rest[credentials..]), rev: rev.to_owned() })
    }

    /// The keys of a dependency on the package in a directory of the repository.
    pub fn dependency(&self, directory: &str) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        match self {
            Source::Checkout(root) => {
                format!("path = {}", quoted(root.join(directory).display().to_string().trim_end_matches('/')))
            }
            Source::Git { url, rev } => format!("git = {}, rev = {}", quoted(url), quoted(rev)),
            // All packages have one version.
            Source::Registry => format!("version = {}", quoted(env!("CARGO_PKG_VERSION"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Source;

    #[test]
    fn git_sources_keep_their_commit_and_lose_their_credentials() {
        let keys = |id| Source::git(id).map(|source| source.dependency("runtime"));
        assert_eq!(keys("git+file:///srv/a#0a1b").unwrap(), r#"git = "file:///srv/a", rev = "0a1b""#);
        assert_eq!(
            keys("git+https://me:secret@example.org/a@b?branch=next#0a1b").unwrap(),
            r#"git = "https://example.org/a@b", rev = "0a1b""#
        );
        assert_eq!(
            keys("git+ssh://git@example.org/a#0a1b").unwrap(),
            r#"git = "ssh://git@example.org/a", rev = "0a1b""#
        );
        assert_eq!(keys("registry+https://example.org/index"), None);
    }
}
