//! The apps of the test: each instance uses every block all the time, and a ledger checks what comes of it.

use anyhow::{Context, Result, ensure};
use dapr_durabletask::{task::OrchestrationContext, worker::TaskHubGrpcWorker};
use outrigger_tests::{
    App, Reply,
    app::subscriptions,
    http::{Connection, Response},
    node::Ports,
    wait::Stopwatch,
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

pub(super) const APPS: [&str; 2] = ["shop", "pay"];
pub(super) const PORTS: Ports = Ports { http: 3500, grpc: 50001, metrics: 9090 };
pub(super) const APP_PORT: u16 = 8080;
/// A request that takes longer has failed, and background work that takes longer is late.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);

type Use = fn(&Instance, &mut u64) -> Result<()>;

const BLOCKS: [(&str, Use); 5] = [
    ("state", Instance::increment),
    ("events", Instance::publish),
    ("locks", Instance::write_fenced),
    ("workflows", Instance::start_workflow),
    ("calls", Instance::call),
];

/// What has happened so far. Times count from the start of the test.
#[derive(Default)]
pub(super) struct Records {
    /// By instance and block, when the last request began that has succeeded.
    successes: BTreeMap<(String, &'static str), Duration>,
    /// When each request began that has failed, with its instance, its block and the cause.
    pub(super) failures: Vec<(Duration, String, &'static str, String)>,
    /// By counter, the values whose writes were acknowledged.
    counters: BTreeMap<&'static str, BTreeSet<u64>>,
    fencing_token: u64,
    /// Events and workflows that were acknowledged, and when.
    promised: BTreeMap<String, Duration>,
    /// Those that have reached their app.
    executions: BTreeSet<String>,
    /// When a job of each app was last called, and a fenced write last succeeded.
    latest: BTreeMap<String, Duration>,
    /// The guarantees that were broken.
    pub(super) violations: Vec<String>,
}

pub(super) struct Ledger {
    clock: Stopwatch,
    records: Mutex<Records>,
}

impl Ledger {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { clock: Stopwatch::start(), records: Mutex::default() })
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What has not worked for these instances at some time `since`.
    pub(super) fn troubles(&self, instances: &[&str], since: Duration) -> BTreeSet<String> {
        let records = self.records();
        let mut troubles = BTreeSet::new();
        for (at, instance, block, why) in &records.failures {
            if *at >= since && instances.contains(&&**instance) {
                troubles.insert(format!("{block} at {instance}: {why}"));
            }
        }
        for (instance, (block, _)) in
            instances.iter().flat_map(|it| BLOCKS.map(|block| (it, block)))
        {
            let last = records.successes.get(&((*instance).to_owned(), block));
            if last.is_none_or(|at| *at < since + TIMEOUT / 2) {
                troubles.insert(format!("{block} at {instance}: no answer"));
            }
        }
        let is_late =
            |(what, at): &(&String, &Duration)| **at < since && !records.executions.contains(*what);
        troubles.extend(
            records.promised.iter().find(is_late).map(|(what, _)| format!("{what} is late")),
        );
        for what in ["job of shop", "job of pay", "fenced write"] {
            if records.latest.get(what).is_none_or(|at| *at < since) {
                troubles.insert(format!("no {what}"));
            }
        }
        troubles
    }

    fn executed(&self, what: String) {
        self.records().executions.insert(what);
    }

    fn happened(&self, what: &str) {
        self.records().latest.insert(what.to_owned(), self.now());
    }

    fn promise(&self, what: String) {
        self.records().promised.insert(what, self.now());
    }

    fn check(&self, holds: bool, violation: impl FnOnce() -> String) {
        self.records().violations.extend((!holds).then(violation));
    }
}

/// An instance of an app. All its methods run on its machine.
pub(super) struct Instance {
    pub(super) name: String,
    pub(super) app: &'static str,
    ledger: Arc<Ledger>,
    /// Whether it makes requests.
    pub(super) is_active: AtomicBool,
    pub(super) is_over: AtomicBool,
}

fn send(method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Result<Response> {
    let headers = [headers, &[("content-type", "application/json")]].concat();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    Connection::open(PORTS.http)?.with_timeout(TIMEOUT)?.request(
        method,
        path,
        &headers,
        body.as_bytes(),
    )
}

/// The response, if it has one of these statuses.
fn expect(response: Result<Response>, statuses: &[u16]) -> Result<Response> {
    let response = response?;
    ensure!(statuses.contains(&response.status), "{} {}", response.status, response.text());
    Ok(response)
}

impl Instance {
    pub(super) fn new(name: &str, app: &'static str, ledger: &Arc<Ledger>) -> Arc<Self> {
        let name = name.to_owned();
        let ledger = Arc::clone(ledger);
        Arc::new(Self { name, app, ledger, is_active: false.into(), is_over: false.into() })
    }

    /// Starts the app's server, its workflow worker and its requests.
    pub(super) fn start(self: &Arc<Self>) -> Result<App> {
        for (block, request) in BLOCKS {
            let instance = Arc::clone(self);
            thread::Builder::new().spawn(move || instance.keep_using(block, request))?;
        }
        let instance = Arc::clone(self);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        thread::Builder::new().spawn(move || {
            while !instance.is_over.load(Ordering::Relaxed) {
                drop(runtime.block_on(instance.worker().start(Default::default())));
                thread::sleep(PAUSE);
            }
        })?;
        let instance = Arc::clone(self);
        App::start_on(APP_PORT, move |incoming| {
            match incoming.path.as_str() {
                "/dapr/subscribe" => return Reply::json(&subscriptions("pubsub", &["orders"])),
                "/on/orders" => instance.receive(&incoming.json()["data"]),
                "/job/tick" => instance.ledger.happened(&format!("job of {}", instance.app)),
                _ => {}
            }
            Reply::status(200)
        })
    }

    pub(super) fn schedule_job(&self) -> Result<()> {
        let job = json!({ "schedule": "@every 1s", "overwrite": true });
        expect(send("POST", "/v1.0-alpha1/jobs/tick", &[], &job), &[204]).map(drop)
    }

    fn keep_using(&self, block: &'static str, request: Use) {
        let mut count = 0;
        while !self.is_over.load(Ordering::Relaxed) {
            let begun = self.ledger.now();
            match self.is_active.load(Ordering::Relaxed).then(|| request(self, &mut count)) {
                Some(Ok(())) => {
                    self.ledger.records().successes.insert((self.name.clone(), block), begun);
                }
                Some(Err(error)) => self.ledger.records().failures.push((
                    begun,
                    self.name.clone(),
                    block,
                    format!("{error:#}"),
                )),
                None => {}
            }
            thread::sleep(PAUSE);
        }
    }

    /// Adds one to a counter, under its etag or else under `fence`. Returns whether that condition held.
    fn add(&self, key: &'static str, fence: Option<&str>) -> Result<bool> {
        let known = self.ledger.records().counters.entry(key).or_default().last().copied();
        let key_of_app = format!("/v1.0/state/statestore/{key}");
        let read = expect(send("GET", &key_of_app, &[], &Value::Null), &[200, 204])?;
        let value = read.json().as_u64();
        self.ledger
            .check(value >= known, || format!("{key} was read as {value:?} after {known:?}"));
        let next = value.unwrap_or(0) + 1;
        let mut item = json!({ "key": key, "value": next });
        if fence.is_none() {
            item["options"] = json!({ "concurrency": "first-write" });
            item["etag"] = json!(read.header("etag"));
        }
        let headers: Vec<_> = fence.map(|fence| ("if-fence", fence)).into_iter().collect();
        let saved = expect(
            send("POST", "/v1.0/state/statestore", &headers, &json!([item])),
            &[204, 409, 412],
        )?;
        let is_new = saved.status != 204
            || self.ledger.records().counters.entry(key).or_default().insert(next);
        self.ledger.check(is_new, || format!("{key} was set to {next} twice"));
        Ok(saved.status == 204)
    }

    fn increment(&self, _: &mut u64) -> Result<()> {
        self.add("counter", None).map(drop)
    }

    fn write_fenced(&self, count: &mut u64) -> Result<()> {
        *count += 1;
        let known = self.ledger.records().fencing_token;
        let owner = format!("{}-{count}", self.name);
        let lock = json!({ "resourceId": "till", "lockOwner": owner, "expiryInSeconds": 2 });
        let granted = expect(send("POST", "/v1.0-alpha1/lock/lockstore", &[], &lock), &[200])?;
        let Some(token) = granted.json()["fencingToken"].as_u64() else { return Ok(()) };
        self.ledger.check(token > known, || format!("the fencing token {token} followed {known}"));
        let mut records = self.ledger.records();
        records.fencing_token = records.fencing_token.max(token);
        drop(records);
        if self.add("fenced", Some(&format!("lockstore/till; token={token}")))? {
            self.ledger.happened("fenced write");
        }
        let unlock = json!({ "resourceId": "till", "lockOwner": owner });
        expect(send("POST", "/v1.0-alpha1/unlock/lockstore", &[], &unlock), &[200]).map(drop)
    }

    /// Publishes the next event of this instance's key, or repeats one that was not acknowledged.
    fn publish(&self, count: &mut u64) -> Result<()> {
        let key = &self.name;
        let path = format!(
            "/v1.0/publish/pubsub/orders?metadata.partitionKey={key}&metadata.messageId={key}-{count}"
        );
        expect(send("POST", &path, &[], &json!([key, count])), &[204])?;
        APPS.iter().for_each(|app| self.ledger.promise(format!("event {key} {count} for {app}")));
        *count += 1;
        Ok(())
    }

    fn receive(&self, event: &Value) {
        let key = event[0].as_str().unwrap_or_default();
        let number = event[1].as_u64().unwrap_or_default();
        let name = |number| format!("event {key} {number} for {}", self.app);
        let is_in_order =
            number == 0 || self.ledger.records().executions.contains(&name(number - 1));
        self.ledger.check(is_in_order, || format!("{} has overtaken another", name(number)));
        self.ledger.executed(name(number));
    }

    fn start_workflow(&self, count: &mut u64) -> Result<()> {
        *count += 1;
        let id = format!("{}-{count}", self.name);
        let path = format!("/v1.0/workflows/dapr/order/start?instanceID={id}");
        expect(send("POST", &path, &[], &json!(id)), &[202])?;
        self.ledger.promise(format!("ship {id}"));
        Ok(())
    }

    fn worker(&self) -> TaskHubGrpcWorker {
        let mut worker = TaskHubGrpcWorker::new(&format!("http://127.0.0.1:{}", PORTS.grpc));
        let order = async |context: OrchestrationContext| {
            let id: String = context.input()?;
            context.call_activity("step", format!("charge {id}")).await?;
            context.call_activity("step", format!("ship {id}")).await
        };
        worker.registry_mut().add_named_orchestrator("order", order);
        let ledger = Arc::clone(&self.ledger);
        worker.registry_mut().add_named_activity("step", move |_, input| {
            ledger.executed(input.unwrap_or_default().replace('"', ""));
            async { Ok(None) }
        });
        worker
    }

    fn call(&self, _: &mut u64) -> Result<()> {
        let other = APPS.iter().find(|app| **app != self.app).context("no other app")?;
        expect(send("POST", &format!("/v1.0/invoke/{other}/method/total"), &[], &json!(1)), &[200])
            .map(drop)
    }
}
