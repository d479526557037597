//! The PostgreSQL engine: one table of names and values.
//!
//! An existing table is used if it has the right columns, and its rows are the keys' initial values. Names are compared
//! bytewise, whatever the database's collation.
//!
//! The session holds no settings or prepared statements, so a pooler may run each transaction on a different server
//! connection.

mod url;

use super::{Answer, Change, IDLE_TIMEOUT, Progress, Storage, Warning};
use crate::error::with_source;
use anabranch::Bytes;
use std::collections::HashMap;
use std::io::{self, Error, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{CancelToken, Client, Row};

/// The server's timeout for a write, so that a write cannot take effect long after its caller has stopped waiting.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

const COLUMNS: &str = "(name text collate \"C\" primary key, value bytea not null)";
const READ: &str = "select name, value from anabranch where name = any($1)";
/// A single statement, so that it needs only one fsync.
const CHANGE: &str = "with removed as (delete from anabranch where name = any($3)) \
                      insert into anabranch (name, value) select * from unnest($1::text[], $2::bytea[]) \
                      on conflict (name) do update set value = excluded.value";
/// With an explicit upper bound: PostgreSQL 14 derives none from `starts_with`, and reads to the end of the index.
const LIST: &str = "select name from anabranch where name collate \"C\" > $1 and name collate \"C\" < $2 \
                    order by name collate \"C\" limit $3";

/// Returns all columns of the existing table, and then those that matter: `name`, `value`, and any that an insert must
/// fill.
const TABLE_COLUMNS: &str = "select string_agg(has, ', '), coalesce(string_agg(has, ', ' order by has) filter (where counts), '') from \
                   (select attname || ' ' || atttypid::regtype as has, \
                   attname in ('name', 'value') or attnotnull and not atthasdef and attidentity = '' as counts \
                   from pg_attribute where attrelid = 'anabranch'::regclass and attnum > 0 and not attisdropped) as columns";

/// The settings that must not be `off`, and then whether the table is unlogged.
const DURABILITY: &str = "select current_setting('fsync'), current_setting('synchronous_commit'), \
                          current_setting('full_page_writes'), relpersistence = 'u' from pg_class where oid = 'anabranch'::regclass";

/// A PostgreSQL server, over one connection.
pub struct Postgres {
    target: url::Target,
    /// Reopened after a failure.
    connection: Mutex<Option<Client>>,
    /// The backend of the last connection, and the task that talks to it.
    backend: Mutex<Option<(CancelToken, AbortHandle)>>,
    /// The SQL that begins a transaction and sets its timeouts.
    begin: String,
    /// Whether the table has been found or created.
    has_table: AtomicBool,
    progress: Progress,
}

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);
type Rows = Result<Vec<Row>, tokio_postgres::Error>;

/// Extracts the server's message, because the error itself displays only "db error".
fn why(error: &tokio_postgres::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

fn with_help(kind: ErrorKind, error: tokio_postgres::Error, help: &str) -> Error {
    let message = why(&error) + help;
    match error.into_source() {
        Some(source) => with_source(kind, message, source),
        None => Error::new(kind, message),
    }
}

fn query_error(error: tokio_postgres::Error) -> Error {
    let help = match error.code() {
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            "\n  help: `grant create on schema public to …`, or make the table `anabranch` as the page of `read-atomic` has it, and \
             `grant select, insert, update, delete on anabranch to …`"
        }
        _ => "",
    };
    with_help(ErrorKind::Other, error, help)
}

/// Whether the handshake failed, or `pg_hba.conf` has no entry for the connection. Another TLS mode may then succeed.
fn depends_on_tls(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) || error.to_string().contains("TLS")
}

/// Converts a failure to connect into an error with help.
fn connect_error(error: tokio_postgres::Error) -> Error {
    let password = [&SqlState::INVALID_PASSWORD, &SqlState::INVALID_AUTHORIZATION_SPECIFICATION];
    let denied =
        error.code().is_some_and(|code| password.contains(&code)) || why(&error).contains("password");
    let help = if depends_on_tls(&error) {
        "\n  help: check the user and the TLS parameters: postgres://USER:PASSWORD@HOST/DATABASE?sslmode=verify-full&sslrootcert=FILE"
    } else if denied {
        "\n  help: postgres://USER:PASSWORD@HOST/DATABASE"
    } else {
        ""
    };
    with_help(if denied { ErrorKind::InvalidInput } else { ErrorKind::Other }, error, help)
}

/// The smallest string that is greater than all strings that begin with `prefix`.
fn upper_bound(prefix: &str) -> String {
    let mut bound = prefix.to_string();
    while let Some(last) = bound.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            bound.push(next);
            return bound;
        }
    }
    char::MAX.to_string()
}

