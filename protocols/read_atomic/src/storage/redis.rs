//! The Redis engine. It sends one pipeline at a time over one connection.
//!
//! The `redis` crate encodes commands and decodes replies. The socket is ours, because the crate's connections limit the
//! total time of a request, which a large transfer would exceed, and cannot use our TLS settings.
//!
//! Redis cannot list keys in order, so the service's own names are also kept in a sorted set. `MULTI` writes a value
//! and its set entry atomically. A deletion removes the value first, and then the set entry.

#[cfg(feature = "tls")]
mod tls;

use super::{Answer, Change, OWN, Progress, Storage, Warning, only_removes};
use crate::error::with_source;
use crate::http::percent_decode;
use anabranch::Bytes;
use redis::{Cmd, FromRedisValue, InfoDict, Pipeline, RedisError, Value, cmd, pipe};
use std::io::{self, Error, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// The key of the sorted set of names.
const NAMES: &str = "anabranch-names";

/// The pause between attempts to connect while Redis loads its data.
const LOADING_PAUSE: Duration = Duration::from_millis(200);

/// A connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
type Connection = Box<dyn Stream>;

/// A Redis server.
pub struct Redis {
    server: Server,
    /// Reopened after a failure.
    connection: Mutex<Option<Connection>>,
    progress: Progress,
}

struct Server {
    address: String,
    /// The commands that every new connection sends first.
    handshake: Pipeline,
    #[cfg(feature = "tls")]
    tls: Option<tls::Tls>,
}

impl Server {
    /// Parses `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]` or `rediss://…[?PARAMETERS]`.
    fn parse(url: &str) -> io::Result<Server> {
        // Errors omit the URL, which may contain a password.
        let wrong = |what: &str| Error::new(ErrorKind::InvalidInput, format!("the URL of Redis {what}"));
        let (encrypted, rest) = match url.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) if cfg!(feature = "tls") => (true, rest),
            Some(("rediss", _)) => return Err(wrong("asks for TLS\n  help: build with `--features tls`")),
            _ => return Err(wrong("does not begin with redis:// or rediss://")),
        };
        let (account, rest) =
            rest.rsplit_once('@').map_or((None, rest), |(account, rest)| (Some(account), rest));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if !encrypted && !query.is_empty() {
            return Err(wrong("has parameters, which only rediss:// takes"));
        }
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        if host.is_empty() {
            return Err(wrong("names no host"));
        }
        let mut handshake = pipe();
        if let Some(account) = account {
            let (user, password) = account.split_once(':').unwrap_or(("", account));
            let plain = |text| {
                percent_decode(text).ok_or_else(|| wrong("holds a name or a password that is no text"))
            };
            let [user, password] =
                [plain(user)?, plain(password)?].map(|word| (!word.is_empty()).then_some(word));
            handshake.cmd("AUTH").arg(user).arg(password);
        }
        if !database.is_empty() {
            database.parse::<u32>().map_err(|_| wrong("names a database that is no number"))?;
            handshake.cmd("SELECT").arg(database);
        }
        // If the server needs a password that the URL lacks, `PING` returns that error.
        handshake.cmd("PING");
        let port = if host.rsplit(']').next().unwrap_or(host).contains(':') { "" } else { ":6379" };
        let address = format!("{host}{port}");
        #[cfg(feature = "tls")]
        let tls = encrypted.then(|| tls::Tls::new(&address, query)).transpose()?;
        Ok(Server {
            address,
            handshake,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    async fn open(&self) -> io::Result<Connection> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return Ok(Box::new(tls.handshake(stream).await?));
        }
        Ok(Box::new(stream))
    }

    async fn dial(&self) -> io::Result<Connection> {
        let mut stream = self.open().await?;
        exchange(&mut stream, &self.handshake, handshake_error).await?;
        Ok(stream)
    }
}

/// Classifies an error reply to the handshake. Only `InvalidInput` is not retried.
fn handshake_error(reply: &RedisError) -> ErrorKind {
    match (reply.code(), reply.detail()) {
        (Some("LOADING"), _) => ErrorKind::ResourceBusy,
        (Some("BUSY" | "MASTERDOWN" | "MISCONF" | "TRYAGAIN"), _) => ErrorKind::Other,
        // Redis has no code for this error.
        (Some("ERR"), Some(detail)) if detail.starts_with("max number of clients") => ErrorKind::Other,
        _ => ErrorKind::InvalidInput,
    }
}

