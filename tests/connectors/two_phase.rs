//! Two-phase commit over two PostgreSQL servers, while they and the coordinator are killed.

use crate::{component::due, postgres_node::component};
use anyhow::Result;
use outrigger_bindings::{Output, Statement};
use outrigger_connectors::postgres::SqlBinding;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http, servers::Postgres, wait};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    sync::{Mutex, mpsc},
    thread::{Builder, JoinHandle},
};

const TRANSACTIONS: &str = "/v1.0-alpha1/transactions";

/// Two servers with a table of transfers each, and the folder of their coordinator.
struct Banks {
    servers: [Postgres; 2],
    data: Folder,
}

impl Banks {
    fn start() -> Result<Self> {
        let servers = [Postgres::start()?, Postgres::start()?];
        for server in &servers {
            server.sql("postgres", "create table transfers (id text primary key)")?;
        }
        Ok(Self { servers, data: Folder::new("two-phase")? })
    }

    fn coordinator(&self) -> Start {
        let start = Start::sidecar("teller").data(self.data.path());
        ["a", "b"].iter().zip(&self.servers).fold(start, |start, (name, server)| {
            let url = format!("postgres://postgres@127.0.0.1:{}/postgres", server.port);
            let binding = component(name, "bindings.postgresql", &[("url", &url)]);
            start.resource(&format!("{name}.yaml"), &binding.replace("\"v2\"", "\"v1\""))
        })
    }

    fn both(&self, sql: &str) -> [String; 2] {
        self.servers.each_ref().map(|it| it.sql("postgres", sql).unwrap())
    }

    fn prepared(&self) -> [String; 2] {
        self.both("select count(*) from pg_prepared_xacts")
    }

    /// Waits until nothing is in doubt, and returns the transfers, which both servers must have.
    fn settled(&self, node: &Node) -> BTreeSet<String> {
        wait::within(wait::SOON * 3, "nothing is in doubt", || {
            let is_listed = node.get(TRANSACTIONS).ok()?.json()["transactions"] != json!([]);
            (!is_listed && self.prepared() == ["0", "0"]).then_some(())
        });
        let [a, b] = self.both("select id from transfers order by id");
        assert_eq!(a, b);
        a.lines().map(str::to_owned).collect()
    }
}

fn transfer(id: &str) -> Value {
    let statements = json!([{"sql": "INSERT INTO transfers VALUES ($1)", "params": [id]}]);
    json!({"id": id, "timeout": "5s", "participants": (["a", "b"].map(|it| json!({"binding": it, "statements": statements})))})
}

/// The status of the response, if there is one.
fn send(port: u16, request: &Value) -> Option<u16> {
    Some(http::send(port, "POST", TRANSACTIONS, &[], request.to_string().as_bytes()).ok()?.status)
}

#[test]
fn participants_in_doubt_are_listed_and_then_settled() -> Result<()> {
    let mut banks = Banks::start()?;
    // The app is prepared last, and votes when the test says so.
    let (vote, votes) = mpsc::channel();
    let votes = Mutex::new(votes);
    let app = App::start(move |incoming| match &*incoming.path {
        "/t/prepare" => Reply::status(votes.lock().unwrap().recv().unwrap_or(500)),
        "/t/commit" | "/t/abort" => Reply::status(200),
        _ => Reply::status(404),
    })?;
    let begin = |node: &Node, id: &str, count: usize| -> Result<JoinHandle<Option<u16>>> {
        let port = node.ports.http;
        let mut request = transfer(id);
        request["participants"]
            .as_array_mut()
            .unwrap()
            .push(json!({"app": "teller", "path": "/t"}));
        let sent = Builder::new().spawn(move || send(port, &request))?;
        drop(app.wait_for("/t/prepare", count));
        Ok(sent)
    };
    let mut node = banks.coordinator().app_port(app.port).ready()?;
    let refused = begin(&node, "refused", 1)?;
    assert_eq!(banks.prepared(), ["1", "1"]);
    vote.send(409)?;
    assert_eq!(
        (refused.join().unwrap(), banks.prepared()),
        (Some(409), ["0", "0"].map(String::from))
    );

    // A server is lost before the decision, and the coordinator after it.
    let decided = begin(&node, "decided", 2)?;
    banks.servers[1].kill();
    vote.send(200)?;
    assert_eq!(decided.join().unwrap(), Some(200));
    let listed = node.get(TRANSACTIONS)?.json();
    assert_eq!(listed["transactions"][0]["inDoubt"][0]["name"], "b", "{listed}");
    node.kill()?;
    banks.servers[1].restart()?;
    assert_eq!(banks.prepared(), ["0", "1"]);
    node = banks.coordinator().app_port(app.port).ready()?;
    assert_eq!(banks.settled(&node), ["decided".to_owned()].into());

    let _undecided = begin(&node, "undecided", 3)?;
    node.kill()?;
    assert_eq!(banks.prepared(), ["1", "1"]);
    node = banks.coordinator().app_port(app.port).ready()?;
    assert_eq!(banks.settled(&node), ["decided".to_owned()].into());
    assert_eq!(app.bodies("/t/abort")[0]["transaction"], "undecided");
    Ok(())
}

