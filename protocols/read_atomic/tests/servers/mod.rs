//! Servers that tests start, and that end with them: Debian's `redis-server`, `postgresql` and `pgbouncer`, and conda-forge's
//! `minio-server` and `postgresql=14` in the environment that `ANABRANCH_CONDA` names.

#![allow(dead_code, reason = "each test program uses some of this")]

use anabranch_test_support::TempDir;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A process that is killed on drop.
pub struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Server {
    /// Starts the server, and waits until it listens on `port`.
    pub fn start(command: &mut Command, port: u16) -> Server {
        let mut spawn = || command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        let mut server = Server(spawn());
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(began.elapsed() < Duration::from_secs(30), "nothing listens at port {port}");
            std::thread::sleep(Duration::from_millis(20));
            // The server exits if remains of its killed predecessor still exist, so start it again.
            if matches!(server.0.try_wait(), Ok(Some(_))) {
                server = Server(spawn());
            }
        }
        server
    }
}

/// The first of these programs that is installed.
pub fn program(places: &[PathBuf]) -> Option<PathBuf> {
    let found = places.iter().find(|place| place.is_file()).cloned();
    if found.is_none() {
        assert!(std::env::var_os("ANABRANCH_SERVERS").is_none(), "none of {places:?} is installed");
        eprintln!("not tested: none of {places:?} is installed");
    }
    found
}

fn in_conda(name: &str) -> PathBuf {
    let environment = std::env::var_os("ANABRANCH_CONDA").unwrap_or_else(|| "$ANABRANCH_CONDA".into());
    Path::new(&environment).join("bin").join(name)
}

pub fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("an address").port()
}

/// A server that can be killed with `kill -9`, and keeps all acknowledged writes.
pub trait Durable {
    fn url(&self) -> String;
    fn kill(&mut self);
    fn restart(&mut self);
}

/// A Redis that fsyncs every write before acknowledging it.
pub struct Redis {
    program: PathBuf,
    pub port: u16,
    options: Vec<String>,
    running: Option<Server>,
    directory: TempDir,
}

impl Redis {
    /// `None` if it is not installed.
    pub fn start(name: &str) -> Option<Redis> {
        Redis::start_with(name, &[])
    }

    /// Like `start`, with further options, which take precedence.
    pub fn start_with(name: &str, options: &[&str]) -> Option<Redis> {
        let options = options.iter().map(ToString::to_string).collect();
        let program = program(&["/usr/bin/redis-server".into(), "/usr/local/bin/redis-server".into()])?;
        let mut redis =
            Redis { program, port: free_port(), options, running: None, directory: TempDir::create(name) };
        redis.restart();
        Some(redis)
    }

    /// What `redis-cli` prints for a command.
    pub fn cli(&self, words: &[&str]) -> String {
        let mut command = Command::new(self.program.with_file_name("redis-cli"));
        let output = command.args(["-p", &self.port.to_string()]).args(words).output().expect("redis-cli");
        String::from_utf8_lossy(&output.stdout).trim().to_string()
    }
}

impl Durable for Redis {
    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    fn kill(&mut self) {
        self.running = None;
    }

    fn restart(&mut self) {
        let mut command = Command::new(&self.program);
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        command.args(["--port", &self.port.to_string(), "--dir"]).arg(self.directory.path());
        command.args(["--bind", "127.0.0.1"]).args(&self.options);
        self.running = Some(Server::start(&mut command, self.port));
    }
}

/// A PostgreSQL server with its own data directory.
pub struct Postgres {
    program: PathBuf,
    pub port: u16,
    settings: Vec<String>,
    running: Option<Server>,
    directory: TempDir,
}

/// A command that runs as an unprivileged user, because the server refuses to run as root.
fn as_other(program: &Path) -> Command {
    if !is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(program);
    command
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|me| std::os::unix::fs::MetadataExt::uid(&me) == 0)
}

/// Gives a file to the user that `as_other` runs programs as.
pub fn chown_for_server(path: &Path) {
    if is_root() {
        std::os::unix::fs::chown(path, Some(65534), Some(65534)).expect("root may");
    }
}

