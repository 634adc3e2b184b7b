//! An app grows from one workflow store to four and shrinks to three under load: undisturbed, and while runtimes and servers fail.
//!
//! `MOVES_RESIDENTS` and `MOVES_RATE` set the number of instances that stay open throughout, and of new ones a second.
#![expect(
    clippy::print_stdout,
    reason = "the figures of a run are of interest when it passes, too"
)]

mod workload;

use anyhow::{Result, ensure};
use outrigger_tests::{
    Node, Start,
    cluster::{Member, SECRET},
    components::component,
    eventually,
    node::Ports,
    ports,
    servers::Postgres,
    wait,
};
use serde_json::{Value, json};
use std::time::Duration;
use workload::Workload;

const STORES: &str = "/v1.0-alpha1/workflow-stores";
const RUNTIMES: usize = 3;
const RESIDENTS: u32 = 1_000;
const RATE: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(5);
const MOVES_TIMEOUT: Duration = Duration::from_secs(180);

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runtimes of one app, each as on a host of its own, and the node that has their main store.
struct Shop {
    runtimes: Vec<Node>,
    main: Node,
    member: Member,
    component: String,
}

impl Shop {
    /// `urls` are those of the stores `a` to `d`, none of which is added yet.
    fn start(urls: [&str; 4]) -> Result<Self> {
        let entries =
            Vec::from_iter(["stores.a", "stores.b", "stores.c", "stores.d"].into_iter().zip(urls));
        let component = component("workflows", "workflow.outrigger", "v1", &entries);
        let member = Member::new()?;
        let main = start_main(&member)?;
        let mut shop = Self { runtimes: Vec::new(), main, member, component };
        for _ in 0..RUNTIMES {
            let ports = Ports { http: ports::free(), grpc: ports::free(), metrics: ports::free() };
            let runtime = shop.start_runtime(ports)?;
            shop.runtimes.push(runtime);
        }
        Ok(shop)
    }

    fn start_runtime(&self, ports: Ports) -> Result<Node> {
        Start::sidecar("shop")
            .ports(ports)
            .resource("workflows.yaml", &self.component)
            .environment("OUTRIGGER_CLUSTER_SECRET", SECRET)
            .flag("--store", &format!("outrigger://{}", self.member.address))
            .ready()
    }

    fn load(&self) -> Result<Workload> {
        let ports = Vec::from_iter(self.runtimes.iter().map(|runtime| runtime.ports.grpc));
        Workload::start(&ports, setting("MOVES_RESIDENTS", RESIDENTS), setting("MOVES_RATE", RATE))
    }

    fn kill_runtime(&mut self, number: usize) -> Result<()> {
        self.runtimes[number].kill()?;
        self.runtimes[number].assert_no_panic();
        self.runtimes[number] = self.start_runtime(self.runtimes[number].ports)?;
        Ok(())
    }

    fn kill_main(&mut self) -> Result<()> {
        self.main.kill()?;
        self.main = start_main(&self.member)?;
        Ok(())
    }

    fn change(&self, path: &str, body: &Value) -> Result<()> {
        // The first store is refused while the search index is built, and any change while a store is not reached again.
        let mut refusal = String::new();
        let accepted = wait::poll(MOVES_TIMEOUT, || {
            let response = self.runtimes[0].post(&format!("{STORES}/{path}"), body).ok()?;
            refusal = response.text();
            (response.status == 202).then_some(())
        });
        ensure!(accepted.is_some(), "{path}: {refusal}");
        println!("{path} {body}");
        Ok(())
    }

    /// Waits until the status of the stores is as `wanted`, and returns it.
    fn until(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        wait::within(MOVES_TIMEOUT, what, || {
            let response = self.runtimes[0].get(STORES).ok()?;
            (response.status == 200).then(|| response.json()).filter(&wanted)
        })
    }

    /// Waits until the moves have ended, and checks how many partitions each store has, in ascending order.
    fn settle(&self, expected: [u64; 4]) {
        let status = self.until("the end of the moves", |status| status["isSettled"] == true);
        let stores = status["stores"].as_array().unwrap();
        let mut partitions =
            Vec::from_iter(stores.iter().map(|store| store["partitions"].as_u64().unwrap()));
        partitions.sort_unstable();
        assert_eq!(partitions, expected, "{status}");
    }

