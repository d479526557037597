//! Files and directories that only their owner can read.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Opens a file, and makes it private if it is not. Only its owner can do that, so other users' files stay as they are.
pub fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let file = options.mode(0o600).open(path)?;
    if file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o077 != 0) {
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }
    Ok(file)
}

/// Like [`open`], for a directory. Missing parents are created with the usual permissions.
pub fn create_dir(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let _ = fs::set_permissions(path, Permissions::from_mode(0o700));
    Ok(())
}

/// Bytes that nobody can guess.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system has random numbers");
    bytes
}

/// A new secret or token.
pub(crate) fn random_text() -> String {
    hex::encode(random::<32>())
}

/// Writes a new secret or token to a file, unless that exists. Processes that do so at once end with the same one.
/// In a git work tree, it is added to `.gitignore`.
pub fn create_secret(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let directory = std::path::absolute(path)?.with_file_name("");
    fs::create_dir_all(&directory)?;
    if directory.ancestors().any(|above| above.join(".git").exists()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_default = [".secret", ".token"].into_iter().find(|end| name.ends_with(end));
        ignore_in_git(&directory, &[&is_default.map_or(format!("/{name}"), |end| format!("*{end}"))])?;
    }
    let new = path.with_added_extension(format!("{:x}.new", u64::from_le_bytes(random())));
    let mut file = open(&new, File::options().write(true).create_new(true))?;
    let written = writeln!(file, "{}", random_text()).and_then(|()| file.sync_all());
    let linked = written.and_then(|()| fs::hard_link(&new, path));
    fs::remove_file(new)?;
    linked.or_else(|error| if path.exists() { Ok(()) } else { Err(error) })
}

/// Adds the patterns that are missing to the `.gitignore` of a directory.
pub fn ignore_in_git(directory: &Path, patterns: &[&str]) -> io::Result<()> {
    let path = directory.join(".gitignore");
    let before = fs::read_to_string(&path).unwrap_or_default();
    let missing =
        Vec::from_iter(patterns.iter().copied().filter(|new| before.lines().all(|old| old != *new)));
    if missing.is_empty() {
        return Ok(());
    }
    let start = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
    writeln!(File::options().create(true).append(true).open(path)?, "{start}{}", missing.join("\n"))
}
