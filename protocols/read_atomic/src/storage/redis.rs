//! The Redis engine, with a minimal RESP client that sends one request at a time over one connection.
//!
//! Redis cannot list keys in order, so the service's own names are also kept in a sorted set. `MULTI` writes a value
//! and its set entry atomically. A deletion removes the value first, and then the set entry.

#[cfg(feature = "tls")]
mod tls;

use super::{Answer, Change, OWN, Progress, Storage, only_removes};
use crate::http::decoded;
use anabranch::Bytes;
use std::fmt::Display;
use std::io::{self, Error, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// The key of the sorted set of names.
const NAMES: &str = "anabranch-names";

const CLOSED: &str = "it has closed the connection";

/// The pause between attempts to connect while Redis loads its data.
const LOADING_PAUSE: Duration = Duration::from_millis(200);

/// A connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
type Connection = BufReader<Box<dyn Stream>>;

/// A RESP reply.
#[derive(Debug, PartialEq)]
enum Reply {
    Text(String),
    Failed(String),
    Int(i64),
    Bytes(Option<Vec<u8>>),
    List(Vec<Reply>),
}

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
    handshake: Vec<Vec<u8>>,
    #[cfg(feature = "tls")]
    tls: Option<tls::Tls>,
}

/// Encodes a command as a RESP array of bulk strings.
fn command<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let words: Vec<&[u8]> = words.into_iter().collect();
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

impl Server {
    /// Parses `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]` or `rediss://…[?PARAMETERS]`.
    fn of(url: &str) -> io::Result<Server> {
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
        let mut handshake = Vec::new();
        if let Some(account) = account {
            let (user, password) = account.split_once(':').unwrap_or(("", account));
            let plain =
                |text| decoded(text).ok_or_else(|| wrong("holds a name or a password that is no text"));
            let words = ["AUTH".into(), plain(user)?, plain(password)?];
            handshake.push(command(words.iter().filter(|word| !word.is_empty()).map(|word| word.as_bytes())));
        }
        if !database.is_empty() {
            database.parse::<u32>().map_err(|_| wrong("names a database that is no number"))?;
            handshake.push(command(["SELECT".as_bytes(), database.as_bytes()]));
        }
        // If the server needs a password that the URL lacks, `PING` returns that error.
        handshake.push(command(["PING".as_bytes()]));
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

    async fn open(&self) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return Ok(Box::new(tls.handshake(stream).await?));
        }
        Ok(Box::new(stream))
    }

    async fn dial(&self) -> io::Result<Connection> {
        let mut stream = BufReader::new(self.open().await?);
        stream.write_all(&self.handshake.concat()).await?;
        stream.flush().await?;
        for _ in &self.handshake {
            if let Reply::Failed(why) = reply(&mut stream).await? {
                return Err(Error::new(handshake_error(&why), why));
            }
        }
        Ok(stream)
    }
}

/// Classifies an error reply to the handshake. Only `InvalidInput` is not retried.
fn handshake_error(why: &str) -> ErrorKind {
    let transient = ["BUSY", "MASTERDOWN", "MISCONF", "TRYAGAIN", "ERR max number of clients"];
    if why.starts_with("LOADING") {
        ErrorKind::ResourceBusy
    } else if transient.iter().any(|code| why.starts_with(code)) {
        ErrorKind::Other
    } else {
        ErrorKind::InvalidInput
    }
}

/// Sends commands and reads their replies concurrently, because either side blocks if its output is not read.
async fn converse(stream: &mut Connection, commands: &[Vec<u8>]) -> io::Result<Vec<Reply>> {
    let (input, mut output) = tokio::io::split(stream);
    let mut input = BufReader::new(input);
    let read = async {
        let mut answers = Vec::with_capacity(commands.len());
        for _ in commands {
            answers.push(reply(&mut input).await?);
        }
        Ok::<_, Error>(answers)
    };
    let write = async {
        output.write_all(&commands.concat()).await?;
        output.flush().await
    };
    let (answers, ()) = tokio::try_join!(read, write)?;
    Ok(answers)
}

fn malformed(line: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("this is not Redis' protocol: {line:?}"))
}

/// Reads one reply. Nested arrays are rejected, because no command used here returns them.
async fn reply(stream: &mut (impl AsyncBufReadExt + Unpin)) -> io::Result<Reply> {
    let length = match item(stream).await? {
        Item::Whole(reply) => return Ok(reply),
        Item::List(length) => length,
    };
    let mut items = Vec::new();
    for _ in 0..length {
        match item(stream).await? {
            Item::Whole(reply) => items.push(reply),
            Item::List(_) => return Err(malformed("a list within a list")),
        }
    }
    Ok(Reply::List(items))
}

