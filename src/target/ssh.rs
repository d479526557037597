//! `anabranch deploy --target ssh`: the nodes run on the hosts of `addresses`, which the ordinary `ssh` reaches.
//!
//! On each host a folder of whoever `ssh` logs in as holds this program, the deployment file, the certificates and the data of
//! its nodes. There `anabranch deploy FILE NODE…` keeps them running when nobody is logged in any more. A host needs a
//! shell with the usual tools, and nothing else.
//!
//! Nodes that serve are restarted host by host, each when all of the one before are ready again. So the same command brings
//! a new program, or a changed file, to a deployment that goes on serving; and it stops at the first host where that fails.

use super::Files;
use crate::args::Deploy;
use crate::exit::{CommandError, Exit, Result};
use anabranch::control::Control;
use anabranch::core::node::{NodeIndex, Protocol, fate_groups};
use anabranch::deploy::Deployment;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long nodes may take to be ready.
const PATIENCE: Duration = Duration::from_secs(60);

/// Finds a launcher that an earlier command started. After a reboot its number may be another process's.
const RUNNING: &str = r#"running() {
    pid=$(cat pid 2>/dev/null) && [ "$(readlink "/proc/$pid/cwd")" = "$(pwd -P)" ]
}
"#;
const STOP: &str = r#"if running; then
    kill "$pid" || :
    while running; do sleep 0.1; done
fi
rm -f pid
"#;

/// Starts the nodes on their hosts, or stops them.
pub fn run(args: &Deploy, protocol: &dyn Protocol, deployment: &Deployment, program: &Path) -> Result {
    let files = Files { args, protocol, deployment, program, out: Path::new("") };
    let addresses = files.addresses()?;
    let mut nodes: BTreeMap<IpAddr, Vec<NodeIndex>> = BTreeMap::new();
    for (i, address) in addresses.iter().enumerate() {
        nodes.entry(address.ip()).or_default().push(NodeIndex(i as u32));
    }
    for group in fate_groups(&protocol.role_infos(), &deployment.layout()) {
        if !nodes.values().any(|host| group.iter().all(|node| host.contains(node))) {
            return Err(CommandError::usage(format!(
                "{} share fate: give them addresses on the same host, so that they are restarted together",
                names(deployment, &group).join(", ")
            )));
        }
    }
    // Deployments of one name have one folder, so that they are found again.
    let name = deployment.name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
    let folder = format!("anabranch/{name}");
    let host = |(ip, nodes)| Host { ssh: &args.ssh, ip, nodes, folder: &folder, deployment };
    let hosts: Vec<Host<'_>> = nodes.into_iter().map(host).collect();
    if args.stop {
        for host in &hosts {
            host.script(&format!("cd \"$HOME/{folder}\" 2>/dev/null || exit 0\n{RUNNING}{STOP}"))?;
            println!("{}: {} stopped", host.ip, host.names().join(", "));
        }
        return Ok(Exit::Ok);
    }

    let text: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let file = files.configured(&text, "data", "tls", None)?;
    // Those that do not serve cannot be missed, and may be what the others wait for.
    let (up, down): (Vec<&Host<'_>>, Vec<&Host<'_>>) =
        hosts.iter().partition(|host| host.nodes.iter().all(|&node| ready(protocol, deployment, node)));
    let steps = [down].into_iter().chain(up.into_iter().map(|host| vec![host]));
    for step in steps {
        for host in &step {
            host.copy(program, &file)?;
            host.start()?;
        }
        for host in step {
            host.wait(protocol)?;
            println!("{}: {} ready", host.ip, host.names().join(", "));
        }
    }
    Ok(Exit::Ok)
}

fn names(deployment: &Deployment, nodes: &[NodeIndex]) -> Vec<String> {
    nodes.iter().map(|&node| deployment.node_name(node)).collect()
}

fn ready(protocol: &dyn Protocol, deployment: &Deployment, node: NodeIndex) -> bool {
    let stats = Control::connect(protocol, deployment, node).and_then(|mut control| control.stats());
    stats.is_ok_and(|stats| stats.ready)
}

