//! PostgreSQL as it is really run: with TLS, poolers, standbys and switchovers.

use std::process::Stdio;

use mobula_durable::{Durable, Journal};
use test_support::{ChildGuard, Postgres, needs, skip};
use tokio::net::TcpListener;

use crate::bank::{balance, bank, deposit, pay};
use crate::support::{eventually, server, start, status};

async fn refusal(location: &str) -> String {
    Journal::open(location).await.err().map_or_default(|error| error.to_string())
}

fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

fn sql(server: &Postgres, statement: &str) -> String {
    server.run(r#"psql -qtA -U test -d postgres -c "$1""#, &[statement]).trim().into()
}

#[tokio::test]
async fn a_database_that_cannot_store_every_key_is_refused() {
    let Some(server) = server() else { return };
    sql(&server, "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0");
    let error = refusal(&format!("host={} user=test dbname=latin", server.folder())).await;
    assert!(error.contains("LATIN1") && error.contains("UTF8"), "{error}");
}

#[tokio::test]
async fn a_host_that_stays_silent_does_not_keep_the_next_from_being_tried() {
    let Some(server) = server() else { return };
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, folder) = (silent.local_addr().unwrap().port(), server.folder());
    let location = format!(
        "host=127.0.0.1,{folder} port={port},5432 user=test dbname=postgres connect_timeout=1"
    );
    eventually(async || Journal::open(&location).await).await;
}

#[tokio::test]
async fn the_tls_options_of_libpq_are_understood() {
    let Some(server) = server() else { return };
    let new = "openssl req -new -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";
    let leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
    server.run(
        &format!(
            "{new} -subj /CN=ca -keyout ca.key -out ca.pem && {new} -subj /CN=own -keyout own.key -out own.pem &&
             {new} {leaf} -subj /CN=db -addext subjectAltName=DNS:localhost -keyout db.key -out db.pem &&
             {new} {leaf} -subj /CN=shop -keyout shop.key -out shop.pem &&
             createuser -U test --superuser shop &&
             printf 'hostssl all shop all cert\\nhostssl all test all trust\\n' > data/pg_hba.conf"
        ),
        &[],
    );
    let (port, folder) = (free_port(), server.folder());
    let present = |name: &str| {
        let files = format!(
            "-c ssl_cert_file=../{name}.pem -c ssl_key_file=../{name}.key -c ssl_ca_file=../ca.pem"
        );
        server.restart(&format!("-c listen_addresses=127.0.0.1 -p {port} -c ssl=on {files}"));
    };
    let open = async |place: &str, options: &str| {
        refusal(&format!(
            "postgres://{place}:{port}/postgres?{}",
            options.replace("./", &format!("{folder}/"))
        ))
        .await
    };
    present("db");
    for (place, options, error) in [
        ("test@localhost", "sslmode=verify-full&sslrootcert=./ca.pem", ""),
        ("test@127.0.0.1", "sslmode=verify-ca&sslrootcert=./ca.pem", ""),
        ("test@127.0.0.1", "sslmode=verify-full&sslrootcert=./ca.pem", "not valid for name"),
        ("test@localhost", "sslmode=verify-ca&sslrootcert=./own.pem", "UnknownIssuer"),
        ("test@localhost", "sslmode=require&sslrootcert=system", "sslrootcert=FILE"),
        ("test@localhost", "sslmode=no-verify", ""),
        ("shop@localhost", "sslrootcert=./ca.pem", "client certificate"),
        ("shop@localhost", "sslrootcert=./ca.pem&sslcert=./shop.pem&sslkey=./shop.key", ""),
    ] {
        let refusal = open(place, options).await;
        assert!(
            refusal.contains(error) && refusal.is_empty() == error.is_empty(),
            "{options}: {refusal}"
        );
    }
    present("own");
    assert_eq!(open("test@localhost", "sslmode=verify-full&sslrootcert=./own.pem").await, "");
    assert_ne!(open("test@localhost", "sslmode=verify-full&sslrootcert=./ca.pem").await, "");
}