/// Sends commands and reads their replies concurrently, because either side blocks if its output is not read.
///
/// Fails at the first error reply, even one within the reply to `EXEC`, with the kind that `classify` gives it. After a
/// failure, the connection must not be used again.
async fn exchange(
    stream: &mut Connection,
    commands: &Pipeline,
    classify: fn(&RedisError) -> ErrorKind,
) -> io::Result<Vec<Value>> {
    let (mut input, mut output) = tokio::io::split(stream);
    let read = async {
        let mut decoder = Default::default();
        let mut replies = Vec::with_capacity(commands.len());
        for _ in 0..commands.len() {
            let reply = redis::parse_redis_value_async(&mut decoder, &mut input).await.map_err(read_error)?;
            replies.push(reply.extract_error().map_err(|reply| {
                let words = Vec::from_iter(reply.code().into_iter().chain(reply.detail()));
                Error::new(classify(&reply), words.join(" "))
            })?);
        }
        Ok::<_, Error>(replies)
    };
    let write = async {
        output.write_all(&commands.get_packed_pipeline()).await?;
        output.flush().await
    };
    let (replies, ()) = tokio::try_join!(read, write)?;
    Ok(replies)
}

fn read_error(error: RedisError) -> Error {
    if error.is_connection_dropped() {
        Error::new(ErrorKind::UnexpectedEof, "it has closed the connection")
    } else if error.is_io_error() {
        Error::other(error)
    } else {
        malformed(error)
    }
}

fn malformed(error: impl Into<RedisError>) -> Error {
    let error: RedisError = error.into();
    with_source(ErrorKind::InvalidData, format!("this is not Redis' protocol: {error}"), error)
}

impl Redis {
    /// Connects, and reconnects whenever the connection breaks. Waits for a server that is loading its data.
    pub async fn connect(url: &str) -> io::Result<Redis> {
        let redis = Redis {
            server: Server::parse(url)?,
            connection: Mutex::default(),
            progress: Progress::default(),
        };
        let mut logged = false;
        // Other errors, such as a wrong address, are reported at once.
        while let Err(error) = redis.send(&pipe()).await {
            if error.kind() != ErrorKind::ResourceBusy {
                return Err(error);
            }
            if !std::mem::replace(&mut logged, true) {
                tracing::info!("waiting for {error}");
            }
            tokio::time::sleep(LOADING_PAUSE).await;
        }
        // If the settings cannot be read, `warnings` says so.
        if redis.evicts().await.unwrap_or(false) {
            let why = "it evicts keys when its memory is full, which loses acknowledged writes\n  \
                 help: CONFIG SET maxmemory-policy noeviction";
            return Err(redis.with_address(Error::new(ErrorKind::InvalidInput, why)));
        }
        Ok(redis)
    }

    /// The server's settings that can lose acknowledged commits, or cannot be read.
    pub async fn warnings(&self) -> Vec<Warning> {
        let address = &self.server.address;
        let mut warnings = Vec::new();
        if let Err(error) = self.evicts().await {
            warnings.push(Warning::Unreadable(format!(
                "cannot read the eviction policy; check that it is `maxmemory-policy noeviction`: {error}"
            )));
        }
        // Hosted servers often allow INFO but not CONFIG.
        let appendonly = self.info("persistence", "aof_enabled").await;
        let settings = [
            ("appendonly", "yes", appendonly.map(|on| String::from(if on == "1" { "yes" } else { "no" }))),
            ("appendfsync", "always", self.config("appendfsync").await),
            ("no-appendfsync-on-rewrite", "no", self.config("no-appendfsync-on-rewrite").await),
        ];
        for (name, safe, found) in settings {
            match found {
                Ok(value) if value == safe => {}
                Ok(value) => warnings.push(Warning::Lossy(format!(
                    "Redis at {address} has `{name} {value}`, so a crash can lose acknowledged commits: set `{name} {safe}`"
                ))),
                Err(error) => warnings.push(Warning::Unreadable(format!(
                    "cannot read a durability setting; check that it is `{name} {safe}`: {error}"
                ))),
            }
        }
        warnings
    }

    /// Whether the server evicts keys without a TTL, such as ours.
    async fn evicts(&self) -> io::Result<bool> {
        let policy = self.info("memory", "maxmemory_policy").await?;
        Ok(policy.starts_with("allkeys")
            && !self.info("memory", "maxmemory").await.is_ok_and(|limit| limit == "0"))
    }

    /// A field of `INFO`.
    async fn info(&self, section: &str, field: &str) -> io::Result<String> {
        let info: InfoDict = self.query(cmd("INFO").arg(section).take()).await?;
        info.get(field).ok_or_else(|| self.with_address(Error::other(format!("INFO has no {field}"))))
    }

