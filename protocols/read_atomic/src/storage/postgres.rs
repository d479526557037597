//! PostgreSQL: one table of names and values.
//!
//! A table that is there already is used as it is, if it has these columns; its rows are what was there before. Names are
//! compared by bytes, whatever the database's language.

use super::{Answer, Change, Moves, PATIENCE, Storage};
use anabranch::Bytes;
use std::collections::HashMap;
use std::io::{self, Error, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio_postgres::config::Host;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls, Statement};

/// After so long the server gives up a write by itself: it must not come when nobody waits for it any more.
const WRITES_WITHIN: Duration = Duration::from_secs(20);

const COLUMNS: &str = "(name text collate \"C\" primary key, value bytea not null)";
const READ: &str = "select name, value from anabranch where name = any($1)";
/// One statement, so that one sync of the disk is enough.
const CHANGE: &str = "with removed as (delete from anabranch where name = any($3)) \
                      insert into anabranch (name, value) select * from unnest($1::text[], $2::bytea[]) \
                      on conflict (name) do update set value = excluded.value";
const LIST: &str = "select name from anabranch where name collate \"C\" > $1 and starts_with(name, $2) \
                    order by name collate \"C\" limit $3";

/// The columns of a table that is there; and of those the ones that are used, and that a row must fill.
const HAS: &str = "select string_agg(has, ', '), coalesce(string_agg(has, ', ' order by has) filter (where counts), '') from \
                   (select attname || ' ' || atttypid::regtype as has, \
                   attname in ('name', 'value') or attnotnull and not atthasdef and attidentity = '' as counts \
                   from pg_attribute where attrelid = 'anabranch'::regclass and attnum > 0 and not attisdropped) as columns";

/// A PostgreSQL server, over one connection.
pub struct Postgres {
    config: Config,
    /// Made anew when it has broken.
    connection: Mutex<Option<Connection>>,
    writes: bool,
    /// Whether it has found or made the table.
    begun: AtomicBool,
    moves: Moves,
}

/// With what the server has prepared.
struct Connection {
    client: Client,
    read: Statement,
    change: Statement,
    list: Statement,
}

/// What the server says stands behind "db error".
fn why(error: &tokio_postgres::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

fn failed(error: tokio_postgres::Error) -> Error {
    let help = match error.code() {
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            "\n  help: `grant create on schema public to …`, or make the table `anabranch` as the page of `read-atomic` has it, and \
             `grant select, insert, update, delete on anabranch to …`"
        }
        _ => "",
    };
    Error::other(why(&error) + help)
}

/// A connection that was not made.
fn refused(error: tokio_postgres::Error) -> Error {
    let why = why(&error);
    let password = [&SqlState::INVALID_PASSWORD, &SqlState::INVALID_AUTHORIZATION_SPECIFICATION];
    if !(error.code().is_some_and(|code| password.contains(&code)) || why.contains("password")) {
        return Error::other(why);
    }
    Error::new(ErrorKind::InvalidInput, format!("{why}\n  help: postgres://USER:PASSWORD@HOST/DATABASE"))
}

fn wrong(what: &str) -> Error {
    let text = format!("the table `anabranch` has {what}\n  help: it must be {COLUMNS}");
    Error::new(ErrorKind::InvalidInput, text)
}

impl Postgres {
    /// Connects, and makes the table if there is none. What `writes` has a limit of its own at the server.
    pub async fn connect(url: &str, writes: bool) -> io::Result<Postgres> {
        let config = url.parse::<Config>().map_err(|e| {
            Error::new(ErrorKind::InvalidInput, format!("the URL of PostgreSQL: {}", why(&e)))
        })?;
        let postgres = Postgres {
            config,
            connection: Mutex::new(None),
            writes,
            begun: AtomicBool::new(false),
            moves: Moves::default(),
        };
        // Without a key this is refused, though it changes nothing. Whatever else is wrong may pass, and is told when something is written.
        let (names, values) = (Vec::<String>::new(), Vec::<Vec<u8>>::new());
        let nothing =
            async |c: &Connection| Ok(c.client.execute(&c.change, &[&names, &values, &names]).await);
        if let Err(error) = postgres.ask(nothing).await?
            && error.code() == Some(&SqlState::INVALID_COLUMN_REFERENCE)
        {
            return Err(postgres.named(wrong("no key")));
        }
        Ok(postgres)
    }

