//! What does a connector cost beside the plain client that it is made of?
//!
//! Both do the same work in one process, alternately, on the same kind of connection: one that all clients share, and a
//! pool of 8 for writes to PostgreSQL. A connector's memory is measured in a process that does nothing else.

pub(crate) mod cassandra;
pub(crate) mod companion;
mod kafka;
pub(crate) mod rabbitmq;

use crate::{
    load::Sample,
    process::memory_kib,
    report::{Figure, median, rate, time},
    store::{nanoseconds, runtime},
};
use anyhow::{Context, Result, anyhow};
use deadpool_postgres::{Manager, Pool};
use outrigger_connectors::{ConnectorContext, pubsub, state};
use outrigger_events::NewMessage;
use outrigger_kernel::{BoxFuture, Deadline, TokioWorld};
use outrigger_resources::{Body, Issue, Settings};
use outrigger_state::{Change, ExternalStore, Set};
use outrigger_tests::servers::{Nats, Postgres, Redis};
use redis::aio::MultiplexedConnection;
use std::{
    path::Path,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;
use tokio_postgres::NoTls;

const CLIENTS: usize = 64;
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(700);
const KEYS: usize = 1_000;
const VALUE: &[u8] = &[b'7'; 200];
const POOL: usize = 8;
const TOPIC: &str = "measured.topic";

/// One operation on the given key.
type Operation = Box<dyn Fn(String) -> BoxFuture<'static, Result<()>> + Send + Sync>;

fn operation<F: Future<Output = Result<()>> + Send + 'static>(
    work: impl Fn(String) -> F + Send + Sync + 'static,
) -> Arc<Operation> {
    Arc::new(Box::new(move |key| Box::pin(work(key))))
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let runtime = runtime()?;
    let _inside = runtime.enter();
    let world = TokioWorld::new();
    let redis = Redis::start(&[])?;
    let postgres = Postgres::start()?;
    let (_, url) = postgres.database()?;
    let plain_url = format!("{url}?sslmode=disable");
    let mut figures = Vec::new();
    let mut compare = |what: &str, ours: &Arc<Operation>, plain: &Arc<Operation>| {
        figures.extend(compared(&runtime, what, ours, plain)?);
        Ok::<_, anyhow::Error>(())
    };

    let store = open_state(&world, "state.redis", "redisHost", &redis.address())?;
    let client = redis::Client::open(format!("redis://{}", redis.address()))?;
    let connection = runtime.block_on(client.get_multiplexed_async_connection())?;
    compare("state.redis, writes", &writes(&world, &store), &redis_writes(&connection))?;
    compare("state.redis, reads", &reads(&store), &redis_reads(&connection))?;
    let publishes = |kind, entry, address: &str| publishes(&world, kind, entry, address);
    let ours = publishes("pubsub.redis", "redisHost", &redis.address())?;
    compare("pubsub.redis, publishing", &ours, &redis_appends(&connection))?;

    let store = open_state(&world, "state.postgresql", "connectionString", &plain_url)?;
    let ours = writes(&world, &store);
    runtime.block_on(ours("first".to_owned()))?;
    let manager = Manager::new(plain_url.parse()?, NoTls);
    let pool = Pool::builder(manager).max_size(POOL).build()?;
    compare("state.postgresql, writes", &ours, &postgres_writes(&pool))?;
    let client = Arc::new(runtime.block_on(pool.get())?);
    compare("state.postgresql, reads", &reads(&store), &postgres_reads(&client))?;

    let nats = Nats::start(&[])?;
    nats.make_stream("measured")?;
    let ours = publishes("pubsub.jetstream", "natsURL", &nats.address())?;
    let client = runtime.block_on(async_nats::connect(nats.address()))?;
    compare("pubsub.jetstream, publishing", &ours, &nats_publishes(client))?;

    figures.extend(kafka::run(&runtime, &world)?);

    for (kind, entry, value) in [
        ("state.redis", "redisHost", redis.address()),
        ("state.postgresql", "connectionString", url),
    ] {
        let output =
            Command::new(std::env::current_exe()?).args(["pool", kind, entry, &value]).output()?;
        let text = String::from_utf8(output.stdout)?;
        let kib: f64 = text.trim().parse().context(String::from_utf8(output.stderr)?)?;
        let question = format!("{kind}: memory that it takes while {CLIENTS} clients use it");
        figures.push(
            Figure::new(&question, format!("{:.1} MB", kib / 1024.0))
                .goal("at most 20 MB", kib <= 20.0 * 1024.0),
        );
    }
    Ok(figures)
}

