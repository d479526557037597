//! An installation's directory on one host, and the supervisors that run there.
//!
//! The directory holds the program, the bundle and the nodes' data. Each instance with nodes on the host has a
//! supervisor, `anabranch deploy FILE NODE…`, and the files `pid.INSTANCE` and `stamp.INSTANCE`. With `workers`, there
//! is one supervisor, named [`WHOLE_HOST`]. The gateway has `pid.gateway`. A host needs only a shell with the usual
//! tools, and `flock`.

use crate::exit::{Result, usage};
use crate::operating::platform::bundle::{Bundle, PRIVATE, STORAGE_TLS};
use crate::operating::platform::{Batch, Host, Site, gateway, update};
use anyhow::{Context, anyhow, bail};
use std::fs::{DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// All commands share one connection, since firewalls limit their rate. It ends a minute after its host has died.
const OPTIONS: [&str; 4] =
    ["ControlMaster=auto", "ControlPersist=10", "ServerAliveInterval=15", "ServerAliveCountMax=4"];

/// The exit code with which `ssh` reports its own failure.
const SSH_FAILED: i32 = 255;

/// The name of the supervisor of a host's process. Like that of an instance, it matches the pattern `*.*`.
const WHOLE_HOST: &str = "host.all";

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

/// Fails if one supervisor runs all nodes of the host, as under release `6cdbc3ae`, since it cannot stop single
/// instances. Its pid file is `pid`. If `guard` holds the same pid, the process is only an idle script that releases up
/// to `91dbf975` leave there.
const REFUSE_SINGLE_SUPERVISOR: &str = r#"if running pid && ! cmp -s pid guard; then
    echo 'one supervisor runs all nodes of this host: first stop all nodes with `deploy --target ssh --stop`' >&2
    exit 1
fi"#;

/// Restarts the gateway whenever it exits.
const GATEWAY: &str = r#"trap 'kill $child 2>/dev/null; wait; exit' TERM
rm -f gateway.failed
while :; do
    ./program gateway gateway/deployment.toml &
    child=$!
    wait $child
    touch gateway.failed
    sleep 1
done
"#;

/// Moves the uploaded files into place, and keeps the program that they replace.
const INSTALL: &str = r#"if [ -e program.new ] && [ -e program ] && ! cmp -s program program.new; then ln -f program program.previous; fi
for new in *.new tls/*.new storage-tls/*.new keys/*.new gateway/*.new; do if [ -e "$new" ]; then mv "$new" "${new%.new}"; fi; done"#;

pub(super) struct Remote<'a> {
    pub site: &'a Site<'a>,
    pub host: Host,
    /// Relative to the home of the user that `ssh` logs in as.
    pub directory: String,
    /// The stamp of each supervisor that ran at the upload.
    pub stamps: Vec<String>,
    /// Whether a gateway ran at the upload.
    pub had_gateway: bool,
    /// Whether anything was installed or had data at the upload.
    pub is_used: bool,
    /// The deployment file that was installed at the upload, or an empty text.
    pub installed: String,
    /// The process that holds the directory's lock until its input ends.
    lock: Option<Child>,
    /// The directory for the socket of the shared connection. Its path must be short.
    sockets: Option<PathBuf>,
    /// The batches with nodes here that have not been restarted yet.
    outdated: Vec<&'a Batch>,
}

impl<'a> Remote<'a> {
    pub fn new(site: &'a Site<'a>, host: Host) -> Remote<'a> {
        let name = site.installation.name.as_ref().unwrap_or(&site.deployment.name);
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        let outdated = site.batches.iter().filter(|batch| !host.nodes_of(batch).is_empty()).collect();
        let sockets = PathBuf::from(format!("/tmp/anabranch-ssh-{:x}", RandomState::new().hash_one(0)));
        Remote {
            site,
            host,
            directory: format!("anabranch/{name}"),
            stamps: Vec::new(),
            had_gateway: false,
            is_used: false,
            installed: String::new(),
            lock: None,
            sockets: DirBuilder::new().mode(0o700).create(&sockets).ok().map(|()| sockets),
            outdated,
        }
    }

    /// Fails if no command can be run on the host.
    pub fn reach(&self) -> Result<()> {
        self.run("sh", Input::Text("")).map(drop)
    }

    /// Locks the directory for as long as this value lives. Another command would overwrite the uploaded files.
    pub fn lock(&mut self) -> Result<()> {
        let (name, directory) = (&self.host.name, &self.directory);
        let failed = || format!("{name}: the SSH command failed");
        let mut child =
            self.command("sh")?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().with_context(failed)?;
        // The lock of an interrupted command is released a moment later.
        let script = format!(
            "cd; umask 077; mkdir -p {directory} && exec 9>{directory}/lock && for _ in 1 2 3 4 5; do \
             if flock -n 9; then echo locked; exec cat; fi; sleep 1; done; echo busy; exit\n"
        );
        child.stdin.as_mut().expect("it is piped").write_all(script.as_bytes()).with_context(failed)?;
        let mut lines =
            BufReader::new(child.stdout.take().expect("it is piped")).lines().map_while(|line| line.ok());
        let output = lines.find(|line| ["locked", "busy"].contains(&&**line));
        self.lock = Some(child);
        let why = match output.as_deref() {
            Some("locked") => return Ok(()),
            Some(_) => "another `deploy` or `rescale` is using it\n  help: wait until that has finished",
            None => "see above",
        };
        Err(anyhow!("{name}: {directory} cannot be locked, so nothing was changed: {why}"))
    }

    /// Fails if the uploaded program would not start on the data.
    pub fn check_data(&self) -> Result<()> {
        let output = self.script("./program.new deploy deployment.toml.new --check || echo failed")?;
        match output.lines().any(|line| line == "failed") {
            true => Err(anyhow!(
                "the new version would not start on {}, so no node was stopped; see above",
                self.host.name
            )),
            false => Ok(()),
        }
    }

    /// Allows the first start of the host's nodes.
    pub fn init(&self) -> Result<()> {
        match self.site.founders(&self.host.nodes) {
            nodes if nodes.is_empty() => Ok(()),
            nodes => self.script(&format!("./program.new init deployment.toml.new {nodes}")).map(drop),
        }
    }

    /// Uploads the files under temporary names, checks that the program runs there, runs the script `then`, and reads
    /// the stamps of the running supervisors.
    pub fn upload(&mut self, bundle: &Bundle, then: &str) -> Result<()> {
        let directory = &self.directory;
        self.run(
            "sh",
            Input::Text(&format!("cd; umask 077; cd {directory} && mkdir -p {}", PRIVATE.join(" "))),
        )?;
        // An agent of an interrupted rescale may still be running the last upload.
        let put = |name: &str, content: Input<'_>| {
            self.run(
                &format!("cd; umask 077; rm -f {directory}/{name}.new; cat > {directory}/{name}.new"),
                content,
            )
        };
        put("program", Input::File(&self.site.program))?;
        let output = self
            .script("chmod 700 program.new\n./program.new --version || { rm program.new; echo failed; }")?;
        if output.lines().any(|line| line == "failed") {
            bail!(
                "the program does not run on {}, so no node was stopped; see above\n  \
                 help: build it for that host's processor and C library",
                self.host.name
            );
        }
        for (name, text) in &bundle.texts {
            put(name, Input::Text(text))?;
        }
        for (name, path) in bundle.certificates(self.site, &self.host.nodes) {
            put(&name, Input::File(&path))?;
        }
        if let Some(own) = bundle.gateway.as_ref().filter(|_| self.host.has_gateway) {
            put("gateway.sh", Input::Text(GATEWAY))?;
            put(gateway::FILE, Input::Text(&own.text))?;
            own.secrets.iter().try_for_each(|(name, path)| put(name, Input::File(path)).map(drop))?;
        }
        // On a new host, the uploaded deployment file cannot be read without the settings of the log service.
        let output = self.script(&format!(
            r#"{REFUSE_SINGLE_SUPERVISOR}
            {then}
            for new in storage.toml.new {STORAGE_TLS}/*.new keys/*.new; do
                if [ -e "$new" ] && [ ! -e "${{new%.new}}" ]; then cp -p "$new" "${{new%.new}}"; fi
            done
            for file in deployment.toml data/*/node; do if [ -e "$file" ]; then echo used; fi; done
            if running pid.gateway; then echo gateway; fi
            if [ -e deployment.toml ]; then sed 's/^/file=/' deployment.toml; echo; fi
            for file in pid.*.*; do
                if running "$file"; then echo "stamp=$(cat "stamp${{file#pid}}" 2>/dev/null)"; fi
            done"#,
        ))?;
        self.is_used = output.lines().any(|line| line == "used");
        self.had_gateway = output.lines().any(|line| line == "gateway");
        self.stamps =
            output.lines().filter_map(|line| line.strip_prefix("stamp=")).map(String::from).collect();
        self.installed =
            Vec::from_iter(output.lines().filter_map(|line| line.strip_prefix("file="))).join("\n");
        Ok(())
    }

    /// The nodes that have a data directory here.
    pub fn data_directories(&self) -> Result<Vec<String>> {
        let output =
            self.script(r#"for file in data/*/node; do if [ -e "$file" ]; then echo "$file"; fi; done"#)?;
        Ok(output
            .lines()
            .filter_map(|line| line.strip_prefix("data/")?.strip_suffix("/node"))
            .map(String::from)
            .collect())
    }

    /// Whether a supervisor runs here.
    pub fn runs_anything(&self) -> Result<bool> {
        let output =
            self.script(r#"for file in pid.*.*; do if running "$file"; then echo running; fi; done"#)?;
        Ok(output.lines().any(|line| line == "running"))
    }

    /// The pid files of the supervisors that may run `batches` here, each after a space.
    fn pid_files(&self, batches: &[&Batch]) -> String {
        match self.site.has_workers() {
            true if batches.iter().all(|one| self.host.nodes_of(one).is_empty()) => String::new(),
            true => " pid.*.*".into(),
            false => batches.iter().map(|one| format!(" pid.{}", one.name)).collect(),
        }
    }

    /// Stops everything, including the process in `pid`: see [`REFUSE_SINGLE_SUPERVISOR`].
    pub fn stop_all(&self) -> Result<()> {
        self.script("stop pid pid.*").map(drop)
    }

    /// Stops the supervisors of `batches`.
    pub fn stop_some(&self, batches: &[&Batch]) -> Result<()> {
        let files = self.pid_files(batches);
        let refusal =
            "echo 'the nodes of this host run with `workers`: use the installed file, or name no nodes' >&2";
        self.script(&format!(
            "{REFUSE_SINGLE_SUPERVISOR}\nstop{files}\nif running pid.{WHOLE_HOST}; then {refusal}; exit 1; fi"
        ))
        .map(drop)
    }

    /// Stops the supervisors of `batches`, including batches that have moved away. Returns the batches to start
    /// here.
    pub fn stop(&mut self, batches: &[&Batch]) -> Result<Vec<&'a Batch>> {
        let is_named = |one: &Batch| batches.iter().any(|named| named.name == one.name);
        let files = self.pid_files(batches);
        if !files.is_empty() {
            self.script(&format!("stop{files}"))?;
        }
        Ok(self.outdated.extract_if(.., |one| is_named(one)).collect())
    }

    /// Moves the uploaded files into place, and starts supervisors. Running supervisors keep their program and
    /// settings.
    pub fn start(&self, batches: &[&Batch]) -> Result<()> {
        let mut script = INSTALL.to_string();
        for batch in batches {
            let name = if self.site.has_workers() { WHOLE_HOST } else { &*batch.name };
            let nodes = self.site.process_names(&self.host.nodes_of(batch)).join(" ");
            script += &format!(
                "\nif ! running pid.{name}; then\necho {} >stamp.{name}\nnohup ./program deploy deployment.toml {nodes} </dev/null >>log 2>&1 &\necho $! >pid.{name}\nfi",
                update::stamp(self.site)
            );
        }
        if batches.is_empty() { Ok(()) } else { self.script(&script).map(drop) }
    }

    pub fn restart_gateway(&self) -> Result<()> {
        let start = format!("{INSTALL}\nnohup sh gateway.sh </dev/null >>log 2>&1 &\necho $! >pid.gateway");
        let check = "sleep 0.5; if [ -e gateway.failed ]; then echo 'the gateway does not run:' >&2; tail -n 3 log >&2; exit 1; fi";
        self.script(&format!(
            "stop pid.gateway\n{}",
            if self.host.has_gateway { format!("{start}\n{check}") } else { String::new() }
        ))
        .map(drop)
    }

    pub fn log_tail(&self) -> Result<String> {
        self.script("tail -n 5 log")
    }

    /// Runs a script in the directory, if that exists. Passes it on standard input, since login shells differ in
    /// quoting.
    pub fn script(&self, script: &str) -> Result<String> {
        let script =
            format!("set -e\ncd \"$HOME/{}\" 2>/dev/null || exit 0\n{FUNCTIONS}{script}\n", self.directory);
        self.run("sh", Input::Text(&script))
    }

    /// The SSH command that runs `command` on the host.
    pub fn command(&self, command: &str) -> Result<Command> {
        let mut words = self.site.args.ssh.split_whitespace();
        let mut ssh = Command::new(words.next().ok_or_else(|| usage("`--ssh` names no program"))?);
        ssh.args(words);
        // The user's options come first, and so take precedence.
        if Path::new(ssh.get_program()).ends_with("ssh") {
            ssh.args(OPTIONS.iter().flat_map(|option| ["-o", option]));
            ssh.args(self.sockets.iter().map(|sockets| format!("-oControlPath={}/%C", sockets.display())));
        }
        ssh.arg(&self.host.name).arg(command);
        Ok(ssh)
    }

    /// Runs a command on the host, and returns its output.
    fn run(&self, command: &str, input: Input<'_>) -> Result<String> {
        let failed = |why: String| anyhow!("{}: {why}", self.host.name);
        let mut ssh = self.command(command)?;
        let program = ssh.stdout(Stdio::piped()).get_program().to_string_lossy().into_owned();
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
            false if output.status.code() == Some(SSH_FAILED) => {
                Err(failed(format!("`{program}` could not connect, or lost its connection; see above")))
            }
            false => Err(failed(format!("`{program}` failed with {}; see above", output.status))),
        }
    }
}

impl Drop for Remote<'_> {
    fn drop(&mut self) {
        // Closes the input, and waits until the lock is released.
        let _ = self.lock.as_mut().map(Child::wait);
        let _ = self.sockets.as_ref().map(std::fs::remove_dir_all);
    }
}

/// The standard input of a remote command.
#[derive(Clone, Copy)]
enum Input<'a> {
    Text(&'a str),
    File(&'a Path),
}
