//! The SQL binding: transactions that a request leaves open, lists as parameters, and the types of columns.

use crate::component::{component, due};
use outrigger_bindings::{BindingError, Output, Request, Response};
use outrigger_connectors::postgres::SqlBinding;
use outrigger_tests::{eventually, servers::Postgres, tools};
use serde_json::{Value, json};

fn open(url: &str, mode: &str) -> SqlBinding {
    let entries = [("url", url), ("maxConns", "1"), ("queryExecMode", mode)];
    component("bindings.postgresql", &entries, SqlBinding::open).unwrap()
}

async fn invoke(
    binding: &SqlBinding,
    operation: &str,
    sql: &str,
    params: &str,
) -> Result<Response, String> {
    let metadata =
        [("sql", sql), ("params", params)].map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request = Request {
        operation: operation.to_owned(),
        metadata: metadata.into(),
        ..Request::default()
    };
    binding.invoke(request, due()).await.map_err(|error| error.to_string())
}

async fn query(binding: &SqlBinding, sql: &str, params: &str) -> Value {
    serde_json::from_slice(&invoke(binding, "query", sql, params).await.unwrap().data.unwrap())
        .unwrap()
}

#[tokio::test]
async fn no_request_joins_the_transaction_of_another() {
    let server = Postgres::shared().unwrap();
    let (database, url) = server.database().unwrap();
    server.sql(&database, "create table t (id int primary key); insert into t values (0)").unwrap();
    let binding = open(&url, "");
    let cases = [
        ("exec", "BEGIN; INSERT INTO t VALUES (-1)", Some("leave a transaction open")),
        ("exec", "BEGIN; INSERT INTO t VALUES (0); COMMIT", Some("duplicate key")),
        ("exec", "/**/start transaction;insert into t values(-2);commit and chain", None),
        ("exec", "begin", None),
        ("query", "begin", None),
        ("exec", "COPY t FROM STDIN", Some("")),
        ("exec", "BEGIN; INSERT INTO t VALUES (-3); COMMIT", None),
    ];
    for (number, (operation, sql, error)) in (1..).zip(cases) {
        match (invoke(&binding, operation, sql, "").await, error) {
            (Ok(_), None) => {}
            (Err(found), Some(expected)) if found.contains(expected) => {}
            (outcome, _) => panic!("{sql}: {outcome:?}"),
        }
        invoke(&binding, "exec", "INSERT INTO t VALUES ($1)", &format!("[{number}]"))
            .await
            .unwrap();
        assert_eq!(
            server.sql(&database, "select max(id) from t").unwrap(),
            number.to_string(),
            "{sql}"
        );
    }
    assert_eq!(
        server.sql(&database, "select id from t where id < 0 order by 1").unwrap(),
        "-3\n-2"
    );
    let process = "SELECT pg_backend_pid() AS start";
    assert_eq!(
        query(&binding, process, "").await,
        query(&binding, process, "").await,
        "a clean connection is kept"
    );
}

#[tokio::test]
async fn lists_and_columns_are_those_of_daprs_driver() {
    let server = Postgres::shared().unwrap();
    let (database, url) = server.database().unwrap();
    let types = "create type mood as enum ('calm'); create type pair as (a int, b text); create domain ids as int[]";
    server.sql(&database, types).unwrap();
    let binding = open(&url, "");
    for (sql, params) in [
        ("SELECT n FROM generate_series(1, 5) n WHERE n = ANY($1)", "[[2, 4]]"),
        ("SELECT $1::int + 1, $2::bigint[], $3::float8", "[10.0, [2.00, 3], 1.50]"),
        (
            "SELECT 1 = ANY($1), $2::text[], $3::jsonb",
            r#"[[], ["a,b", "\"\\", null, "NULL", ""], [1, "x"]]"#,
        ),
        (
            "SELECT $1::uuid[]::text, $2::jsonb[]",
            r#"[["6ba7b810-9dad-11d1-80b4-00c04fd430c8"], [{"a": "b"}]]"#,
        ),
        ("SELECT interval '1 year 2 days 3.5 seconds', ARRAY[interval '-1 hour']", "[]"),
        ("SELECT inet '10.0.0.1', cidr '10.0.0.0/8', inet '2001:db8::1/64', 12.5::money", "[]"),
        ("SELECT timetz '04:05+02', 'a b'::tsvector, '16/B374D848'::pg_lsn", "[]"),
        (
            "SELECT 'calm'::mood, (1, 'x y')::pair, ROW(1, 'x', NULL::int), '{{1,2},{3,4}}'::int[], '{7}'::ids",
            "[]",
        ),
        ("SELECT NULL::money, 'x'::name, 'y'::char(2), point '(1,2)', pg_sleep(0)", "[]"),
    ] {
        let mut usual = std::process::Command::new(tools::usual_client().unwrap());
        let usual = usual.args(["postgres", &url, "query", sql, params]).output().unwrap();
        let theirs: Value =
            serde_json::from_slice(&usual.stdout).unwrap_or_else(|_| panic!("{usual:?}"));
        assert_eq!(query(&binding, sql, params).await, theirs, "{sql}");
    }
    let as_text = "SELECT int4range(1, 5), macaddr '08:00:2b:01:02:03', B'101', 'infinity'::date, $1::int8[]::text";
    assert_eq!(
        query(&binding, as_text, "[[[1234567890123456789], [2]]]").await,
        json!([["[1,5)", "08:00:2b:01:02:03", "101", "infinity", "{{1234567890123456789},{2}}"]])
    );
    // On a new connection, which has yet to look up the type.
    let long = "SELECT 'calm'::mood, n::money, repeat('x', 500) FROM generate_series(1, 2500) n";
    let rows = query(&open(&url, ""), long, "").await;
    assert!(rows[2499][1].as_str().unwrap().ends_with("500.00"), "{}", rows[2499][1]);
    let (_pgbouncer, port) = server.pgbouncer().unwrap();
    let proxied = open(&format!("postgres://postgres@127.0.0.1:{port}/{database}"), "exec");
    assert_eq!(query(&proxied, "SELECT 2 = ANY($1)", "[[2]]").await, json!([[true]]));
}

