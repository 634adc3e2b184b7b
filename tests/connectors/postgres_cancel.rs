//! Statements that time out or are abandoned end at the server.

use crate::{
    component::{component, due},
    postgres_node,
    state::{existing, open, set},
};
use futures_util::future::join_all;
use outrigger_bindings::{Output, Request};
use outrigger_connectors::postgres::SqlBinding;
use outrigger_state::Set;
use outrigger_tests::{Start, eventually, servers::Postgres};
use serde_json::json;

const SLEEPING: &str = "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'";

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_given_up_does_not_commit_later() {
    let server = Postgres::shared().unwrap();
    let (database, url) = server.database().unwrap();
    let sql = |text: &str| server.sql(&database, text).unwrap();
    let store = |timeout| open("state.postgresql/v2", &[("url", &url), ("timeout", timeout)]);
    let hasty = store("1s");
    let long_timeout = store("20s");
    set(&long_timeout, Set::new("k", "first")).await.unwrap();
    sql("create function slow() returns trigger language plpgsql as $$ begin
            if new.value = 'slow' then perform pg_sleep(60); end if; return new; end $$;
        create trigger slow before insert on state for each row execute function slow()");

    let error = set(&hasty, Set::new("k", "slow")).await.unwrap_err().to_string();
    assert!(error.contains("was cancelled"), "{error}");
    assert_eq!(sql(SLEEPING), "0");

    tokio::select! {
        outcome = set(&long_timeout, Set::new("k", "slow")) => panic!("{outcome:?}"),
        () = async { while sql(SLEEPING) == "0" { tokio::task::yield_now().await } } => {}
    }
    set(&long_timeout, Set::new("k", "last")).await.unwrap();
    assert_eq!(sql(SLEEPING), "0");
    assert_eq!(existing(&long_timeout, "k").await.unwrap().data, "last");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_is_cancelled_through_pgbouncer() {
    let server = Postgres::shared().unwrap();
    let (database, _) = server.database().unwrap();
    let (_pgbouncer, port) = server.pgbouncer().unwrap();
    let url = format!("postgres://postgres@127.0.0.1:{port}/{database}");
    let entries = [("url", &*url), ("timeout", "1s"), ("queryExecMode", "exec")];
    let binding = component("bindings.postgresql", &entries, SqlBinding::open).unwrap();
    let exec = |text: &str| {
        let metadata = [("sql".to_owned(), text.to_owned())].into();
        binding
            .invoke(Request { operation: "exec".to_owned(), metadata, ..Request::default() }, due())
    };
    for outcome in join_all((0..4).map(|_| exec("select pg_sleep(60)"))).await {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains("was cancelled"), "{error}");
    }
    assert_eq!(server.sql(&database, SLEEPING).unwrap(), "0");
    // PgBouncer 1.18 exits if the connection of a request to cancel closes early.
    exec("select 1").await.unwrap();
}

#[test]
fn a_policy_repeats_only_what_had_no_effect() {
    let server = Postgres::shared().unwrap();
    let (database, url) = server.database().unwrap();
    let sql = |text: &str| server.sql(&database, text).unwrap();
    sql("create table paid (via text); create sequence attempts");
    let binding = |name, timeout| {
        postgres_node::component(
            name,
            "bindings.postgresql",
            &[("url", &url), ("timeout", timeout)],
        )
    };
    let policy = json!({
        "apiVersion": "dapr.io/v1alpha1", "kind": "Resiliency", "metadata": { "name": "r" },
        "spec": {
            "policies": {
                "timeouts": { "t": "1s" },
                "retries": { "r": { "policy": "constant", "duration": "10ms", "maxRetries": 3 } },
            },
            "targets": { "components": {
                "own": { "outbound": { "retry": "r" } },
                "policy": { "outbound": { "retry": "r", "timeout": "t" } },
            } },
        },
    });
    let node = Start::sidecar("shop")
        .resource("own.yaml", &binding("own", "1s"))
        .resource("policy.yaml", &binding("policy", "20s"))
        .resource("r.yaml", &policy.to_string())
        .ready()
        .unwrap();
    let exec = |name: &str, text: &str| {
        let request = json!({ "operation": "exec", "metadata": { "sql": text } });
        node.post(&format!("/v1.0/bindings/{name}"), &request).unwrap()
    };
    let slow_once =
        "insert into paid select 'retry' from pg_sleep(60 * (nextval('attempts') = 1)::int)";
    assert_eq!(exec("own", slow_once).status, 204);
    for name in ["own", "policy"] {
        let text =
            format!("begin; insert into paid values ('{name}'); commit; select pg_sleep(60)");
        let answer = exec(name, &text).text();
        assert!(answer.contains("the outcome is unknown"), "{answer}");
    }
    eventually("all have ended", || (sql(SLEEPING) == "0").then_some(()));
    assert_eq!(sql("select via from paid order by 1"), "own\npolicy\nretry");
}
