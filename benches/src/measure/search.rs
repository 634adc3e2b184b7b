//! Does a search for workflow instances take longer among a million than among 10,000?

use crate::{
    process::{Folder, Server, outrigger_grpc, part},
    report::{Figure, median, time},
    store::runtime,
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use dapr_durabletask::{
    client::TaskHubGrpcClient,
    task::OrchestrationContext,
    worker::{OrchestratorResult, TaskHubGrpcWorker},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::{
    fs, thread,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

const ROUNDS: usize = 101;
/// One instance in so many fails, and one waits for an event. The others complete.
const EVERY: u64 = 20;
/// So many of the oldest failures, and the instances between them, have the tag `vip`.
const VIPS: u64 = 25;
const SETTLES_WITHIN: Duration = Duration::from_secs(600);

const DOCUMENT: &str = "
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: order}
scopes: [flows]
spec:
  tags: {order: '${input.number}', tenant: '${input.tenant}', vip: '${input.vip}'}
";

/// Each finds as many instances in both stores: a full page, or all that there are.
const SEARCHES: [&str; 10] = [
    "tag.order=42",
    "tag.order=42&order=id",
    "status=failed",
    "status=completed&name=order",
    "status=failed&tag.tenant=1",
    "status=running&tag.tenant=1",
    "status=failed&tag.vip=true",
    "waitingFor=packed",
    "failedStep=charge",
    "customStatus=paid&tag.tenant=2",
];

pub(crate) fn run() -> Result<Vec<Figure>> {
    let sizes = [part(10_000).max(1_000), part(1_000_000).max(1_000)];
    let mut stores = [Store::fill(sizes[0])?, Store::fill(sizes[1])?];
    let mut figures = Vec::new();
    for search in SEARCHES {
        let path = format!("/v1.0-alpha1/workflows?{search}&order=newest&limit=10");
        let mut took = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (store, took) in stores.iter_mut().zip(&mut took) {
                let begun = Instant::now();
                let page = store.get(&path)?;
                took.push(begun.elapsed().as_nanos() as f64);
                ensure!(page["workflows"][0].is_object(), "{search} finds nothing: {page}");
            }
        }
        let [few, many] = took.map(median);
        let question = format!("`{search}` among {} instances, a page of 10", sizes[1]);
        let beside = format!("among {}: {}; ratio {:.2}", sizes[0], time(few), many / few);
        figures.push(
            Figure::new(&question, time(many)).beside(beside).goal("at most 2x", many <= 2.0 * few),
        );
    }
    for route in ["count?status=completed", "failures"] {
        let begun = Instant::now();
        let response = stores[1].get(&format!("/v1.0-alpha1/workflows/{route}"))?;
        ensure!(response["all"] == true, "{route}: {response}");
        let question = format!("`{route}` among {} instances", sizes[1]);
        figures.push(Figure::new(&question, time(begun.elapsed().as_nanos() as f64)));
    }
    Ok(figures)
}

/// A runtime with a worker and instances.
struct Store {
    _runtime: Runtime,
    server: Server,
    wire: Option<Wire>,
    _home: Folder,
}

impl Store {
    fn fill(size: u64) -> Result<Self> {
        let runtime = runtime()?;
        let home = Folder::new()?;
        fs::create_dir(home.path().join("resources"))?;
        home.write("resources/order.yaml", DOCUMENT)?;
        let flags = ["--app-id", "flows", "--resources-path", "resources"];
        let (server, grpc) = outrigger_grpc(&home, &flags)?;
        let address = format!("http://127.0.0.1:{grpc}");
        let mut worker = TaskHubGrpcWorker::new(&address);
        worker.registry_mut().add_named_orchestrator("order", order);
        worker.registry_mut().add_named_activity("charge", |_, _| async {
            Ok(Some(serde_json::from_str::<String>("no price")?))
        });
        drop(runtime.spawn(async move { worker.start(Default::default()).await }));

        let channel = runtime.block_on(Channel::from_shared(address)?.connect())?;
        let start = async |number: u64| {
            let is_vip = number < VIPS * EVERY;
            let input = json!({"number": number, "tenant": number / EVERY % 4, "vip": is_vip});
            let mut client = TaskHubGrpcClient::from_channel(channel.clone());
            client
                .schedule_new_orchestration("order", Some(input.to_string()), None, None)
                .await
                .map(drop)
        };
        let all = stream::iter(0..size).map(start).buffer_unordered(64).try_collect::<()>();
        runtime.block_on(all).with_context(|| server.log())?;

        let mut store = Self { _runtime: runtime, server, wire: None, _home: home };
        let begun = Instant::now();
        while store.get("/v1.0-alpha1/workflows/count?status=failed")?["count"]
            != size.div_ceil(EVERY)
        {
            ensure!(begun.elapsed() < SETTLES_WITHIN, "not all have ended: {}", store.server.log());
            thread::sleep(Duration::from_millis(200));
        }
        // The connection would be closed as idle while the other store is filled.
        store.wire = None;
        Ok(store)
    }

    fn get(&mut self, path: &str) -> Result<Value> {
        let wire = match &mut self.wire {
            Some(wire) => wire,
            closed => closed.insert(Wire::open(self.server.port, Protocol::Http)?),
        };
        let status = wire.exchange(&request("GET", path, &[], b""))?;
        let response = String::from_utf8_lossy(wire.response());
        ensure!(status == 200, "{path}: {response}");
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("no body")?.1)?)
    }
}

async fn order(context: OrchestrationContext) -> OrchestratorResult {
    let input: Value = context.input()?;
    match input["number"].as_u64().unwrap_or_default() % EVERY {
        0 => context.call_activity("charge", ()).await,
        1 => {
            context.set_custom_status("paid");
            context.wait_for_external_event("packed").await
        }
        _ => Ok(None),
    }
}
