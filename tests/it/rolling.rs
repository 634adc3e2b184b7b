//! Restarting one of two instances under load loses no call: the leaving instance deregisters before it stops
//! responding, and finishes its calls in flight.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http::Connection, ports, wait};
use serde_json::json;
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// An app with slow responses, so that there always are calls in flight.
fn slow(name: &'static str) -> Result<App> {
    App::start(move |incoming| {
        if incoming.path.starts_with("/dapr/") {
            return Reply::json(&json!([]));
        }
        thread::sleep(Duration::from_millis(20));
        Reply::json(&json!({ "app": name }))
    })
}

/// The results that the callers saw.
#[derive(Default)]
struct Tally {
    over: AtomicBool,
    answered: AtomicUsize,
    by_app: Mutex<BTreeMap<String, usize>>,
    failed: Mutex<Vec<String>>,
}

impl Tally {
    /// Calls continuously, with a method that is not retried by default.
    fn call(&self, port: u16) -> Result<()> {
        let mut connection = Connection::open(port)?;
        while !self.over.load(Ordering::Acquire) {
            let answer =
                connection.request("POST", "/v1.0/invoke/cart/method/order", &[], b"{}")?;
            if answer.status == 200 {
                let app = answer.json()["app"].as_str().unwrap_or_default().to_owned();
                *lock(&self.by_app).entry(app).or_default() += 1;
                self.answered.fetch_add(1, Ordering::AcqRel);
            } else {
                lock(&self.failed).push(format!("{answer:?}"));
            }
        }
        Ok(())
    }