    /// Waits for a move to the store `to`, or to any. Returns `false` if the moves end first.
    fn meets_move(&self, to: Option<&str>) -> bool {
        let is_wanted = |status: &Value| {
            let target = status["move"]["to"].as_str();
            target.is_some() && (to.is_none() || to == target)
        };
        let status =
            self.until("a move", |status| is_wanted(status) || status["isSettled"] == true);
        println!("a fault comes at the move {}", status["move"]);
        is_wanted(&status)
    }

    fn assert_no_panic(&self) {
        self.runtimes.iter().chain([&self.main]).for_each(Node::assert_no_panic);
    }
}

fn start_main(member: &Member) -> Result<Node> {
    member.place(Start::sidecar("node")).environment("OUTRIGGER_CLUSTER_SECRET", SECRET).ready()
}

fn synchronous_standby(primary: &Postgres) -> Result<Postgres> {
    let standby = primary.standby()?;
    primary.sql("postgres", "alter system set synchronous_standby_names = '*'")?;
    primary.sql("postgres", "select pg_reload_conf()")?;
    eventually("a synchronous standby", || {
        let state = primary.sql("postgres", "select sync_state from pg_stat_replication").ok()?;
        (state == "sync").then_some(())
    });
    Ok(standby)
}

#[test]
fn moves_under_load_pause_briefly_and_repeat_nothing() -> Result<()> {
    let server = Postgres::start()?;
    let databases =
        [server.database()?, server.database()?, server.database()?, server.database()?];
    let shop = Shop::start(databases.each_ref().map(|(_, url)| url.as_str()))?;
    let load = shop.load()?;

    shop.change("add", &json!({"names": ["a"]}))?;
    shop.settle([0, 0, 0, 256]);
    shop.change("add", &json!({}))?;
    shop.settle([64; 4]);
    shop.change("a/drain", &json!({}))?;
    shop.settle([0, 85, 85, 86]);

    let outcome = load.finish();
    println!("{outcome:?}");
    assert_eq!(outcome.repeated_steps, 0);
    assert!(outcome.longest_probe <= PAUSE_MAX, "{outcome:?}");
    shop.assert_no_panic();
    Ok(())
}

#[test]
fn moves_under_load_outlast_kills_and_a_failover() -> Result<()> {
    let mut server = Postgres::start()?;
    let mut other = Postgres::start()?;
    let mut primary = Postgres::start()?;
    let standby = synchronous_standby(&primary)?;
    let (name_a, url_a) = server.database()?;
    let (_, url_b) = other.database()?;
    let (name_c, _) = primary.database()?;
    let url_c = format!(
        "postgres://postgres@127.0.0.1:{},127.0.0.1:{}/{name_c}",
        primary.port, standby.port
    );
    let (_, url_d) = other.database()?;
    let mut shop = Shop::start([&url_a, &url_b, &url_c, &url_d])?;
    let load = shop.load()?;
    let mut met = Vec::new();

    shop.change("add", &json!({"names": ["a"]}))?;
    met.push(shop.meets_move(None));
    shop.kill_runtime(1)?;
    shop.settle([0, 0, 0, 256]);

    shop.change("add", &json!({}))?;
    met.push(shop.meets_move(Some("c")));
    primary.kill();
    standby.sql("postgres", "select pg_promote()")?;
    met.push(shop.meets_move(None));
    other.kill();
    shop.kill_runtime(2)?;
    other.restart()?;
    shop.settle([64; 4]);

    shop.change("a/drain", &json!({}))?;
    met.push(shop.meets_move(None));
    server.kill();
    shop.kill_runtime(0)?;
    server.restart()?;
    met.push(shop.meets_move(None));
    shop.kill_main()?;
    shop.settle([0, 85, 85, 86]);

    println!("{:?}", load.finish());
    let left = "select count(*) from outrigger_entry where position('order-' in key) > 0";
    assert_eq!(server.sql(&name_a, left)?, "0");
    assert!(
        met.iter().filter(|met| **met).count() > met.len() / 2,
        "most faults came after the moves: {met:?}"
    );
    shop.assert_no_panic();
    Ok(())
}
