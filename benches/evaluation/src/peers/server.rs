//! Server processes that cannot outlive the evaluation.

use anyhow::{Result, bail};
use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a server until standard input closes, which also happens if the evaluation is killed. The pause lets the server's
/// own children exit before their directory is removed.
const GUARD: &str =
    r#"directory=$1; shift; "$@" & read -r line; kill $!; wait; sleep 0.5; rm -rf "$directory""#;

/// A server in a temporary working directory.
pub struct Server {
    guard: Child,
    log: PathBuf,
    pub port: u16,
}

impl Server {
    /// Starts a program that will listen at `port`. Spaces separate the arguments.
    pub fn start(out: &Path, port: u16, program: &Path, args: &str) -> Result<Server> {
        let directory = std::path::absolute(out.join(format!("server-{}-{port}", std::process::id())))?;
        fs::create_dir(&directory)?;
        let log = directory.join("output.log");
        let file = File::create(&log)?;
        let guard = Command::new("sh")
            .args(["-c", GUARD, "sh"])
            .args([directory.as_path(), program])
            .args(args.split_whitespace())
            .current_dir(&directory)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            // Ctrl-C must not reach the guard.
            .process_group(0)
            .spawn()?;
        Ok(Server { guard, log, port })
    }

    /// Starts `kv-server`.
    pub fn kv(out: &Path, program: &Path, is_durable: bool) -> Result<Server> {
        let [port] = free_ports()?;
        let args = if is_durable { format!("disk {port} ./data") } else { format!("memory {port}") };
        Server::start(out, port, program, &args)
    }

    /// The server's process id.
    pub fn pid(&self) -> Result<i32> {
        Ok(fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.guard.id()))?.trim().parse()?)
    }

    /// The CPU time of each thread of the server so far, by the thread's name.
    pub fn thread_times(&self) -> Result<Vec<(String, Duration)>> {
        let mut times = Vec::new();
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid()?))? {
            let thread = thread?.path();
            let stat = fs::read_to_string(thread.join("schedstat"))?;
            let nanoseconds = stat.split(' ').next().unwrap_or_default().parse()?;
            times.push((fs::read_to_string(thread.join("comm"))?, Duration::from_nanos(nanoseconds)));
        }
        Ok(times)
    }

    pub fn wait_until_listening(&self) -> Result<()> {
        self.wait_until(|| Ok(TcpStream::connect(("127.0.0.1", self.port)).map(drop)?))
    }

    /// Repeats a probe until it succeeds.
    pub fn wait_until(&self, probe: impl Fn() -> Result<()>) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = probe() {
            if started.elapsed() > START_TIMEOUT {
                let log = fs::read_to_string(&self.log)?;
                let last = log.lines().next_back().unwrap_or("none");
                bail!("a server is not ready: {error}; its last output: {last}");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting closes standard input first.
        let _ = self.guard.wait();
    }
}

/// Distinct loopback ports that are free at the moment.
pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    let (mut ports, mut held) = ([0; N], Vec::new());
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}