#[tokio::test]
async fn a_pooler_works_in_session_mode_and_is_refused_in_transaction_mode() {
    const PGBOUNCER: &str = "/usr/sbin/pgbouncer";
    if !std::path::Path::new(PGBOUNCER).exists() {
        return skip(needs::PGBOUNCER);
    }
    let Some(server) = server() else { return };
    let folder = server.folder();
    let pool = |mode| format!("{mode} = host={folder} dbname=postgres user=test pool_mode={mode}");
    let settings =
        format!("[pgbouncer]\nunix_socket_dir = {folder}\nlisten_port = 6432\nauth_type = any");
    let ini = format!("[databases]\n{}\n{}\n{settings}\n", pool("session"), pool("transaction"));
    server.run(r#"printf %s "$1" > pool.ini"#, &[&ini]);
    let mut pooler = server.command(&format!("exec {PGBOUNCER} pool.ini"));
    let _pooler = ChildGuard::spawn(pooler.stderr(Stdio::null()));
    let location = |mode| format!("host={folder} port=6432 user=test dbname={mode}");
    let journal = eventually(async || Journal::open(location("session")).await).await;
    assert_eq!(deposit(&start(bank(Durable::new(journal))).await, "anna", 1).await, Ok(1));
    let error = refusal(&location("transaction")).await;
    assert!(error.contains("pool_mode = session"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_for_a_missing_standby_without_using_up_connections() {
    let Some(server) = server() else { return };
    server.restart("-c synchronous_commit=local");
    let node = start(bank(Durable::new(Journal::open(server.database()).await.unwrap()))).await;
    let set_standby = |name| {
        sql(&server, &format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
        sql(&server, "SELECT pg_reload_conf()");
    };
    let waiting = || sql(&server, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    set_standby("gone");
    let deposits = async {
        let mut count = 0;
        // The new setting takes a moment.
        while status(&node).await.problem.is_none() && count < 10_000 {
            count = deposit(&node, "anna", 1).await.unwrap();
        }
    };
    let repair = async {
        let first = eventually(async || Some(waiting()).filter(|pid| !pid.is_empty())).await;
        eventually(async || {
            Some(waiting()).is_some_and(|pids| !pids.is_empty() && !pids.contains(&first))
        })
        .await;
        set_standby("");
    };
    tokio::select! {
        () = deposits => panic!("the commits have not waited"),
        () = repair => {}
    }
    assert!(deposit(&node, "ben", 1).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_switchover_each_stored_message_takes_effect_once() {
    let (Some(primary), Some(standby)) = (server(), server()) else { return };
    let follow = r#"pg_ctl stop -m immediate && rm -r data && pg_basebackup -h "$1" -U test -c fast -R -D data"#;
    standby.run(follow, &[&primary.folder()]);
    standby.start();
    let location =
        format!("host={},{} user=test dbname=postgres", primary.folder(), standby.folder());
    let node = start(bank(Durable::new(Journal::open(location).await.unwrap()))).await;
    assert!(status(&node).await.warning.is_some_and(|text| text.contains("asynchronously")));
    assert_eq!(pay(&node, "anna", "ben", 1).await, Ok(-1));
    eventually(async || balance(&node, "ben").await == Ok(1)).await;

    // The old primary stays up, and keeps its connections.
    sql(&primary, "ALTER SYSTEM SET default_transaction_read_only = on");
    sql(&primary, "SELECT pg_reload_conf()");
    eventually(async || sql(&primary, "SHOW transaction_read_only") == "on").await;
    let position = sql(&primary, "SELECT pg_current_wal_lsn()");
    eventually(async || {
        sql(&standby, &format!("SELECT pg_last_wal_replay_lsn() >= '{position}'")) == "t"
    })
    .await;
    standby.run("pg_ctl promote", &[]);
    assert_eq!(pay(&node, "anna", "ben", 10).await, Ok(-11));
    eventually(async || {
        sql(&standby, "SELECT count(*) FROM mobula_message WHERE name = 'ben'") == "0"
    })
    .await;
    assert_eq!(balance(&node, "ben").await, Ok(11));
}
