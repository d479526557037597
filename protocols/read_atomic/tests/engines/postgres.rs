//! Tests PostgreSQL in real configurations: unsafe settings, version 14, PgBouncer and TLS.

use super::certificates::Certificates;
use super::servers::{Durable, PgBouncer, Postgres};
use super::{all, assert_connects, assert_warnings, runtime};
use anabranch::Bytes;
use anabranch_read_atomic::service::connect;
use anabranch_read_atomic::storage::{self, Storage};
use std::time::{Duration, Instant};
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// Runs statements in a new session, as soon as the server accepts one. Returns the first column of the last row, if any.
fn sql(url: &str, statements: &str) -> String {
    runtime().block_on(async {
        let began = Instant::now();
        let (client, connection) = loop {
            match tokio_postgres::connect(url, NoTls).await {
                Ok(connected) => break connected,
                Err(error) => assert!(began.elapsed() < Duration::from_secs(30), "{error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        tokio::spawn(connection);
        let mut last = String::new();
        for message in client.simple_query(statements).await.expect(statements) {
            if let SimpleQueryMessage::Row(row) = message {
                last = row.get(0).unwrap_or_default().to_string();
            }
        }
        last
    })
}

#[test]
fn unsafe_settings_are_reported() {
    let Some(mut server) = Postgres::start("postgres-settings") else { return };
    let url = server.url();
    let warnings = || {
        sql(&url, "select 1");
        runtime().block_on(async {
            storage::Postgres::connect(&url, true).await.expect("connected").warnings().await
        })
    };
    assert_warnings(&warnings(), &[]);
    sql(&url, "alter table anabranch set unlogged; alter role postgres set synchronous_commit = off");
    assert_warnings(&warnings(), &["`synchronous_commit` is off", "unlogged"]);
    server.reconfigure(&["fsync=off".into(), "full_page_writes=off".into()]);
    assert_warnings(
        &warnings(),
        &["`fsync` is off", "`synchronous_commit` is off", "`full_page_writes` is off", "unlogged"],
    );
}

#[test]
fn a_listing_reads_only_its_range_on_version_14() {
    let Some(server) = Postgres::start_14("postgres-14") else { return };
    let url = server.url();
    assert!(sql(&url, "show server_version").starts_with("14."));
    sql(
        &url,
        "create table anabranch (name text collate \"C\" primary key, value bytea not null); \
         insert into anabranch select 'anabranch/commit/' || n, '' from generate_series(1, 3) n; \
         insert into anabranch select 'anabranch/data/' || n, '' from generate_series(1, 20000) n; analyze anabranch",
    );
    // The session ends with its runtime, and then reports its statistics.
    let listed = runtime().block_on(async {
        let storage = storage::Postgres::connect(&url, false).await.expect("connected");
        storage.list("anabranch/commit/".into(), String::new(), 1000).await.expect("listed")
    });
    assert_eq!(listed, ["anabranch/commit/1", "anabranch/commit/2", "anabranch/commit/3"]);
    let query =
        "select seq_tup_read + idx_tup_read from pg_stat_user_tables join pg_stat_user_indexes using (relid)";
    let began = Instant::now();
    loop {
        let rows_read: u64 = sql(&url, query).parse().expect("a number");
        if rows_read >= 3 {
            assert!(rows_read < 100, "{rows_read} rows were read");
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "the statistics do not arrive");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn pgbouncer_in_transaction_mode_works() {
    let Some(server) = Postgres::start("postgres-pooled") else { return };
    sql(&server.url(), "select 1");
    let Some(pooler) = PgBouncer::start("pgbouncer", &server) else { return };
    let url = pooler.url();
    all(&url);

    let limits = "current_setting('lock_timeout') || ' ' || current_setting('statement_timeout')";
    sql(&url, &format!("alter table anabranch add column limits text default ({limits})"));
    let storage = connect(&url).expect("connected");
    runtime().block_on(storage.write(vec![("new".into(), Bytes::from("1"))])).expect("written");
    assert_eq!(sql(&url, "select limits from anabranch where name = 'new'"), "4s 20s");
    // The pool has one server connection, which other programs get next.
    assert_eq!(sql(&url, &format!("select {limits}")), "0 0");
    assert_eq!(sql(&url, "select count(*) from pg_prepared_statements"), "0");
}

#[test]
fn tls_checks_what_the_url_asks_for() {
    let files = Certificates::new("postgres-certificates");
    let Some(mut server) = Postgres::start("postgres-tls") else { return };
    let admin = server.url();
    sql(
        &admin,
        "create user encrypted superuser password 'p?w'; create user plain superuser; create user holder superuser",
    );
    assert_connects(&format!("{admin}?sslmode=require"), Some("does not support TLS"));

    let rules = [
        "host all postgres all trust",
        "hostssl all encrypted all scram-sha-256",
        "hostnossl all plain all trust",
        "hostssl all holder all cert",
    ];
    files.write("hba", rules.join("\n") + "\n");
    let [ca, stranger] = ["ca.pem", "stranger.pem"].map(|file| files.path(file));
    server.reconfigure(&[
        "ssl=on".to_string(),
        format!("ssl_ca_file={ca}"),
        format!("ssl_cert_file={}", files.path("server.pem")),
        format!("ssl_key_file={}", files.path("server.key")),
        format!("hba_file={}", files.path("hba")),
    ]);
    sql(&admin, "select 1");
    let url = |account: &str, query: &str| format!("postgres://{account}:{}/postgres?{query}", server.port);
    let (by_address, by_name) = ("encrypted:p?w@127.0.0.1", "encrypted:p?w@localhost");
    let full = format!("sslmode=verify-full&sslrootcert={ca}");
    let storage = connect(&url(by_address, &full)).expect("connected");
    runtime().block_on(super::check_storage_contract(storage.as_ref()));

    let identity = format!("{full}&sslcert={}&sslkey={}", files.path("holder.pem"), files.path("holder.key"));
    for (account, query, refusal) in [
        (by_address, "", None),
        (by_address, "sslmode=allow", None),
        (by_address, "sslmode=disable", Some("pg_hba.conf")),
        (by_address, "application_name=shop&sslmode=require&channel_binding=require", None),
        (by_address, format!("sslmode=require&sslrootcert={stranger}").as_str(), Some("UnknownIssuer")),
        (by_address, "sslmode=verify-full", Some("UnknownIssuer")),
        (by_address, "sslrootcert=system", Some("UnknownIssuer")),
        (by_address, "sslmode=verify-ca", Some("needs sslrootcert")),
        (by_address, "sslmode=always", Some("sslmode must be")),
        (by_name, full.as_str(), Some("not valid for name")),
        (by_name, format!("sslmode=verify-ca&sslrootcert={ca}").as_str(), None),
        ("encrypted:wrong@127.0.0.1", "", Some("password authentication failed")),
        ("plain@127.0.0.1", "", None),
        ("plain@127.0.0.1", "sslmode=require", Some("pg_hba.conf")),
        ("holder@127.0.0.1", full.as_str(), Some("client certificate")),
        ("holder@127.0.0.1", identity.as_str(), None),
    ] {
        assert_connects(&url(account, query), refusal);
    }
}

#[test]
fn a_commit_that_waits_for_a_standby_leaves_no_backend() {
    let Some(mut server) = Postgres::start("postgres-standby") else { return };
    let url = server.url();
    sql(&url, "create table anabranch (name text collate \"C\" primary key, value bytea not null)");
    server.reconfigure(&["synchronous_standby_names=absent".into()]);
    sql(&url, "select 1");
    let runtime = runtime();
    let storage = runtime.block_on(storage::Postgres::connect(&url, true)).expect("connected");
    let error =
        runtime.block_on(storage.write(vec![("k".into(), Bytes::from("1"))])).expect_err("not replicated");
    assert!(error.to_string().contains("no response"), "{error}");
    let began = Instant::now();
    while sql(&url, "select count(*) from pg_stat_activity where wait_event = 'SyncRep'") != "0" {
        assert!(began.elapsed() < Duration::from_secs(30), "the backend still waits");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_certificate_of_version_1_encrypts_if_nothing_is_verified() {
    let files = Certificates::new("postgres-version-1");
    let Some(mut server) = Postgres::start("postgres-tls-version-1") else { return };
    files.write("old.pem", files.version_1("server"));
    for version in ["TLSv1.2", "TLSv1.3"] {
        server.reconfigure(&[
            "ssl=on".to_string(),
            format!("ssl_max_protocol_version={version}"),
            format!("ssl_cert_file={}", files.path("old.pem")),
            format!("ssl_key_file={}", files.path("server.key")),
        ]);
        let url = server.url();
        sql(&url, "select 1");
        assert_connects(&format!("{url}?sslmode=require"), None);
        let verified = format!("{url}?sslmode=verify-ca&sslrootcert={}", files.path("ca.pem"));
        assert_connects(&verified, Some("UnsupportedCertVersion"));
    }
}