fn table_error(what: &str) -> Error {
    let text = format!("the table `anabranch` has {what}\n  help: it must be {COLUMNS}");
    Error::new(ErrorKind::InvalidInput, text)
}

impl Postgres {
    /// Connects, and creates the table if needed. If `writes` is set, statements also get a server-side timeout.
    pub async fn connect(url: &str, writes: bool) -> io::Result<Postgres> {
        // Without these timeouts, a statement that waits for a lock outlives its dropped connection, as does a
        // transaction whose `commit` never arrives. They would exhaust the server's connections.
        let wait = (IDLE_TIMEOUT * 4 / 5).as_millis();
        let mut begin = format!(
            "begin; set local lock_timeout = {wait}; set local idle_in_transaction_session_timeout = {wait}"
        );
        if writes {
            begin += &format!("; set local statement_timeout = {}", WRITE_TIMEOUT.as_millis());
        }
        let postgres = Postgres {
            target: url::parse(url)?,
            connection: Mutex::new(None),
            backend: Mutex::new(None),
            begin,
            has_table: AtomicBool::new(false),
            progress: Progress::default(),
        };
        // Even an empty change fails if the table has no unique key on `name`. Other errors may be transient, and are
        // reported at the next write.
        if let Err(error) = postgres.try_change(&[]).await?
            && error.code() == Some(&SqlState::INVALID_COLUMN_REFERENCE)
        {
            return Err(postgres.with_address(table_error("no key")));
        }
        Ok(postgres)
    }

    /// The settings of the server and the table that can lose acknowledged commits, or why they cannot be read.
    pub async fn warnings(&self) -> Vec<Warning> {
        let rows = match self.query(DURABILITY, &[]).await {
            Ok(rows) => rows,
            Err(error) => {
                return vec![Warning::Unreadable(format!(
                    "cannot read the durability settings; check that `fsync` and `synchronous_commit` are on: {error}"
                ))];
            }
        };
        let mut warnings = Vec::new();
        for row in rows {
            for (column, name) in ["fsync", "synchronous_commit", "full_page_writes"].into_iter().enumerate()
            {
                if row.get::<_, &str>(column) == "off" {
                    warnings.push(format!(
                        "`{name}` is off, so a crash can lose acknowledged commits: turn it on"
                    ));
                }
            }
            if row.get::<_, bool>(3) {
                warnings.push(
                    "the table is unlogged, so a crash empties it: run `alter table anabranch set logged`"
                        .to_string(),
                );
            }
        }
        warnings
            .into_iter()
            .map(|warning| Warning::Lossy(self.with_address(Error::other(warning)).to_string()))
            .collect()
    }