    /// A parameter of `CONFIG GET`.
    async fn config(&self, name: &str) -> io::Result<String> {
        let mut pair: Vec<String> = self.query(cmd("CONFIG").arg("GET").arg(name).take()).await?;
        pair.pop().ok_or_else(|| self.with_address(Error::other(format!("CONFIG GET has no {name}"))))
    }

    fn with_address(&self, error: Error) -> Error {
        with_source(error.kind(), format!("Redis at {}: {error}", self.server.address), error)
    }

    /// Sends one command, and converts its reply.
    async fn query<T: FromRedisValue>(&self, command: Cmd) -> io::Result<T> {
        let mut commands = pipe();
        commands.add_command(command);
        let reply = self.send(&commands).await?.pop().unwrap_or_default();
        redis::from_redis_value(reply).map_err(malformed)
    }

    /// Sends `commands` once, and returns their replies. Fails if any reply is an error.
    async fn send(&self, commands: &Pipeline) -> io::Result<Vec<Value>> {
        let mut connection = self.connection.lock().await;
        // Only success puts the connection back. After a timeout or cancellation, late replies would be matched to the
        // next request. After an error reply, the server may have become a replica, and its host name may now resolve
        // to another.
        let open = connection.take();
        let request = async {
            let mut stream = match open {
                Some(stream) => stream,
                None => self.server.dial().await?,
            };
            let replies = self.progress.track(exchange(&mut stream, commands, |_| ErrorKind::Other)).await?;
            Ok::<_, Error>((stream, replies))
        };
        let (stream, replies) =
            self.progress.wait(request).await.map_err(|error| self.with_address(error))?;
        *connection = Some(stream);
        Ok(replies)
    }
}

impl Storage for Redis {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(async move {
            if names.is_empty() {
                return Ok(Vec::new());
            }
            let values: Vec<Option<Vec<u8>>> = self.query(cmd("MGET").arg(&names).take()).await?;
            // `MGET` returns nil for other types, such as lists. Such a key must not appear absent, or it would be
            // overwritten.
            let absent =
                names.iter().zip(&values).filter(|(name, value)| value.is_none() && !name.starts_with(OWN));
            let absent: Vec<&String> = absent.map(|(name, _)| name).collect();
            let mut types = pipe();
            for name in &absent {
                types.cmd("TYPE").arg(name.as_str());
            }
            for (name, kind) in absent.iter().zip(self.send(&types).await?) {
                if let Value::SimpleString(kind) = kind
                    && !matches!(kind.as_str(), "none" | "string")
                {
                    let why = format!("{name:?} is a {kind}, and only strings can be read");
                    return Err(self.with_address(Error::new(ErrorKind::Unsupported, why)));
                }
            }
            Ok(values.into_iter().map(|value| value.map(Bytes::from)).collect())
        })
    }

    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let [mut set, mut delete, mut list, mut unlist] = <[Vec<&[u8]>; 4]>::default();
        for (name, value) in &changes {
            let own = name.starts_with(OWN);
            let name = name.as_bytes();
            match value {
                Some(value) => {
                    set.extend([name, &value[..]]);
                    list.extend(own.then_some([&b"0"[..], name]).into_iter().flatten());
                }
                None => {
                    delete.push(name);
                    unlist.extend(own.then_some(name));
                }
            }
        }
        let mut commands = pipe();
        // Deletions stay outside `MULTI`: a full server rejects everything inside it, and deleting is what frees
        // memory.
        if !delete.is_empty() {
            commands.cmd("DEL").arg(delete);
        }
        if !unlist.is_empty() {
            commands.cmd("ZREM").arg(NAMES).arg(unlist);
        }
        if !set.is_empty() {
            commands.cmd("MULTI").cmd("MSET").arg(set);
            if !list.is_empty() {
                commands.cmd("ZADD").arg(NAMES).arg(list);
            }
            commands.cmd("EXEC");
        }
        Box::pin(async move {
            // A failed command does not roll back the others, so the caller retries the whole batch.
            match self.send(&commands).await?.pop() {
                Some(Value::Array(_)) => Ok(()),
                _ if only_removes(&changes) => Ok(()),
                other => Err(self.with_address(Error::other(format!("{other:?} for EXEC")))),
            }
        })
    }

    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        let from = if after < prefix { format!("[{prefix}") } else { format!("({after}") };
        // No name contains the byte 255, so this bound is above all names with the prefix.
        let to = [&b"("[..], prefix.as_bytes(), &[255]].concat();
        let mut range = cmd("ZRANGEBYLEX");
        range.arg(NAMES).arg(from).arg(to).arg("LIMIT").arg("0").arg(limit);
        Box::pin(self.query::<Vec<String>>(range))
    }
}
