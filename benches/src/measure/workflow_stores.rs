//! Do workflows scale with their stores, what does a second store cost, and what happens while one is down?
//!
//! One runtime holds all stores. They are databases of one PostgreSQL server, except for the one that goes down.

use crate::{
    process::part,
    report::{Figure, median, rate, time},
    stores_app::{self, Database},
    workflow_app::{CHILDREN, Kind, STEPS, WorkflowApp},
};
use anyhow::{Result, ensure};
use dapr_durabletask::client::TaskHubGrpcClient as Client;
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_tests::servers::Postgres;
use std::{
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Commits a second of a capped store. Two cores can keep eight such stores busy.
const CAP: u32 = 80;
/// Enough that each capped store always has a commit waiting, although ids fall unevenly on the stores.
const CLIENTS_PER_STORE: usize = 24;
/// How long a rate is measured.
const WINDOW_SECONDS: u64 = 15;
const WARM_UP: Duration = Duration::from_secs(4);
/// How much the main store's commits a second may differ by chance: renewals of leases fall into a window or not.
const MAIN_NOISE: f64 = 1.0;

const UNCAPPED_CLIENTS: usize = 64;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(2);
const OPEN_INSTANCES: u64 = 10_000;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// `default`, unless the variable `OUTRIGGER_BENCH_{name}` is set, as for a machine with more cores.
fn setting<T: FromStr>(name: &str, default: T) -> T {
    let text = std::env::var(format!("OUTRIGGER_BENCH_{name}"));
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn databases(server: &Postgres, count: usize) -> Result<Vec<Database<'_>>> {
    (0..count).map(|_| Database::on(server)).collect()
}

fn commits(stores: &[Database<'_>]) -> Result<f64> {
    stores.iter().map(Database::commits).sum()
}

/// How fast each of the counters that `read` returns grows, after a warm-up.
fn rates<const N: usize>(read: impl Fn() -> Result<[f64; N]>) -> Result<[f64; N]> {
    thread::sleep(WARM_UP);
    let began = Instant::now();
    let before = read()?;
    thread::sleep(Duration::from_secs(setting("SECONDS", WINDOW_SECONDS)));
    let seconds = began.elapsed().as_secs_f64();
    let after = read()?;
    Ok(std::array::from_fn(|index| (after[index] - before[index]) / seconds))
}

/// Clients that run workflows of three activities, one after the other, until this is dropped.
struct Clients {
    completed: Vec<Arc<AtomicU32>>,
    _tasks: JoinSet<()>,
}

impl Clients {
    /// `id` gives the id of all instances of a client; with `None`, each instance has a new one.
    fn start(app: &WorkflowApp, stores: usize, id: fn(usize) -> Option<String>) -> Self {
        let mut completed = Vec::new();
        let mut tasks = JoinSet::new();
        for number in 0..stores * setting("CLIENTS", CLIENTS_PER_STORE) {
            let count = Arc::new(AtomicU32::new(0));
            completed.push(Arc::clone(&count));
            let mut client = app.client();
            let running = async move {
                loop {
                    if Box::pin(complete(&mut client, id(number))).await.is_ok() {
                        count.fetch_add(1, Ordering::Relaxed);
                    } else {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            };
            tasks.spawn_on(running, app.runtime.handle());
        }
        Self { completed, _tasks: tasks }
    }

    /// How many workflows the clients whose numbers are `chosen` have completed.
    fn completed(&self, chosen: impl Fn(usize) -> bool) -> f64 {
        let counts = self.completed.iter().enumerate().filter(|(number, _)| chosen(*number));
        counts.map(|(_, count)| f64::from(count.load(Ordering::Relaxed))).sum()
    }
}

async fn complete(client: &mut Client, id: Option<String>) -> Result<()> {
    let id = client.schedule_new_orchestration("steps", Some("1".to_owned()), id, None).await?;
    let ended = client.wait_for_orchestration_completion(&id, true, None).await?;
    let output = ended.and_then(|state| state.serialized_output);
    ensure!(output.as_deref() == Some("4"), "{id} returned {output:?}");
    Ok(())
}

/// What an app with capped stores does in a second.
struct Capped {
    workflows: f64,
    commits_of_a_store: f64,
    commits_of_main: f64,
}

impl Capped {
    fn measure(server: &Postgres, count: usize, cap: u32) -> Result<Self> {
        let main = Database::on(server)?;
        let stores = databases(server, count)?;
        let app = stores_app::start(&main, &stores)?;
        stores.iter().try_for_each(|store| store.cap(cap))?;

        let clients = Clients::start(&app, count, |_| None);
        let [workflows, commits_of_main, commits_of_all] =
            rates(|| Ok([clients.completed(|_| true), main.commits()?, commits(&stores)?]))?;
        ensure!(workflows > 0.0, "no workflow has completed: {}", app.server.log());
        Ok(Self { workflows, commits_of_a_store: commits_of_all / count as f64, commits_of_main })
    }

    fn summary(&self) -> String {
        format!("{:.1}/s, with {:.0} commits/s in each", self.workflows, self.commits_of_a_store)
    }
}

/// A test of routing: each store is as slow as its cap, so the machine is not the limit.
pub(crate) fn capped() -> Result<Vec<Figure>> {
    let server = Postgres::start()?;
    let cap = setting("CAP", CAP);
    let one = Capped::measure(&server, 1, cap)?;
    let four = Capped::measure(&server, 4, cap)?;
    let eight = Capped::measure(&server, 8, cap)?;

    let scaling = |count: &str, many: &Capped, goal: f64| {
        let ratio = many.workflows / one.workflows;
        let question =
            format!("workflows of three activities, {count} stores capped at {cap} commits/s");
        Figure::new(&question, many.summary())
            .beside(format!("one store: {}; ratio {ratio:.2}", one.summary()))
            .goal(&format!("{goal} or more"), ratio >= goal)
    };
    let [with_one, with_four, with_eight] = [&one, &four, &eight].map(|it| it.commits_of_main);
    let main = Figure::new(
        "commits of the main store meanwhile",
        format!("four stores: {with_four:.1}/s; eight: {with_eight:.1}/s"),
    )
    .beside(format!("one store: {with_one:.1}/s"))
    .goal("no growth", with_four.max(with_eight) <= with_one + MAIN_NOISE);
    Ok(vec![scaling("four", &four, 3.5), scaling("eight", &eight, 6.5), main])
}

pub(crate) fn one_down() -> Result<Vec<Figure>> {
    Ok(vec![outage(Some(setting("CAP", CAP)))?, outage(None)?])
}

fn client_id(number: usize) -> String {
    format!("client-{number:04}")
}

/// Kills the server of one of four stores. Each client keeps its id, and so its store.
fn outage(cap: Option<u32>) -> Result<Figure> {
    let server = Postgres::start()?;
    let mut failing = Postgres::start()?;
    let main = Database::on(&server)?;
    let mut stores = vec![Database::on(&failing)?];
    stores.extend(databases(&server, 3)?);
    let app = stores_app::start(&main, &stores)?;
    if let Some(cap) = cap {
        stores.iter().try_for_each(|store| store.cap(cap))?;
    }

    let clients = Clients::start(&app, stores.len(), |number| Some(client_id(number)));
    thread::sleep(WARM_UP);
    let ids = "select distinct substring(encode(key, 'escape') from 'client-[0-9]{4}') from outrigger_entry";
    let ids = stores[0].sql(ids)?;
    let is_hit = |number| ids.contains(&client_id(number));
    let counts = || Ok([clients.completed(|number| !is_hit(number)), clients.completed(is_hit)]);
    let [before, hit_before] = rates(counts)?;

    drop(stores);
    failing.kill();
    let [during, hit_during] = rates(counts)?;
    ensure!(hit_before > 0.0 && hit_during == 0.0, "the outage has not hit the expected clients");
    // A runtime whose stores respond stops sooner.
    failing.restart()?;

    let ratio = during / before;
    let kind = if cap.is_some() { "capped" } else { "uncapped" };
    let question = format!("workflows in three {kind} stores while the fourth is down");
    Ok(Figure::new(&question, rate(during))
        .beside(format!("in those three before: {}; ratio {ratio:.2}", rate(before)))
        .goal("0.95 or more", ratio >= 0.95))
}

/// Without caps, and with commits that wait for the disk.
pub(crate) fn cost() -> Result<Vec<Figure>> {
    let server = Postgres::flushing()?;
    let start = |count| stores_app::start(&Database::on(&server)?, &databases(&server, count)?);
    let apps = [start(0)?, start(1)?, start(2)?];
    let mut figures = compared(&apps, STEPS, "three activities")?;
    figures.extend(compared(&apps, CHILDREN, "three children")?);
    drop(apps);

    figures.extend(open_instances(&server)?);
    Ok(figures)
}

/// `apps` have no workflow store, one and two.
fn compared(apps: &[WorkflowApp; 3], kind: Kind, what: &str) -> Result<Vec<Figure>> {
    let mut rounds = Vec::new();
    let mut processor = Vec::new();
    for _ in 0..setting("ROUNDS", ROUNDS) {
        let [main, one, two] = apps;
        let in_main = main.load_of(kind, UNCAPPED_CLIENTS, ROUND)?;
        let cpu_before = one.server.cpu()?;
        let in_one = one.load_of(kind, UNCAPPED_CLIENTS, ROUND)?;
        processor.push((one.server.cpu()? - cpu_before) * 1e9 / in_one.count() as f64);
        let in_two = two.load_of(kind, UNCAPPED_CLIENTS, ROUND)?;
        rounds.push([in_main.rate(), in_one.rate(), in_two.rate()]);
    }

    let typical = |stores: usize| rate(median(rounds.iter().map(|round| round[stores]).collect()));
    let ratio_to =
        |stores: usize| median(rounds.iter().map(|round| round[2] / round[stores]).collect());
    let question = format!("workflows of {what} in two stores, {UNCAPPED_CLIENTS} at a time");
    let beside = format!(
        "one store: {}, ratio {:.2}; the main store alone, in PostgreSQL: {}, ratio {:.2}",
        typical(1),
        ratio_to(1),
        typical(0),
        ratio_to(0),
    );
    Ok(vec![
        Figure::new(&question, typical(2))
            .beside(beside)
            .goal("0.85 of one store or more", ratio_to(1) >= 0.85),
        Figure::new(
            &format!("the runtime's processor time for a workflow of {what}, one store"),
            time(median(processor)),
        ),
    ])
}

/// The size of instances that have run three activities and wait for a timer.
fn open_instances(server: &Postgres) -> Result<Vec<Figure>> {
    let stores = databases(server, 1)?;
    let app = stores_app::start(&Database::on(server)?, &stores)?;
    let store = &stores[0];
    let count = part(OPEN_INSTANCES);
    let start = async |_| {
        let input = Some("1".to_owned());
        app.client().schedule_new_orchestration("waiting", input, None, None).await.map(drop)
    };
    let starts = stream::iter(0..count).map(start).buffer_unordered(UNCAPPED_CLIENTS);
    app.runtime.block_on(starts.try_collect::<()>())?;

    // All wait for their timers when the rows no longer change.
    let sum = "select sum(length(key) + length(value)) from outrigger_entry";
    let mut bytes = 0.0;
    while std::mem::replace(&mut bytes, store.number(sum)?) != bytes {
        thread::sleep(WARM_UP);
    }
    let rows = store.number("select count(*) from outrigger_entry")?;
    store.sql("vacuum full outrigger_entry")?;
    let on_disk = store.number("select pg_total_relation_size('outrigger_entry')")?;

    let [rows, bytes, on_disk] = [rows, bytes, on_disk].map(|total| total / count as f64);
    let question = format!("an open instance after three activities, with a timer, one of {count}");
    let size = format!("{rows:.1} rows, {bytes:.0} bytes of keys and values");
    let beside = format!("table and indexes after `VACUUM FULL`: {on_disk:.0} bytes");
    Ok(vec![Figure::new(&question, size).beside(beside)])
}
