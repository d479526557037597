//! Runs a deployment on loopback addresses, with a directory and a process for each host.

use anabranch::deploy::Deployment;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::time::ClockId;
use nix::unistd::Pid;
use objects::objects_scaled::objects_scaled::protocol;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

/// The program that is deployed first.
pub const V1: &str = env!("CARGO_BIN_EXE_objects");
/// The program after the upgrade.
pub const V2: &str = env!("CARGO_BIN_EXE_objects_v2");

/// A loopback address. Its third byte separates drills that run at the same time.
pub fn address(host: usize) -> String {
    format!("127.86.{}.{}", std::process::id() % 256, host + 1)
}

/// A child process, which is killed on drop.
pub struct Process(Child);

impl Process {
    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    /// Sends a signal, and waits until the process has exited.
    pub fn stop(&mut self, signal: Signal) -> Result<()> {
        kill(self.pid(), signal)?;
        let status = self.0.wait()?;
        ensure!(status.success() || signal == Signal::SIGKILL, "after {signal}, a host ended with {status}");
        Ok(())
    }

    /// The CPU time of all threads, in user and kernel mode.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(ClockId::pid_cpu_clock_id(self.pid())?.now()?.into())
    }

    /// The resident memory in bytes: `VmRSS` is the current size, and `VmHWM` the peak.
    pub fn memory(&self, field: &str) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find(|line| line.starts_with(field));
        let kib = line.and_then(|line| line.split_whitespace().nth(1)).context("the process has exited")?;
        Ok(kib.parse::<f64>()? * 1024.0)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A deployment. Its directory stands for the operator's machine, and has a subdirectory for each host.
pub struct Cluster {
    directory: PathBuf,
    /// With `workers`, one process runs all nodes of a host.
    pub hosts: Vec<Process>,
    size: usize,
}

impl Cluster {
    /// Writes a deployment file with a replica on each host, and gives it to all hosts.
    pub fn place(directory: PathBuf, size: usize, partitions: u32, port: u16) -> Result<Cluster> {
        let cluster = Cluster { directory, hosts: Vec::new(), size };
        let addresses = Vec::from_iter((0..size).map(address));
        addresses.iter().try_for_each(|host| fs::create_dir_all(cluster.directory.join(host)))?;
        let secret = cluster.directory.join("objects.secret");
        let settings = format!("protocol = 'objects_scaled'\nworkers = 1\nsecret = {secret:?}");
        let role = format!("[roles.store]\ninstances = 1\npartitions = {partitions}\nreplicas = {size}");
        fs::write(cluster.file(), format!("{settings}\n{role}\n"))?;
        cluster.run(V1, &format!("place objects.toml {} --port {port}", addresses.join(" ")))?;
        cluster.prepend("")?;
        Ok(cluster)
    }

    fn file(&self) -> PathBuf {
        self.directory.join("objects.toml")
    }

    /// Adds a top-level setting to every copy of the deployment file.
    pub fn prepend(&self, setting: &str) -> Result<()> {
        let text = format!("{setting}\n{}", fs::read_to_string(self.file())?);
        let copies = (0..self.size).map(|host| self.directory.join(address(host)).join("objects.toml"));
        Ok(copies.chain([self.file()]).try_for_each(|file| fs::write(file, &text))?)
    }

    /// The deployment, for a Rust client.
    pub fn deployment(&self) -> Result<Deployment> {
        Ok(Deployment::load_running(&self.file(), protocol())?)
    }

    /// Runs a subcommand on the operator's machine, and returns its output.
    pub fn run(&self, program: &str, line: &str) -> Result<String> {
        run(&self.directory, program, line)
    }

    /// Runs a subcommand on every host. `HOST` stands for the host's address.
    pub fn run_on_hosts(&self, program: &str, line: &str) -> Result<()> {
        for host in (0..self.size).map(address) {
            run(&self.directory.join(&host), program, &line.replace("HOST", &host))?;
        }
        Ok(())
    }

    /// Starts a host that is stopped, or the next one that has never run.
    pub fn start(&mut self, host: usize, program: &str) -> Result<()> {
        let line = format!("node objects.toml {}", address(host));
        let process = spawn(&self.directory.join(address(host)), program, &line)?;
        match self.hosts.get_mut(host) {
            Some(stopped) => *stopped = process,
            None => self.hosts.push(process),
        }
        Ok(())
    }

    /// Starts a gateway on the operator's machine.
    pub fn gateway(&self, program: &str, listen: &str) -> Result<Process> {
        spawn(&self.directory, program, &format!("gateway objects.toml --http {listen}"))
    }

    /// Waits until all nodes are ready, and returns what `status` says of each.
    pub fn ready(&self) -> Result<Vec<serde_json::Value>> {
        let status = self.run(V1, "status objects.toml --wait 10min --format json")?;
        Ok(status.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    }
}

fn run(directory: &Path, program: &str, line: &str) -> Result<String> {
    let output = Command::new(program).args(line.split(' ')).current_dir(directory).output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "`{line}` failed:\n{stdout}{}", String::from_utf8_lossy(&output.stderr));
    Ok(stdout.into_owned())
}

fn spawn(directory: &Path, program: &str, line: &str) -> Result<Process> {
    let log = File::options().create(true).append(true).open(directory.join("log"))?;
    let mut command = Command::new(program);
    command.args(line.split(' ')).current_dir(directory).stdout(log.try_clone()?).stderr(log);
    Ok(Process(command.spawn()?))
}