enum Item {
    Whole(Reply),
    List(usize),
}

async fn item(stream: &mut (impl AsyncBufReadExt + Unpin)) -> io::Result<Item> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let Some(text) = line.strip_suffix("\r\n").filter(|text| !text.is_empty()) else {
        return Err(Error::new(ErrorKind::UnexpectedEof, CLOSED));
    };
    let rest = text.get(1..).ok_or_else(|| malformed(text))?;
    let number = || rest.parse::<i64>().map_err(|_| malformed(text));
    Ok(Item::Whole(match text.as_bytes()[0] {
        b'+' => Reply::Text(rest.to_string()),
        b'-' => Reply::Failed(rest.to_string()),
        b':' => Reply::Int(number()?),
        b'$' => match usize::try_from(number()?) {
            Err(_) => Reply::Bytes(None),
            Ok(length) => {
                // Allocates as data arrives, and does not trust the announced length.
                let mut bytes = Vec::new();
                stream.take(length as u64 + 2).read_to_end(&mut bytes).await?;
                if bytes.len() != length + 2 {
                    return Err(Error::new(ErrorKind::UnexpectedEof, CLOSED));
                }
                bytes.truncate(length);
                Reply::Bytes(Some(bytes))
            }
        },
        b'*' => return Ok(Item::List(usize::try_from(number()?).unwrap_or(0))),
        _ => return Err(malformed(text)),
    }))
}

impl Redis {
    /// Connects, and reconnects whenever the connection breaks. Waits for a server that is loading its data.
    pub async fn connect(url: &str) -> io::Result<Redis> {
        let redis =
            Redis { server: Server::of(url)?, connection: Mutex::default(), progress: Progress::default() };
        let mut logged = false;
        // Other errors, such as a wrong address, are reported at once.
        while let Err(error) = redis.ask(Vec::new()).await {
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
            return Err(redis.failed(ErrorKind::InvalidInput, why));
        }
        Ok(redis)
    }