impl Postgres {
    /// `None` if it is not installed.
    pub fn start(name: &str) -> Option<Postgres> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin/initdb")).collect();
        places.push("/usr/local/bin/initdb".into());
        Postgres::start_from(name, &places)
    }

    /// Like `start`, with the oldest supported version.
    pub fn start_14(name: &str) -> Option<Postgres> {
        Postgres::start_from(name, &[in_conda("initdb"), "/usr/lib/postgresql/14/bin/initdb".into()])
    }

    /// Restarts the server with these settings, each as `NAME=VALUE`.
    pub fn reconfigure(&mut self, settings: &[String]) {
        self.kill();
        self.settings = settings.to_vec();
        self.restart();
    }

    fn start_from(name: &str, places: &[PathBuf]) -> Option<Postgres> {
        let initdb = program(places)?;
        let directory = TempDir::create(name);
        chown_for_server(directory.path());
        let mut command = as_other(&initdb);
        command.args(["-A", "trust", "-U", "postgres", "-D"]).arg(directory.path().join("data"));
        assert!(command.stdout(Stdio::null()).status().expect("initdb").success());
        let program = initdb.with_file_name("postgres");
        let mut postgres =
            Postgres { program, port: free_port(), settings: Vec::new(), running: None, directory };
        postgres.restart();
        Some(postgres)
    }
}

impl Durable for Postgres {
    fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Also kills the backend processes, which would otherwise keep running for a moment.
    fn kill(&mut self) {
        let Some(Server(server)) = &self.running else { return };
        let id = server.id();
        let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
        let all = children.split_ascii_whitespace().map(str::to_string).chain([id.to_string()]);
        let _ = Command::new("kill").arg("-9").args(all).stderr(Stdio::null()).status();
        self.running = None;
    }

    fn restart(&mut self) {
        let mut command = as_other(&self.program);
        command.args(["-p", &self.port.to_string(), "-k", "", "-h", "127.0.0.1", "-D"]);
        command.arg(self.directory.path().join("data"));
        command.args(self.settings.iter().map(|setting| format!("--{setting}")));
        self.running = Some(Server::start(&mut command, self.port));
    }
}

/// A PgBouncer in transaction mode, with one server connection.
pub struct PgBouncer {
    port: u16,
    running: Server,
    directory: TempDir,
}

impl PgBouncer {
    /// `None` if it is not installed.
    pub fn start(name: &str, server: &Postgres) -> Option<PgBouncer> {
        let program = program(&["/usr/sbin/pgbouncer".into(), "/usr/local/bin/pgbouncer".into()])?;
        let (directory, port) = (TempDir::create(name), free_port());
        let file = directory.path().join("pgbouncer.ini");
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n",
            server.port
        );
        std::fs::write(&file, settings).expect("written");
        Some(PgBouncer { port, running: Server::start(as_other(&program).arg(file), port), directory })
    }

    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }
}

/// A MinIO with the empty buckets `bucket` and `other`.
pub struct Minio {
    port: u16,
    running: Server,
    directory: TempDir,
}

impl Minio {
    pub const USER: &str = "tester";
    pub const PASSWORD: &str = "password1";

    /// `None` if it or `curl` is not installed.
    pub fn start(name: &str) -> Option<Minio> {
        program(&["/usr/bin/curl".into()])?;
        let mut command = Command::new(program(&[in_conda("minio"), "/usr/local/bin/minio".into()])?);
        let (directory, port) = (TempDir::create(name), free_port());
        let data = directory.path().join("data");
        for bucket in ["bucket", "other"] {
            std::fs::create_dir_all(data.join(bucket)).expect("created");
        }
        command.envs([("MINIO_ROOT_USER", Minio::USER), ("MINIO_ROOT_PASSWORD", Minio::PASSWORD)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}"), "--certs-dir"]);
        command.arg(directory.path().join("certs")).arg(data);
        let minio = Minio { port, running: Server::start(&mut command, port), directory };
        // MinIO listens before it is ready.
        let began = Instant::now();
        while !minio
            .curl("sts", "/", &["-d", "Action=AssumeRole&Version=2011-06-15"])
            .contains("<SessionToken>")
        {
            assert!(began.elapsed() < Duration::from_secs(30), "MinIO does not become ready");
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(minio)
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The body of the response to a signed request.
    pub fn curl(&self, service: &str, path: &str, options: &[&str]) -> String {
        let mut command = Command::new("curl");
        command.args(["-s", "-m", "30", "--aws-sigv4", &format!("aws:amz:us-east-1:{service}")]);
        command
            .args(["-u", &format!("{}:{}", Minio::USER, Minio::PASSWORD)])
            .args(options)
            .arg(self.url() + path);
        String::from_utf8_lossy(&command.output().expect("curl").stdout).into_owned()
    }
}