#[test]
fn transfers_are_in_both_databases_or_in_none_whoever_is_killed() -> Result<()> {
    let mut banks = Banks::start()?;
    let mut node = banks.coordinator().ready()?;
    let mut statuses = Vec::new();
    for round in 0..6 {
        let port = node.ports.http;
        // Each client goes on until a transfer fails after some have succeeded.
        let client = |client| {
            Builder::new().spawn(move || {
                let mut statuses = Vec::new();
                while !matches!(&statuses[..], [.., (_, Some(200)), (_, last)] if *last != Some(200)) && statuses.len() < 10_000 {
                    let id = format!("{round}-{client}-{}", statuses.len());
                    statuses.push((id.clone(), send(port, &transfer(&id))));
                }
                statuses
            })
        };
        let clients = (0..4).map(client).collect::<Result<Vec<_>, _>>()?;
        let count = format!("select count(*) > 20 from transfers where id like '{round}-%'");
        eventually("some transfers", || (banks.both(&count) == ["t", "t"]).then_some(()));
        match banks.servers.get_mut(round % 3) {
            Some(server) => server.kill(),
            None => node.kill()?,
        }
        statuses.extend(clients.into_iter().flat_map(|it| it.join().unwrap()));
        match banks.servers.get_mut(round % 3) {
            Some(server) => server.restart()?,
            None => node = banks.coordinator().ready()?,
        }
        banks.settled(&node);
    }
    let done = banks.settled(&node);
    for (id, status) in statuses {
        let known = node.get(&format!("{TRANSACTIONS}/{id}"))?.json()["status"] == "committed";
        assert_eq!(done.contains(&id), known, "{id}");
        assert!(status.is_none_or(|it| (it == 200) == known), "{id}: {status:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_branch_that_a_failover_has_lost_does_not_count_as_committed() -> Result<()> {
    let open = |server: &Postgres| {
        let url = format!("postgres://postgres@127.0.0.1:{}/postgres", server.port);
        crate::component::component("bindings.postgresql", &[("url", &url)], SqlBinding::open)
    };
    let statement =
        |sql: &str| Statement { sql: sql.to_owned(), params: Vec::new(), rows_affected: None };
    let primary = Postgres::start()?;
    let other = Postgres::shared()?;
    primary.sql("postgres", "create role tenant")?;
    let standby = primary.standby()?;
    standby.sql("postgres", "select pg_promote()")?;
    let bindings = [&primary, &standby, other].map(|it| open(it).unwrap());
    let [first, promoted, stranger] = bindings.each_ref().map(|it| it.two_phase().unwrap());
    let token = first.prepare("lost", vec![statement("SET LOCAL ROLE tenant")], due()).await?;
    assert_eq!(primary.sql("postgres", "select owner from pg_prepared_xacts")?, "postgres");
    for _ in 0..3 {
        standby.sql("postgres", "select txid_current()")?;
    }
    assert!(
        promoted.finish(("lost", &token), true).await.unwrap_err().to_string().contains("failover")
    );
    assert!(
        stranger
            .finish(("lost", &token), false)
            .await
            .unwrap_err()
            .to_string()
            .contains("not the server")
    );
    assert_eq!(promoted.finish(("lost", &token), false).await, Ok(()));
    for _ in 0..2 {
        assert_eq!(first.finish(("lost", &token), true).await, Ok(()));
    }
    assert!(
        first.finish(("lost", &token), false).await.unwrap_err().to_string().contains("by hand")
    );
    Ok(())
}

#[test]
fn a_participant_of_another_namespace_can_ask_for_the_outcome() -> Result<()> {
    let app = App::start(|it| Reply::status(if it.method == "POST" { 200 } else { 404 }))?;
    let data = Folder::new("two-phase")?;
    let ledger = Start::sidecar("ledger").environment("NAMESPACE", "books").app_port(app.port);
    let ledger = ledger.data(data.path()).ready()?;
    let teller = Start::sidecar("teller").data(data.path()).ready()?;
    let request = json!({"id": "t", "participants": [{"app": "ledger.books", "path": "/t"}]});
    assert_eq!(send(teller.ports.http, &request), Some(200));
    assert_eq!(app.bodies("/t/prepare")[0]["coordinator"], "teller.default");
    let status = |query| ledger.get(&format!("{TRANSACTIONS}/{query}")).unwrap().status;
    assert_eq!(
        ["t?appID=teller.default", "u?appID=teller.default", "t?appID=teller"].map(status),
        [200, 404, 400]
    );
    Ok(())
}

#[test]
fn an_idempotency_key_names_a_transaction() -> Result<()> {
    let app = App::start(|it| Reply::status(if it.method == "POST" { 200 } else { 404 }))?;
    let node = Start::sidecar("teller").app_port(app.port).ready()?;
    let status = |(key, id): (&str, Option<&str>)| {
        let request =
            json!({"id": id, "participants": [{"app": "teller", "path": "/t"}]}).to_string();
        node.send("POST", TRANSACTIONS, &[("idempotency-key", key)], request.as_bytes())
            .unwrap()
            .status
    };
    assert_eq!([("k", None), ("\"k\"", None), ("k", Some("other"))].map(status), [200, 200, 400]);
    assert_eq!(app.bodies("/t/commit").len(), 1);
    Ok(())
}

#[test]
fn a_policy_does_not_cut_a_commit_off() -> Result<()> {
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {timeouts: {t: 2s}}, targets: {apps: {shop: {timeout: t}}}}}";
    let app = App::start(|incoming| {
        if incoming.path == "/t/commit" {
            std::thread::park_timeout(std::time::Duration::from_secs(3));
        }
        Reply::status(if incoming.method == "POST" { 200 } else { 404 })
    })?;
    let node = Start::sidecar("shop").app_port(app.port).resource("r.yaml", policy).ready()?;
    node.post(TRANSACTIONS, &json!({"id": "t", "participants": [{"app": "shop", "path": "/t"}]}))?;
    let listed = || node.get(TRANSACTIONS).map(|it| it.text()).unwrap_or_default();
    eventually("its end", || (!listed().contains("\"t\"")).then_some(()));
    assert_eq!(app.bodies("/t/commit").len(), 1);
    Ok(())
}