    fn with_address(&self, error: Error) -> Error {
        let hosts = self.target.config.get_hosts().iter().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            #[cfg(unix)]
            Host::Unix(path) => path.display().to_string(),
        });
        let hosts = hosts.collect::<Vec<_>>().join(", ");
        let ports: Vec<String> =
            self.target.config.get_ports().iter().map(|port| format!(":{port}")).collect();
        with_source(error.kind(), format!("PostgreSQL at {hosts}{}: {error}", ports.join("")), error)
    }

    /// Ends the last connection, and cancels what its backend is doing. No timeout covers a `commit` that waits for a
    /// synchronous standby, and such a backend does not notice that its client has gone. A pooler passes the cancellation on.
    async fn abandon(&self) {
        let Some((token, task)) = self.backend.lock().await.take() else { return };
        if !task.is_finished() {
            let _ = tokio::time::timeout(IDLE_TIMEOUT / 5, token.cancel_query(self.target.tls.clone())).await;
            task.abort();
        }
    }

    async fn dial(&self) -> io::Result<Client> {
        self.abandon().await;
        let url::Target { config, fallback, tls } = &self.target;
        let mut connected = config.connect(tls.clone()).await;
        if let Some(mode) = *fallback
            && connected.as_ref().is_err_and(depends_on_tls)
        {
            let mut other = config.clone();
            other.ssl_mode(mode);
            let second = other.connect(tls.clone()).await;
            if let (Err(error), Ok(_), SslMode::Disable) = (&connected, &second, mode) {
                let why = format!(
                    "TLS failed, so the connection is not encrypted; `sslmode=require` forbids that: {}",
                    why(error)
                );
                tracing::warn!("{}", self.with_address(Error::other(why)));
            }
            // Keeps the first error, unless the second attempt got further.
            if !second.as_ref().is_err_and(depends_on_tls) {
                connected = second;
            }
        }
        let (client, work) = connected.map_err(connect_error)?;
        let progress = self.progress.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = progress.track(work).await {
                tracing::warn!("the connection to PostgreSQL has ended: {}", query_error(error));
            }
        });
        *self.backend.lock().await = Some((client.cancel_token(), task.abort_handle()));
        // Checks first, so that a user who may not create tables can use an existing one.
        let table = format!(
            "do $$ begin if to_regclass('anabranch') is null then \
             create table if not exists anabranch {COLUMNS}; end if; end $$"
        );
        // Only the first connection creates the table. If it disappears later, it was renamed or dropped, and commits
        // in a new table would be lost when the old one is restored.
        if !self.has_table.load(Ordering::Relaxed) {
            self.transact(&client, &table, &[]).await.map_err(query_error)?;
            self.has_table.store(true, Ordering::Relaxed);
        }
        for columns in self.transact(&client, TABLE_COLUMNS, &[]).await.map_err(query_error)? {
            if !matches!(
                columns.get::<_, &str>(1),
                "name text, value bytea" | "name character varying, value bytea"
            ) {
                let all: Option<&str> = columns.get(0);
                return Err(table_error(&format!("the columns ({})", all.unwrap_or_default())));
            }
        }
        Ok(client)
    }

    /// Runs a statement in a transaction of its own, in one round trip.
    async fn transact(&self, client: &Client, statement: &str, parameters: &[Parameter<'_>]) -> Rows {
        // Each request is queued when it is first polled. After an error, `commit` rolls back.
        let (begun, rows, committed) = tokio::join!(
            biased;
            client.batch_execute(&self.begin),
            client.query_typed(statement, parameters),
            client.batch_execute("commit")
        );
        begun?;
        let rows = rows?;
        committed.map(|()| rows)
    }

    /// The server's response to a statement. The outer error is a failure to connect, or a timeout.
    async fn try_query(&self, statement: &str, parameters: &[Parameter<'_>]) -> io::Result<Rows> {
        let mut connection = self.connection.lock().await;
        let kept = connection.take().filter(|client| !client.is_closed());
        let work = async {
            let open = match kept {
                Some(open) => open,
                None => self.dial().await?,
            };
            let result = self.transact(&open, statement, parameters).await;
            Ok::<_, Error>((open, result))
        };
        let finished = self.progress.wait(work).await;
        if finished.is_err() {
            self.abandon().await;
        }
        let (open, result) = finished.map_err(|e| self.with_address(e))?;
        // Drops the connection after an error, which may be specific to it: it may be read-only, or lead to a standby.
        *connection = result.is_ok().then_some(open);
        Ok(result)
    }

    async fn query(&self, statement: &str, parameters: &[Parameter<'_>]) -> io::Result<Vec<Row>> {
        self.try_query(statement, parameters).await?.map_err(|e| self.with_address(query_error(e)))
    }

    async fn try_change(&self, changes: &[Change]) -> io::Result<Rows> {
        let (mut names, mut values, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for (name, value) in changes {
            match value {
                Some(value) => {
                    names.push(name);
                    values.push(&value[..]);
                }
                None => removed.push(name),
            }
        }
        let parameters = [
            typed(&names, Type::TEXT_ARRAY),
            typed(&values, Type::BYTEA_ARRAY),
            typed(&removed, Type::TEXT_ARRAY),
        ];
        self.try_query(CHANGE, &parameters).await
    }
}

fn typed(value: &(dyn ToSql + Sync), kind: Type) -> Parameter<'_> {
    (value, kind)
}

impl Storage for Postgres {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(async move {
            let rows = self.query(READ, &[typed(&names, Type::TEXT_ARRAY)]).await?;
            let mut found = HashMap::new();
            for row in &rows {
                found.insert(row.get::<_, String>(0), Bytes::from(row.get::<_, Vec<u8>>(1)));
            }
            Ok(names.iter().map(|name| found.get(name).cloned()).collect())
        })
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        Box::pin(async move {
            self.try_change(&changes).await?.map(drop).map_err(|e| self.with_address(query_error(e)))
        })
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        Box::pin(async move {
            // No name equals the prefix, which ends in `/`, so an exclusive lower bound skips nothing.
            let from = if after < prefix { &prefix } else { &after };
            let limit = i64::try_from(limit).unwrap_or(i64::MAX);
            let to = upper_bound(&prefix);
            let parameters = [typed(from, Type::TEXT), typed(&to, Type::TEXT), typed(&limit, Type::INT8)];
            let rows = self.query(LIST, &parameters).await?;
            Ok(rows.iter().map(|row| row.get(0)).collect())
        })
    }
}
