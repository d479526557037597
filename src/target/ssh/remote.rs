//! An installation's directory on one host, and the supervisors that run there.
//!
//! The directory holds the program, the bundle and the nodes' data. Each instance with nodes on the host has a
//! supervisor, `anabranch deploy FILE NODE…`, and the files `pid.INSTANCE` and `stamp.INSTANCE`. A plain file `pid`
//! belongs to the single supervisor of an earlier release, or to the [`GUARD`]. A host needs only a shell with the
//! usual tools.

use crate::exit::{CommandError, Result};
use crate::target::bundle::{Bundle, STORAGE_TLS};
use crate::target::{Host, Instance, Site, update};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// Shell functions that take pid files. After a reboot, a pid may belong to another process.
const FUNCTIONS: &str = r#"running() {
    pid=$(cat "$1" 2>/dev/null) && [ "$(readlink "/proc/$pid/cwd")" = "$(pwd -P)" ] && [ "$pid" != $$ ]
}
stop() {
    for file; do if running "$file"; then kill "$pid" || :; fi; done
    for file; do
        while running "$file"; do sleep 0.1; done
        rm -f "$file"
    done
}
"#;

/// An earlier release stops only the process in `pid`, so a rollback needs one there that stops the supervisors.
const GUARD: &str = r#"trap 'stop pid.*; exit' TERM
while sleep 1 && [ "$(cat pid)" = $$ ]; do :; done
"#;

pub(super) struct Remote<'a> {
    site: &'a Site<'a>,
    pub host: Host,
    /// Relative to the home of the user that `ssh` logs in as.
    pub directory: String,
    /// The stamp of each supervisor that ran at the upload; `None` for the single supervisor of an earlier release.
    pub stamps: Vec<Option<String>>,
    /// The instances with nodes here that have not been restarted yet.
    outdated: Vec<&'a Instance>,
}

impl<'a> Remote<'a> {
    pub fn new(site: &'a Site<'a>, host: Host) -> Remote<'a> {
        let name = site.installation.name.as_ref().unwrap_or(&site.deployment.name);
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        let outdated = site.instances.iter().filter(|instance| !host.share(instance).is_empty()).collect();
        Remote { site, host, directory: format!("anabranch/{name}"), stamps: Vec::new(), outdated }
    }

    /// Uploads the files under temporary names, and reads the stamps of the running supervisors.
    pub fn upload(&mut self, bundle: &Bundle) -> Result<()> {
        let directory = &self.directory;
        self.run(
            "sh",
            Input::Text(&format!("cd; umask 077; mkdir -p {directory}/tls {directory}/{STORAGE_TLS}")),
        )?;
        let put = |name: &str, content: Input<'_>| {
            self.run(&format!("cd; umask 077; cat > {directory}/{name}.new"), content)
        };
        put("program", Input::File(&self.site.program))?;
        put("guard.sh", Input::Text(&format!("{FUNCTIONS}{GUARD}")))?;
        for (name, text) in &bundle.texts {
            put(name, Input::Text(text))?;
        }
        for (name, path) in bundle.certificates(self.site, &self.host.nodes) {
            put(&name, Input::File(&path))?;
        }
        let said = self.script(
            r#"chmod 700 program.new
            for file in pid pid.*; do
                if running "$file" && [ "$pid" != "$(cat guard 2>/dev/null)" ]; then
                    echo "stamp=$(cat "stamp${file#pid}" 2>/dev/null)"
                fi
            done"#,
        )?;
        let stamps = said.lines().filter_map(|line| line.strip_prefix("stamp="));
        self.stamps = stamps.map(|stamp| (!stamp.is_empty()).then(|| stamp.into())).collect();
        Ok(())
    }

    pub fn stop_all(&self) -> Result<()> {
        self.script("stop pid pid.*").map(drop)
    }

    /// Stops the supervisors of `instances`, including instances that have moved away. Returns the instances to start
    /// here.
    pub fn stop(&mut self, instances: &[&Instance]) -> Result<Vec<&'a Instance>> {
        let is_named = |one: &Instance| instances.iter().any(|named| named.name == one.name);
        let (files, due): (String, Vec<_>) = match self.stamps.contains(&None) {
            true if self.outdated.iter().any(|one| is_named(one)) => {
                (" pid pid.*".into(), std::mem::take(&mut self.outdated))
            }
            true => return Ok(Vec::new()),
            false => (
                instances.iter().map(|one| format!(" pid.{}", one.name)).collect(),
                self.outdated.extract_if(.., |one| is_named(one)).collect(),
            ),
        };
        if !files.is_empty() {
            self.script(&format!("stop{files}"))?;
        }
        Ok(due)
    }

    /// Moves the uploaded files into place, and starts supervisors. Running supervisors keep their program and
    /// settings.
    pub fn start(&self, instances: &[&Instance]) -> Result<()> {
        let mut script = format!(
            r#"for new in *.new tls/*.new {STORAGE_TLS}/*.new; do if [ -e "$new" ]; then mv "$new" "${{new%.new}}"; fi; done"#
        );
        for instance in instances {
            let (name, nodes) = (&instance.name, self.site.node_names(&self.host.share(instance)).join(" "));
            script += &format!(
                "\necho {} >stamp.{name}\nnohup ./program deploy deployment.toml {nodes} </dev/null >>log 2>&1 &\necho $! >pid.{name}",
                update::stamp(self.site)
            );
        }
        script += "\nif ! running pid; then\nnohup sh guard.sh </dev/null >/dev/null 2>&1 &\necho $! | tee guard >pid\nfi";
        if instances.is_empty() { Ok(()) } else { self.script(&script).map(drop) }
    }

    pub fn log_tail(&self) -> Result<String> {
        self.script("tail -n 5 log")
    }

    /// Runs a script in the directory, if that exists. Passes it on standard input, since login shells differ in
    /// quoting.
    fn script(&self, script: &str) -> Result<String> {
        let script =
            format!("set -e\ncd \"$HOME/{}\" 2>/dev/null || exit 0\n{FUNCTIONS}{script}\n", self.directory);
        self.run("sh", Input::Text(&script))
    }

    /// Runs a command on the host, and returns its output.
    fn run(&self, command: &str, input: Input<'_>) -> Result<String> {
        let failed = |why: String| CommandError::failure(format!("{}: {why}", self.host.name));
        let mut words = self.site.args.ssh.split_whitespace();
        let program = words.next().ok_or_else(|| CommandError::usage("`--ssh` names no program"))?;
        let mut ssh = Command::new(program);
        ssh.args(words).arg(&self.host.name).arg(command).stdout(Stdio::piped());
        ssh.stdin(match input {
            Input::Text(_) => Stdio::piped(),
            Input::File(path) => match File::open(path) {
                Ok(file) => Stdio::from(file),
                Err(e) => return Err(failed(format!("{} cannot be read: {e}", path.display()))),
            },
        });
        let mut child = ssh.spawn().map_err(|e| failed(format!("`{program}` cannot be started: {e}")))?;
        if let (Input::Text(text), Some(mut pipe)) = (input, child.stdin.take()) {
            // If the command does not read all its input, its exit code reports the failure.
            let _ = pipe.write_all(text.as_bytes());
        }
        let output = child.wait_with_output().map_err(|e| failed(e.to_string()))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(failed(format!("`{program}` failed with {}; see above", output.status))),
        }
    }
}

/// The standard input of a remote command.
#[derive(Clone, Copy)]
enum Input<'a> {
    Text(&'a str),
    File(&'a Path),
}