    fn wait_for(&self, more: usize) {
        let before = self.answered.load(Ordering::Acquire);
        wait::eventually("calls that are answered", || {
            (self.answered.load(Ordering::Acquire) >= before + more).then_some(())
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `cart` from eight threads through `front` while `change` runs; returns their results.
fn under_load(front: &Node, change: impl FnOnce(&Tally) -> Result<()>) -> Result<Tally> {
    let tally = Tally::default();
    let port = front.ports.http;
    thread::scope(|scope| {
        let callers: Vec<_> = (0..8).map(|_| scope.spawn(|| tally.call(port))).collect();
        tally.wait_for(50);
        let changed = change(&tally);
        tally.over.store(true, Ordering::Release);
        for caller in callers {
            caller.join().map_err(|_| anyhow::anyhow!("a caller panicked"))??;
        }
        changed
    })?;
    Ok(tally)
}

#[test]
fn a_rolling_restart_under_load_loses_no_call() -> Result<()> {
    let data = Folder::new("rolling")?;
    let one = slow("one")?;
    let two = slow("two")?;
    let start = |app: &App| Start::sidecar("cart").data(data.path()).app_port(app.port).ready();
    let front = Start::sidecar("front").data(data.path()).ready()?;
    let mut first = start(&one)?;
    let mut second = start(&two)?;
    eventually("cart", || {
        let answer = front.get("/v1.0/invoke/cart/method/x").ok()?;
        (answer.status == 200).then_some(())
    });
    let tally = under_load(&front, |tally| {
        for _ in 0..2 {
            for (node, app) in [(&mut first, &one), (&mut second, &two)] {
                let ended = node.stop()?;
                ensure!(ended.success(), "{ended:?}");
                tally.wait_for(50);
                *node = start(app)?;
                tally.wait_for(50);
            }
        }
        Ok(())
    })?;
    let failed = lock(&tally.failed).clone();
    ensure!(failed.is_empty(), "{} calls were lost, such as {}", failed.len(), failed[0]);
    let by_app = lock(&tally.by_app).clone();
    ensure!(by_app.len() == 2 && by_app.values().all(|count| *count > 50), "{by_app:?}");
    Ok(())
}

/// An app that exits immediately when it is asked to, even with calls in flight.
const HASTY: &str = "\
import http.server, os, sys, time
class H(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_POST(self):
        self.rfile.read(int(self.headers.get('content-length', 0)))
        time.sleep(0.05)
        body = b'{\"app\": \"%s\"}' % sys.argv[1].encode()
        self.send_response(200)
        self.send_header('content-length', str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    do_GET = do_POST
    def log_message(self, *a): pass
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['APP_PORT'])), H).serve_forever()
";

#[test]
fn an_app_is_stopped_only_after_its_calls_have_drained() -> Result<()> {
    let data = Folder::new("rolling-hasty")?;
    let start = |name: &str| {
        let command = ["python3", "-c", HASTY, name].map(OsStr::new);
        let port = ports::free();
        Start::run("cart", &command)
            .data(data.path())
            .environment("APP_PORT", port.to_string())
            .app_port(port)
            .ready()
    };
    let front = Start::sidecar("front").data(data.path()).ready()?;
    let mut first = start("one").context("the first")?;
    let second = start("two").context("the second")?;
    eventually("cart", || {
        let answer = front.get("/v1.0/invoke/cart/method/x").ok()?;
        (answer.status == 200).then_some(())
    });
    let tally = under_load(&front, |tally| {
        first.signal(Signal::SIGTERM)?;
        first.wait(wait::SOON)?;
        tally.wait_for(50);
        Ok(())
    })?;
    drop(second);
    let failed = lock(&tally.failed).clone();
    ensure!(failed.is_empty(), "{} calls were lost, such as {}", failed.len(), failed[0]);
    Ok(())
}

const FOR_EVER: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: patient}
spec:
  policies:
    retries:
      forEver: {policy: constant, duration: 200ms, maxRetries: -1}
  targets:
    apps:
      cart: {retry: forEver}
";

/// The number of callers, and the interval of each one's calls: 200 calls a second, whether or not earlier ones have
/// completed.
const CALLERS: u32 = 100;
const EACH: Duration = Duration::from_millis(500);

/// Makes calls on schedule until `over`, each with a unique name. Returns their number, and the failed ones.
fn order(port: u16, caller: u32, over: &AtomicBool) -> Result<(usize, Vec<String>)> {
    let began = wait::Stopwatch::start();
    let mut connection = Connection::open(port)?;
    let mut made = 0;
    let mut failed = Vec::new();
    while !over.load(Ordering::Acquire) {
        let due = EACH * u32::try_from(made)? + EACH * caller / CALLERS;
        thread::sleep(due.saturating_sub(began.elapsed()));
        let path = format!("/v1.0/invoke/cart/method/order/{caller}-{made}");
        let answer = connection.request("POST", &path, &[], b"{}")?;
        made += 1;
        if answer.status != 200 {
            failed.push(format!("{path}: {answer:?}"));
        }
    }
    Ok((made, failed))
}

#[test]
fn the_only_instance_restarts_under_load_and_a_retry_policy_gets_every_call_through_once()
-> Result<()> {
    let data = Folder::new("rolling-alone")?;
    let app = App::start(|incoming| match incoming.path.starts_with("/dapr/") {
        true => Reply::json(&json!([])),
        false => {
            thread::sleep(Duration::from_millis(5));
            Reply::json(&json!({}))
        }
    })?;
    let start = || Start::sidecar("cart").data(data.path()).app_port(app.port).ready();
    let front = Start::sidecar("front").data(data.path()).resource("policy.yaml", FOR_EVER);
    let front = front.ready()?;
    let mut cart = start()?;
    eventually("cart", || {
        let answer = front.get("/v1.0/invoke/cart/method/x").ok()?;
        (answer.status == 200).then_some(())
    });
    let over = AtomicBool::new(false);
    let port = front.ports.http;
    let callers = thread::scope(|scope| {
        let call = |caller| {
            scope.spawn({
                let over = &over;
                move || order(port, caller, over)
            })
        };
        let callers: Vec<_> = (0..CALLERS).map(call).collect();
        let restarted = (0..2).try_for_each(|_| {
            thread::sleep(Duration::from_secs(1));
            let ended = cart.stop()?;
            ensure!(ended.success(), "{ended:?}");
            // Calls made meanwhile wait.
            thread::sleep(Duration::from_secs(1));
            cart = start()?;
            Ok(())
        });
        thread::sleep(Duration::from_secs(1));
        over.store(true, Ordering::Release);
        let callers = callers
            .into_iter()
            .map(|caller| caller.join().map_err(|_| anyhow::anyhow!("a caller panicked"))?);
        let callers = callers.collect::<Result<Vec<_>>>();
        restarted.and(callers)
    })?;
    let made: usize = callers.iter().map(|(made, _)| made).sum();
    let failed: Vec<&String> = callers.iter().flat_map(|(_, failed)| failed).collect();
    ensure!(failed.is_empty(), "{} of {made} calls were lost, such as {}", failed.len(), failed[0]);
    let mut arrived: Vec<String> = app.seen().into_iter().map(|incoming| incoming.path).collect();
    arrived.retain(|path| path.starts_with("/order/"));
    arrived.sort_unstable();
    let count = arrived.len();
    arrived.dedup();
    ensure!(
        (count, arrived.len()) == (made, made),
        "{made} made, {count} arrived, {} of them once",
        arrived.len()
    );
    Ok(())
}