    fn named(&self, error: Error) -> Error {
        let hosts = self.config.get_hosts().iter().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            #[cfg(unix)]
            Host::Unix(path) => path.display().to_string(),
        });
        let hosts = hosts.collect::<Vec<_>>().join(", ");
        let ports: Vec<String> = self.config.get_ports().iter().map(|port| format!(":{port}")).collect();
        Error::new(error.kind(), format!("PostgreSQL at {hosts}{}: {error}", ports.join("")))
    }

    async fn dial(&self) -> io::Result<Connection> {
        let (client, talk) = self.config.connect(NoTls).await.map_err(refused)?;
        let moves = self.moves.clone();
        tokio::spawn(async move {
            if let Err(error) = moves.noted(talk).await {
                tracing::warn!("the connection to PostgreSQL has ended: {}", failed(error));
            }
        });
        // A statement that waits for a lock stays at the server when its connection is given up, and they would use up its connections.
        let limit = format!("set lock_timeout = {}", (PATIENCE * 4 / 5).as_millis());
        client.batch_execute(&limit).await.map_err(failed)?;
        // Whoever may not create tables may use one that is there.
        let table = format!(
            "do $$ begin if to_regclass('anabranch') is null then \
             create table if not exists anabranch {COLUMNS}; end if; end $$"
        );
        // One that goes away later was renamed or dropped: commits in a new one would be lost when it is put back.
        if !self.begun.load(Ordering::Relaxed) {
            client.batch_execute(&table).await.map_err(failed)?;
            self.begun.store(true, Ordering::Relaxed);
        }
        let has = client.query_one(HAS, &[]).await.map_err(failed)?;
        if !matches!(has.get(1), "name text, value bytea" | "name character varying, value bytea") {
            let all: Option<&str> = has.get(0);
            return Err(wrong(&format!("the columns ({})", all.unwrap_or_default())));
        }
        if self.writes {
            let limit = format!("set statement_timeout = {}", WRITES_WITHIN.as_millis());
            client.batch_execute(&limit).await.map_err(failed)?;
        }
        let prepare = async |statement| client.prepare(statement).await.map_err(failed);
        let (read, change, list) = (prepare(READ).await?, prepare(CHANGE).await?, prepare(LIST).await?);
        Ok(Connection { client, read, change, list })
    }

    /// What a statement gives, if it does so in time.
    async fn ask<T>(
        &self,
        statement: impl AsyncFnOnce(&Connection) -> Result<T, tokio_postgres::Error>,
    ) -> io::Result<T> {
        let mut connection = self.connection.lock().await;
        let kept = connection.take().filter(|connection| !connection.client.is_closed());
        let talk = async {
            let open = match kept {
                Some(open) => open,
                None => self.dial().await?,
            };
            let result = statement(&open).await;
            Ok((open, result))
        };
        let (open, result) = self.moves.wait(talk).await.map_err(|e| self.named(e))?;
        // What is wrong may be this connection's alone: it is read-only, or leads to a standby.
        *connection = result.is_ok().then_some(open);
        result.map_err(|e| self.named(failed(e)))
    }
}

impl Storage for Postgres {
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(async move {
            let rows = self.ask(async |c| c.client.query(&c.read, &[&names]).await).await?;
            let mut found = HashMap::new();
            for row in &rows {
                found.insert(row.get::<_, String>(0), Bytes::from(row.get::<_, Vec<u8>>(1)));
            }
            Ok(names.iter().map(|name| found.get(name).cloned()).collect())
        })
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        Box::pin(async move {
            let (mut names, mut values, mut removed) = (Vec::new(), Vec::new(), Vec::new());
            for (name, value) in &changes {
                match value {
                    Some(value) => {
                        names.push(name);
                        values.push(&value[..]);
                    }
                    None => removed.push(name),
                }
            }
            self.ask(async |c| c.client.execute(&c.change, &[&names, &values, &removed]).await)
                .await
                .map(drop)
        })
    }
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        Box::pin(async move {
            // No name ends with the prefix's last `/`, so nothing is left out when it begins there.
            let from = if after < prefix { &prefix } else { &after };
            let most = i64::try_from(most).unwrap_or(i64::MAX);
            let rows = self.ask(async |c| c.client.query(&c.list, &[from, &prefix, &most]).await).await?;
            Ok(rows.iter().map(|row| row.get(0)).collect())
        })
    }
}