/// `pool TYPE ENTRY VALUE`: by how many KiB this process grows when clients use such a component.
pub(crate) fn alone(arguments: &[String]) -> Result<()> {
    let [kind, entry, value] = arguments else { anyhow::bail!("usage: pool TYPE ENTRY VALUE") };
    let runtime = runtime()?;
    let _inside = runtime.enter();
    let world = TokioWorld::new();
    let memory = || memory_kib(std::process::id(), "RssAnon");
    let before = memory()?;
    let store = open_state(&world, kind, entry, value)?;
    for work in [writes(&world, &store), reads(&store)] {
        runtime.block_on(round(CLIENTS, &work))?;
    }
    println!("{}", memory()?.saturating_sub(before));
    Ok(())
}

/// Hands a component with these entries to `open`.
fn component<T>(
    world: &Arc<TokioWorld>,
    kind: &str,
    entries: &[(&str, &str)],
    open: impl FnOnce(&Settings<'_>, &ConnectorContext) -> Result<Option<T>, Issue>,
) -> Result<T> {
    let text = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: measured}}\nspec: {{type: {kind}, version: v2}}\n"
    );
    let (found, _) = outrigger_resources::parse(Path::new("measured.yaml"), text.as_bytes());
    let Some(Body::Component(component)) = found.into_iter().next().map(|found| found.body) else {
        return Err(anyhow!("this is no component: {text}"));
    };
    let values = entries.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    let context = ConnectorContext {
        world: Arc::<TokioWorld>::clone(world),
        component: "measured".into(),
        version: "v2".into(),
        declared: "measured.yaml".into(),
        app_id: "measured".into(),
        plugged: None,
        ping: std::sync::Weak::new(),
    };
    let opened = open(&Settings::new(&component, &values), &context);
    opened.map_err(|issue| anyhow!("{issue}"))?.context("no connector serves it")
}

fn open_state(
    world: &Arc<TokioWorld>,
    kind: &str,
    entry: &str,
    value: &str,
) -> Result<Arc<dyn ExternalStore>> {
    component(world, kind, &[(entry, value)], |settings, context| {
        state::open(kind, settings, context)
    })
}

fn writes(world: &Arc<TokioWorld>, store: &Arc<dyn ExternalStore>) -> Arc<Operation> {
    let world = Arc::clone(world);
    let store = Arc::clone(store);
    operation(move |key| {
        let due = soon(&world);
        let store = Arc::clone(&store);
        async move { Ok(store.apply(vec![Change::Set(Set::new(key, VALUE))], due).await?) }
    })
}

fn reads(store: &Arc<dyn ExternalStore>) -> Arc<Operation> {
    let store = Arc::clone(store);
    operation(move |key| {
        let store = Arc::clone(&store);
        async move {
            drop(store.get_many(&[key]).await?);
            Ok(())
        }
    })
}

fn publishes(
    world: &Arc<TokioWorld>,
    kind: &str,
    entry: &str,
    address: &str,
) -> Result<Arc<Operation>> {
    let broker = component(world, kind, &[(entry, address)], |settings, context| {
        pubsub::open(kind, settings, context)
    })?;
    let world = Arc::clone(world);
    Ok(operation(move |_| {
        let due = soon(&world);
        let broker = Arc::clone(&broker);
        let message = NewMessage { data: VALUE.into(), ..NewMessage::default() };
        async move { Ok(broker.publish(TOPIC, vec![message], due).await?) }
    }))
}

fn soon(world: &Arc<TokioWorld>) -> Deadline {
    Deadline::after(&**world, Duration::from_secs(10))
}

/// Changes the value and counts its version, both or neither.
fn redis_writes(connection: &MultiplexedConnection) -> Arc<Operation> {
    let connection = connection.clone();
    operation(move |key| {
        let mut connection = connection.clone();
        async move {
            let mut both = redis::pipe();
            both.atomic().hset(&key, "data", VALUE).ignore().hincr(&key, "version", 1).ignore();
            Ok(both.query_async::<()>(&mut connection).await?)
        }
    })
}

/// The value, its version and its lifetime.
fn redis_reads(connection: &MultiplexedConnection) -> Arc<Operation> {
    let connection = connection.clone();
    operation(move |key| {
        let mut connection = connection.clone();
        async move {
            let mut both = redis::pipe();
            both.cmd("HMGET").arg(&key).arg("data").arg("version").pttl(&key);
            let _found: ((Vec<u8>, Option<String>), i64) =
                both.query_async(&mut connection).await?;
            Ok(())
        }
    })
}