struct Host<'a> {
    /// The program that reaches it, with its options.
    ssh: &'a str,
    ip: IpAddr,
    nodes: Vec<NodeIndex>,
    /// Where everything is, in the home of whoever logs in.
    folder: &'a str,
    deployment: &'a Deployment,
}

impl Host<'_> {
    fn names(&self) -> Vec<String> {
        names(self.deployment, &self.nodes)
    }

    /// Brings the files, under names that nothing uses yet.
    fn copy(&self, program: &Path, file: &str) -> Result<()> {
        self.script(&format!("umask 077\nmkdir -p \"$HOME/{}/tls\"\n", self.folder))?;
        self.put("program", Input::File(program))?;
        self.put("deployment.toml", Input::Text(file))?;
        if let Some(tls) = &self.deployment.tls {
            for holder in self.names().into_iter().chain(["authority".to_string()]) {
                let name = format!("{holder}.pem");
                self.put(&format!("tls/{name}"), Input::File(&tls.join(&name)))?;
            }
        }
        Ok(())
    }

    /// Puts the files in their places and starts the nodes, after what ran before has stopped.
    fn start(&self) -> Result<()> {
        let (folder, nodes) = (self.folder, self.names().join(" "));
        self.script(&format!(
            "set -e\ncd \"$HOME/{folder}\"\nchmod 700 program.new\n{RUNNING}{STOP}\
             for new in *.new tls/*.new; do\n    if [ -e \"$new\" ]; then mv \"$new\" \"${{new%.new}}\"; fi\ndone\n\
             nohup ./program deploy deployment.toml {nodes} </dev/null >>log 2>&1 &\necho $! >pid\n"
        ))
    }

    /// Waits until its nodes are ready.
    fn wait(&self, protocol: &dyn Protocol) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        for &node in &self.nodes {
            while !ready(protocol, self.deployment, node) {
                if Instant::now() > until {
                    let log = self.script(&format!("tail -n 5 \"$HOME/{}/log\" >&2\n", self.folder));
                    return Err(CommandError::failure(format!(
                        "{} on {} is not ready after {} s; hosts that are not listed above were not changed\n  \
                         help: its log output is in `{}/log` on that host{}",
                        self.deployment.node_name(node),
                        self.ip,
                        PATIENCE.as_secs(),
                        self.folder,
                        if log.is_ok() { ", and ends as shown above" } else { "" }
                    )));
                }
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        Ok(())
    }

    /// Runs a script there. It comes as input, since nobody knows how the login shell reads quotes.
    fn script(&self, script: &str) -> Result<()> {
        self.remote("sh", Input::Text(script))
    }

    fn put(&self, name: &str, content: Input<'_>) -> Result<()> {
        self.remote(&format!("cd; umask 077; cat > {}/{name}.new", self.folder), content)
    }

    fn remote(&self, command: &str, input: Input<'_>) -> Result<()> {
        let failed = |why: String| CommandError::failure(format!("{}: {why}", self.ip));
        let mut words = self.ssh.split_whitespace();
        let program = words.next().ok_or_else(|| CommandError::usage("`--ssh` names no program"))?;
        let mut ssh = Command::new(program);
        ssh.args(words).arg(self.ip.to_string()).arg(command);
        ssh.stdin(match input {
            Input::Text(_) => Stdio::piped(),
            Input::File(path) => match File::open(path) {
                Ok(file) => Stdio::from(file),
                Err(e) => return Err(failed(format!("{} cannot be read: {e}", path.display()))),
            },
        });
        let mut child = ssh.spawn().map_err(|e| failed(format!("`{program}` cannot be started: {e}")))?;
        if let (Input::Text(text), Some(mut pipe)) = (input, child.stdin.take()) {
            // If it does not read all of it, its exit code says so.
            let _ = pipe.write_all(text.as_bytes());
        }
        let status = child.wait().map_err(|e| failed(e.to_string()))?;
        if status.success() {
            Ok(())
        } else {
            Err(failed(format!("`{program}` failed with {status}; see above")))
        }
    }
}

/// What a command on a host reads.
#[derive(Clone, Copy)]
enum Input<'a> {
    Text(&'a str),
    File(&'a Path),
}