#[test]
fn statements_see_each_other_and_can_fill_the_outbox() -> Result<()> {
    let server = Postgres::start()?;
    // The outbox has the trigger of 0.2 and 0.3.
    server.sql(
        "postgres",
        "create schema books; create table books.entries (cents int);
         create table outbox (id bigserial primary key, pubsub text, topic text, data text);
         create function outbox_written() returns trigger language plpgsql as $$ BEGIN PERFORM pg_notify('outbox_written', ''); RETURN NULL; END $$;
         create trigger outbox_written after insert on outbox for each statement execute function outbox_written()",
    )?;
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", server.port);
    let binding =
        component("bank", "bindings.postgresql", &[("url", &url), ("outboxTable", "outbox")])
            .replace("\"v2\"", "\"v1\"");
    let app = App::subscriber("pubsub", &["booked"])?;
    let broker = component("pubsub", "pubsub.outrigger", &[]).replace("\"v2\"", "\"v1\"");
    let node = Start::sidecar("teller")
        .app_port(app.port)
        .resource("bank.yaml", &binding)
        .resource("broker.yaml", &broker)
        .ready()?;
    let book = |last: &str| {
        let statements = json!([
            {"sql": "SET LOCAL search_path = books, public"},
            {"sql": "INSERT INTO entries VALUES ($1)", "params": [5.0]},
            {"sql": last},
        ]);
        send(
            node.ports.http,
            &json!({"participants": [{"binding": "bank", "statements": statements}]}),
        )
    };
    assert_eq!(book("/* /* */ select */ COMMIT"), Some(409));
    wait::eventually("a commit", || {
        book("INSERT INTO outbox (pubsub, topic, data) VALUES ('pubsub', 'booked', '7')")
            .filter(|it| *it == 200)
    });
    assert_eq!(app.wait_for("/on/booked", 1).len(), 1);
    assert_eq!(server.sql("postgres", "select sum(cents) from books.entries")?, "5");
    Ok(())
}