fn redis_appends(connection: &MultiplexedConnection) -> Arc<Operation> {
    let connection = connection.clone();
    operation(move |_| {
        let mut connection = connection.clone();
        async move {
            let mut append = redis::cmd("XADD");
            let append = append.arg("plain").arg("*").arg("data").arg(VALUE);
            Ok(append.query_async::<()>(&mut connection).await?)
        }
    })
}

fn postgres_writes(pool: &Pool) -> Arc<Operation> {
    const SET: &str = "INSERT INTO state (key, value) VALUES ($1, $2) ON CONFLICT (key) DO UPDATE \
                       SET value = $2, updated_at = now(), etag = gen_random_uuid()";
    let pool = pool.clone();
    operation(move |key| {
        let pool = pool.clone();
        async move {
            let client = pool.get().await?;
            let set = client.prepare_cached(SET).await?;
            client.execute(&set, &[&key, &VALUE]).await?;
            Ok(())
        }
    })
}

fn postgres_reads(client: &Arc<deadpool_postgres::Object>) -> Arc<Operation> {
    const GET: &str = "SELECT value, etag::text, expires_at::text FROM state \
                       WHERE key = $1 AND (expires_at IS NULL OR expires_at > now())";
    let client = Arc::clone(client);
    operation(move |key| {
        let client = Arc::clone(&client);
        async move {
            let get = client.prepare_cached(GET).await?;
            // A slow machine has not written every key.
            let row = client.query_opt(&get, &[&key]).await?;
            let _found: Option<(Vec<u8>, String)> = row.map(|row| (row.get(0), row.get(1)));
            Ok(())
        }
    })
}

fn nats_publishes(client: async_nats::Client) -> Arc<Operation> {
    let stream = async_nats::jetstream::new(client);
    operation(move |_| {
        let stream = stream.clone();
        async move {
            drop(stream.publish(TOPIC, VALUE.into()).await?.await?);
            Ok(())
        }
    })
}

/// One round of a closed loop of `clients`.
async fn round(clients: usize, work: &Arc<Operation>) -> Result<Sample> {
    let begun = Instant::now();
    let client = |number: usize| {
        let work = Arc::clone(work);
        tokio::spawn(async move {
            let mut latencies = Vec::new();
            while begun.elapsed() < ROUND {
                let key = format!("key-{}", (number * 16 + latencies.len()) % KEYS);
                let started = Instant::now();
                work(key).await?;
                latencies.push(nanoseconds(started.elapsed()));
            }
            Ok::<_, anyhow::Error>(latencies)
        })
    };
    let mut all = Vec::new();
    for task in (0..clients).map(client).collect::<Vec<_>>() {
        all.extend(task.await??);
    }
    Ok(Sample::new(all, begun.elapsed().as_secs_f64()))
}

fn compared(
    runtime: &Runtime,
    what: &str,
    ours: &Arc<Operation>,
    plain: &Arc<Operation>,
) -> Result<[Figure; 2]> {
    let measure = |clients| {
        let mut rounds = Vec::new();
        let mut summaries = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            let [ours, plain] = [ours, plain].map(|work| runtime.block_on(round(clients, work)));
            let ours = ours?;
            let plain = plain?;
            summaries[0].push((ours.rate(), ours.quantile(0.5)));
            summaries[1].push((plain.rate(), plain.quantile(0.5)));
            rounds.push((ours.rate() / plain.rate(), ours.quantile(0.5) - plain.quantile(0.5)));
        }
        let summaries = summaries.map(|all| {
            let (rates, medians) = all.into_iter().unzip();
            format!("{}, p50 {}", rate(median(rates)), time(median(medians)))
        });
        let (ratios, added) = rounds.into_iter().unzip();
        Ok::<_, anyhow::Error>((median(ratios), median(added), summaries))
    };
    let (ratio, _, [many, plainly]) = measure(CLIENTS)?;
    let many = Figure::new(&format!("{what}, {CLIENTS} clients"), many)
        .beside(format!("its plain client: {plainly}; ratio {ratio:.2}"))
        .goal("0.8 or more", ratio >= 0.8);
    let (_, added, [one, plainly]) = measure(1)?;
    let one = Figure::new(&format!("{what}, 1 client"), one)
        .beside(format!("its plain client: {plainly}; added at the median {}", time(added)))
        .goal("at most 100 us more", added <= 100e3);
    Ok([many, one])
}