#[tokio::test]
async fn no_session_state_outlives_a_request() {
    let (_, url) = Postgres::shared().unwrap().database().unwrap();
    let binding = open(&url, "");
    let session = "SELECT pg_backend_pid(), current_user, current_setting('search_path'),
        current_setting('transaction_read_only'), to_regclass('pg_temp.t') IS NULL,
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())";
    let clean = query(&binding, session, "").await;
    for (sql, succeeds) in [
        ("SET search_path = other", true),
        ("SET ROLE pg_monitor", true),
        ("SELECT set_config('default_transaction_read_only', 'on', false)", true),
        ("CREATE TEMP TABLE t ()", true),
        ("SELECT pg_advisory_lock(1); SELECT 1 / 0", false),
    ] {
        assert_eq!(invoke(&binding, "exec", sql, "").await.is_ok(), succeeds, "{sql}");
        assert_eq!(query(&binding, session, "").await, clean, "{sql}");
    }
}

#[tokio::test]
async fn floats_that_json_lacks_are_text() {
    let (_, url) = Postgres::shared().unwrap().database().unwrap();
    let sql = "SELECT 'Infinity'::float8, 'NaN'::float4, '{-Infinity, 0.1, NULL}'::float4[]";
    let rows = query(&open(&url, ""), sql, "").await;
    assert_eq!(rows, json!([["Infinity", "NaN", ["-Infinity", 0.1, null]]]));
}

#[tokio::test]
async fn behind_a_pooler_the_session_is_reset_unless_the_mode_is_exec() {
    let server = Postgres::shared().unwrap();
    let (database, _) = server.database().unwrap();
    let url = |port: u16| format!("postgres://postgres@127.0.0.1:{port}/{database}");

    let (_of_sessions, port) = server.pgbouncer_in("session").unwrap();
    let binding = open(&url(port), "");
    invoke(&binding, "exec", "SET search_path = other", "").await.unwrap();
    assert_ne!(query(&binding, "SHOW search_path", "").await, json!([["other"]]));

    let (_of_transactions, port) = server.pgbouncer().unwrap();
    let migration = open(&url(port), "exec");
    let is_locked =
        "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' AND objid = 4711";
    invoke(&migration, "exec", "SELECT pg_try_advisory_lock(4711)", "").await.unwrap();
    invoke(&open(&url(port), "exec"), "exec", "SELECT 1", "").await.unwrap();
    assert_eq!(server.sql(&database, is_locked).unwrap(), "t");
}

#[tokio::test]
async fn a_statement_that_a_pooler_has_given_up_has_an_unknown_outcome() {
    let server = Postgres::shared().unwrap();
    let (database, direct) = server.database().unwrap();
    server.sql(&database, "create table payments (id int)").unwrap();
    let holder = open(&direct, "exec");
    invoke(&holder, "exec", "SELECT pg_advisory_lock(1)", "").await.unwrap();
    let (_pgbouncer, port) = server.pgbouncer().unwrap();
    let console = open(&format!("postgres://postgres@127.0.0.1:{port}/pgbouncer"), "exec");
    let run = async |sql: &str, params: &str| {
        // Each has its own connection. A statement that follows an error is sent before the server has said that it is ready
        // again. PgBouncer 1.18 then takes the connection to be idle, and never applies its timeout.
        let binding = open(&format!("postgres://postgres@127.0.0.1:{port}/{database}"), "exec");
        let metadata =
            [("sql", sql), ("params", params)].map(|(name, value)| (name.into(), value.into()));
        let request =
            Request { operation: "exec".into(), metadata: metadata.into(), ..Request::default() };
        binding.invoke(request, due()).await.unwrap_err()
    };
    // The server uses the pooler's error code too.
    let refused = run("INSERT INTO payments VALUES ($1::int + $2::int)", "[1]").await;
    assert!(matches!(refused, BindingError::Failed(_)), "{refused:?}");

    // The timeout is set only once the statement waits, so that no other statement can meet it.
    let set_timeout = async {
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
        while query(&holder, waits, "").await != json!([[1]]) {}
        invoke(&console, "exec", "SET query_timeout = 1", "").await.unwrap();
        std::future::pending().await
    };
    let given_up = tokio::select! {
        error = run("INSERT INTO payments SELECT 1 FROM pg_advisory_xact_lock(1)", "") => error,
        never = set_timeout => never,
    };
    assert!(matches!(given_up, BindingError::Unknown(_)), "{given_up:?}");
    invoke(&holder, "exec", "SELECT pg_advisory_unlock(1)", "").await.unwrap();
    eventually("the statement to commit", || {
        server.sql(&database, "select count(*) from payments").ok().filter(|count| count == "1")
    });
}