    /// The server's settings that can lose acknowledged commits, or cannot be read.
    pub async fn warnings(&self) -> Vec<String> {
        let address = &self.server.address;
        let mut warnings = Vec::new();
        if let Err(error) = self.evicts().await {
            warnings.push(format!(
                "cannot read the eviction policy; check that it is `maxmemory-policy noeviction`: {error}"
            ));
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
                Ok(value) => warnings.push(format!(
                    "Redis at {address} has `{name} {value}`, so a crash can lose acknowledged commits: set `{name} {safe}`"
                )),
                Err(error) => warnings.push(format!("cannot read a durability setting; check that it is `{name} {safe}`: {error}")),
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
        let replies = self.ask(vec![command([&b"INFO"[..], section.as_bytes()])]).await?;
        let text = match replies.first() {
            Some(Reply::Bytes(Some(text))) => String::from_utf8_lossy(text).into_owned(),
            _ => String::new(),
        };
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.map(String::from).ok_or_else(|| self.failed(ErrorKind::Other, format!("INFO has no {field}")))
    }

    /// A parameter of `CONFIG GET`.
    async fn config(&self, name: &str) -> io::Result<String> {
        let replies = self.ask(vec![command([&b"CONFIG"[..], b"GET", name.as_bytes()])]).await?;
        if let Some(Reply::List(pair)) = replies.first()
            && let [_, Reply::Bytes(Some(value))] = pair.as_slice()
        {
            return Ok(String::from_utf8_lossy(value).into_owned());
        }
        Err(self.failed(ErrorKind::Other, format!("CONFIG GET has no {name}")))
    }

    fn failed(&self, kind: ErrorKind, why: impl Display) -> Error {
        Error::new(kind, format!("Redis at {}: {why}", self.server.address))
    }

    /// Sends `commands`, and returns their replies. Fails if any reply is an error.
    async fn ask(&self, commands: Vec<Vec<u8>>) -> io::Result<Vec<Reply>> {
        let mut connection = self.connection.lock().await;
        // A timeout or cancellation drops the connection. Otherwise late replies would be matched to the next request.
        let kept = connection.take();
        let talk = async {
            let mut stream = match kept {
                Some(stream) => stream,
                None => self.server.dial().await?,
            };
            let answers = self.progress.noted(converse(&mut stream, &commands)).await?;
            Ok::<_, Error>((stream, answers))
        };
        let (stream, answers) = self.progress.wait(talk).await.map_err(|e| self.failed(e.kind(), e))?;
        match answers.iter().find_map(|answer| if let Reply::Failed(why) = answer { Some(why) } else { None })
        {
            // The next request reconnects: this server may have become a replica, and its host name may now resolve to
            // another.
            Some(why) => Err(self.failed(ErrorKind::Other, why)),
            None => {
                *connection = Some(stream);
                Ok(answers)
            }
        }
    }
}

impl Storage for Redis {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(async move {
            if names.is_empty() {
                return Ok(Vec::new());
            }
            let words = [&b"MGET"[..]].into_iter().chain(names.iter().map(|name| name.as_bytes()));
            let Some(Reply::List(values)) = self.ask(vec![command(words)]).await?.pop() else {
                return Err(malformed("no list for MGET"));
            };
            let value = |reply| if let Reply::Bytes(value) = reply { value.map(Bytes::from) } else { None };
            let values: Vec<_> = values.into_iter().map(value).collect();
            // `MGET` returns nil for other types, such as lists. Such a key must not appear absent, or it would be
            // overwritten.
            let nothing =
                names.iter().zip(&values).filter(|(name, value)| value.is_none() && !name.starts_with(OWN));
            let asked: Vec<&String> = nothing.map(|(name, _)| name).collect();
            let types = asked.iter().map(|name| command([&b"TYPE"[..], name.as_bytes()])).collect();
            for (name, kind) in asked.iter().zip(self.ask(types).await?) {
                if let Reply::Text(kind) = kind
                    && !matches!(kind.as_str(), "none" | "string")
                {
                    let why = format!("{name:?} is a {kind}, and only strings can be read");
                    return Err(self.failed(ErrorKind::Unsupported, why));
                }
            }
            Ok(values)
        })
    }

    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        let [mut set, mut delete, mut add, mut forget] = <[Vec<&[u8]>; 4]>::default();
        for (name, value) in &changes {
            let own = name.starts_with(OWN);
            let name = name.as_bytes();
            match value {
                Some(value) => {
                    set.extend([name, &value[..]]);
                    add.extend(own.then_some([&b"0"[..], name]).into_iter().flatten());
                }
                None => {
                    delete.push(name);
                    forget.extend(own.then_some(name));
                }
            }
        }
        let names = NAMES.as_bytes();
        let some = |verb: &[&[u8]], words: Vec<&[u8]>| {
            (!words.is_empty()).then(|| command(verb.iter().copied().chain(words)))
        };
        // Deletions stay outside `MULTI`: a full server rejects everything inside it, and deleting is what frees
        // memory.
        let mut commands: Vec<_> =
            [some(&[b"DEL"], delete), some(&[b"ZREM", names], forget)].into_iter().flatten().collect();
        if let Some(set) = some(&[b"MSET"], set) {
            let all = [
                Some(command([&b"MULTI"[..]])),
                Some(set),
                some(&[b"ZADD", names], add),
                Some(command([&b"EXEC"[..]])),
            ];
            commands.extend(all.into_iter().flatten());
        }
        Box::pin(async move {
            let results = match self.ask(commands).await?.pop() {
                Some(Reply::List(results)) => results,
                _ if only_removes(&changes) => return Ok(()),
                other => return Err(malformed(&format!("{other:?} for EXEC"))),
            };
            // A failed command does not roll back the others, so the whole batch is retried.
            match results.into_iter().find(|r| matches!(r, Reply::Failed(_))) {
                Some(failed) => Err(self.failed(ErrorKind::Other, format!("{failed:?}"))),
                None => Ok(()),
            }
        })
    }

    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        Box::pin(async move {
            let from = if after < prefix { format!("[{prefix}") } else { format!("({after}") };
            let most = most.to_string();
            // No name contains the byte 255, so this bound is above all names with the prefix.
            let to = [&b"("[..], prefix.as_bytes(), &[255]].concat();
            let words = [
                &b"ZRANGEBYLEX"[..],
                NAMES.as_bytes(),
                from.as_bytes(),
                &to,
                b"LIMIT",
                b"0",
                most.as_bytes(),
            ];
            let Some(Reply::List(names)) = self.ask(vec![command(words)]).await?.pop() else {
                return Err(malformed("no list for ZRANGEBYLEX"));
            };
            let name = |reply| match reply {
                Reply::Bytes(Some(name)) => {
                    String::from_utf8(name).map_err(|_| malformed("a name that is no text"))
                }
                _ => Err(malformed("a name that is none")),
            };
            names.into_iter().map(name).collect()
        })
    }
}
