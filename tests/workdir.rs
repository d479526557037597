//! A temporary directory in which tests run shell commands and servers.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

pub struct Workdir(tempfile::TempDir);

/// A process that is killed when this is dropped.
pub struct Server(pub Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Workdir {
    pub fn new() -> Workdir {
        Workdir(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap())
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    pub fn write(&self, file: &str, text: &str) {
        std::fs::create_dir_all(self.path(file).with_file_name("")).unwrap();
        std::fs::write(self.path(file), text).unwrap();
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
    }

    /// Commands are looked up in the subdirectory `bin`, next to `anabranch`, and in the conda environment of CI.
    fn shell(&self, script: &str) -> Command {
        let built = Path::new(env!("CARGO_BIN_EXE_anabranch")).with_file_name("");
        let [path, conda] = ["PATH", "ANABRANCH_CONDA"].map(|name| std::env::var(name).unwrap_or_default());
        let path = format!("{}:{}:{conda}/bin:{path}", self.path("bin").display(), built.display());
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(self.0.path())
            .env("PATH", path)
            .env("KUBECONFIG", self.path("kubeconfig"));
        command
    }

    /// Whether a script succeeds, and all its output.
    pub fn attempt(&self, script: &str) -> (bool, String) {
        let output = self.shell(&format!("exec 2>&1; {script}")).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, printed) = self.attempt(script);
        assert!(succeeded, "{script}\n{printed}");
        printed
    }

    #[track_caller]
    pub fn fails(&self, script: &str, words: &str) {
        let (succeeded, printed) = self.attempt(script);
        assert!(!succeeded && printed.contains(words), "{script}\n{printed}");
    }

    /// Repeats a script until its output contains `words`.
    #[track_caller]
    pub fn until(&self, script: &str, words: &str) {
        let deadline = Instant::now() + Duration::from_secs(120);
        while let (_, printed) = self.attempt(script)
            && !printed.contains(words)
        {
            assert!(Instant::now() < deadline, "{script}\n{printed}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Starts a command, whose output is appended to `NAME.log`.
    pub fn serve(&self, name: &str, command: &str) -> Server {
        Server(self.shell(&format!("exec {command} >>{name}.log 2>&1")).spawn().unwrap())
    }
}
