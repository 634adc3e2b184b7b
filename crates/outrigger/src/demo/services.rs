//! The four services of the order system. Each step is idempotent, because it may be retried.
//!
//! ```text
//!   load -HTTP-> gateway -call-> orders -starts-> the order's workflow -calls-> inventory, payments
//!                                   ^                     |
//!                                   +--event-- shipping <-event
//! ```
//!
//! The pattern is the same in every step: do the work in ONE state transaction that fails if it was done before, then
//! answer or acknowledge. A kill between the two repeats a step that changes nothing.

use super::{
    ACCOUNTS, ITEMS, STOCK_AT_START, ledger_key, order,
    steps::{EVENT, STEPS, StartLog, Step},
    web::{Dapr, StateWrite, TRACEPARENT},
};
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use outrigger_kernel::World;
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::{Mutex, MutexGuard},
};

/// No body in the demo is larger.
const BODY_BYTES_MAX: usize = 1024 * 1024;

pub(super) const NAMES: [&str; 4] = ["orders", "inventory", "payments", "shipping"];
/// How often a step tries its state transaction, which can conflict with that of a killed predecessor.
const TRIES_MAX: u32 = 10;

/// Runs service `name` until the process is killed. Ports come from the environment the runtime gives its apps.
pub(crate) async fn run(name: &str, world: Arc<dyn World>) -> Result<()> {
    let Some(name) = NAMES.into_iter().find(|known| *known == name) else {
        bail!("there is no demo service '{name}'; there are {}", NAMES.join(", "));
    };
    let folder = PathBuf::from(std::env::var_os("DEMO_FOLDER").context("DEMO_FOLDER is not set")?);
    std::fs::write(folder.join(format!("{name}.pid")), std::process::id().to_string())?;

    let starts = StartLog::open(&folder)?;
    let dapr = Dapr::new(port("DAPR_HTTP_PORT")?, world.clone());
    let stocks = ITEMS.iter().map(|item| format!("stock-{item}"));
    let shared = stocks.chain((0..ACCOUNTS).map(|account| format!("ledger-{account}")));
    let locks = shared.map(|key| (key, Mutex::new(()))).collect();
    let service =
        Arc::new(Service { name, starts, locks, dapr: dapr.clone(), world: world.clone() });
    let served = serve(port("APP_PORT")?, service, world);
    if name != "orders" {
        return served.await;
    }
    let worker = order::work(port("DAPR_GRPC_PORT")?, dapr);
    tokio::try_join!(served, worker).map(drop)
}

fn port(variable: &str) -> Result<u16> {
    let text = std::env::var(variable).with_context(|| format!("{variable} is not set"))?;
    text.parse().with_context(|| format!("{variable}={text} is not a port"))
}

pub(super) struct Service {
    name: &'static str,
    starts: StartLog,
    /// One for each key that many orders change. Without them, the conflicts in a backlog grow with its square.
    locks: BTreeMap<String, Mutex<()>>,
    dapr: Dapr,
    world: Arc<dyn World>,
}

impl Service {
    /// Handles one request.
    pub(super) async fn handle(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        let topic = match self.name {
            "orders" => "order-shipped",
            "shipping" => "order-paid",
            _ => "",
        };
        let method = path.trim_start_matches('/');
        let step = STEPS.iter().find(|step| (step.service, step.method) == (self.name, method));
        let response = match (self.name, method, step) {
            (_, EVENT, _) if id(&body["data"]).is_err() => {
                Ok((StatusCode::OK, json!({ "status": "DROP" })))
            }
            (.., Some(step)) => self.run_step(step, body).await,
            ("orders", "place", _) => self.place(body).await,
            (_, "dapr/subscribe", _) if !topic.is_empty() => {
                let topic = json!({ "pubsubname": "events", "topic": topic, "route": "/event", "deadLetterTopic": "dead-letters" });
                Ok((StatusCode::OK, json!([topic])))
            }
            _ => Ok((StatusCode::NOT_FOUND, json!({ "error": "no such method" }))),
        };

        // After an error response, an event is redelivered and a workflow step is retried.
        let failed =
            |error: anyhow::Error| (StatusCode::BAD_GATEWAY, json!({ "error": error.to_string() }));
        response.unwrap_or_else(failed)
    }

    /// Records the start of a step, takes its time, and applies it. A conflict is retried here, so that only the
    /// runtime decides how often a step starts.
    async fn run_step(&self, step: &Step, body: &Value) -> Result<Reply> {
        let (order, event) =
            if step.method == EVENT { (&body["data"], id(body)?) } else { (body, "") };
        self.starts.record(self.world.wall(), step, id(order)?, event)?;
        self.world.sleep(step.takes).await;

        let mut tries = 1;
        loop {
            match self.apply(step, order).await {
                Err(_) if tries < TRIES_MAX => tries += 1,
                reply => return reply,
            }
            let pause_ms = self.world.random() % (10 * u64::from(tries));
            self.world.sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    async fn apply(&self, step: &Step, order: &Value) -> Result<Reply> {
        match (step.service, step.method) {
            ("inventory", "reserve") => self.reserve(order).await,
            ("inventory", "release") => self.release(order).await,
            ("payments", "charge") => self.charge(order).await,
            ("orders", "ship") => self.dapr.publish("order-paid", order).await.map(|()| success()),
            ("orders", "cancel") => self.end(order, "cancelled").await,
            ("orders", EVENT) => self.end(order, "shipped").await,
            ("shipping", EVENT) => self.ship(order).await,
            _ => bail!("no service has the step '{}'", step.name),
        }
    }

    /// Saves the order and starts its workflow, each unless it is done already. The caller may retry until it succeeds.
    async fn place(&self, order: &Value) -> Result<Reply> {
        let key = format!("order-{}", id(order)?);
        if self.dapr.state(&key).await?.is_none() {
            let mut value = order.clone();
            value["status"] = json!("placed");
            value["placed_at_ms"] = json!(self.world.wall().0);
            // A conflict can mean that a duplicate of this request won; the retry then finds the order.
            self.write(&[StateWrite::new(&key, value)]).await?;
        } else if self.dapr.has_workflow(id(order)?).await? {
            // Starting a workflow that has ended would run it again.
            return Ok(success());
        }

        // The SDK does not give an activity its trace, so that travels in the input.
        let mut input = order.clone();
        input["traceparent"] = TRACEPARENT.try_with(String::clone).unwrap_or_default().into();
        self.dapr.start_workflow(order::WORKFLOW, id(order)?, &input).await?;
        Ok(success())
    }

    /// The reservation and the lowered stock are one transaction, so stock is never taken twice.
    async fn reserve(&self, order: &Value) -> Result<Reply> {
        let done = format!("reservation-{}", id(order)?);
        if self.dapr.state(&done).await?.is_some() {
            return Ok(success());
        }
        let quantity = order["quantity"].as_i64().unwrap_or(0);
        let reservation = StateWrite::new(&done, json!({ "quantity": quantity }));
        self.take(order, quantity, reservation).await
    }

    /// Undoes a reservation. Its record stays, with quantity 0, so that a late duplicate of the reservation does
    /// nothing.
    async fn release(&self, order: &Value) -> Result<Reply> {
        let done = format!("reservation-{}", id(order)?);
        let reservation = self.dapr.state(&done).await?;
        let held = reservation.as_ref().and_then(|(held, _)| held["quantity"].as_i64());
        let held = held.unwrap_or(0);
        if held == 0 {
            return Ok(success());
        }
        let empty = StateWrite::new(&done, json!({ "quantity": 0 })).over(reservation);
        self.take(order, -held, empty).await
    }

    /// Takes `quantity` from the stock of the order's item, together with `record`.
    async fn take(&self, order: &Value, quantity: i64, record: StateWrite) -> Result<Reply> {
        let key = format!("stock-{}", order["item"].as_str().unwrap_or("unknown"));
        let _alone = self.lock(&key).await?;
        let stock = self.dapr.state(&key).await?;
        let left = stock.as_ref().map_or(STOCK_AT_START, |(v, _)| v.as_i64().unwrap_or(0));
        self.write(&[record, StateWrite::new(&key, json!(left - quantity)).over(stock)]).await
    }

    /// The charge and the ledger line are one transaction, so no customer is charged twice.
    async fn charge(&self, order: &Value) -> Result<Reply> {
        let id = id(order)?;
        let amount = order["amount_cents"].as_i64().unwrap_or(0);
        let done = format!("charge-{id}");
        if order["card"] == "expired" {
            return Ok((StatusCode::OK, json!({ "refused": "the card has expired" })));
        }
        if self.dapr.state(&done).await?.is_some() {
            return Ok(success());
        }

        let account = ledger_key(id);
        let _alone = self.lock(&account).await?;
        let ledger = self.dapr.state(&account).await?;
        let sum = |name: &str| ledger.as_ref().and_then(|(v, _)| v[name].as_i64()).unwrap_or(0);
        let line = json!({ "count": sum("count") + 1, "total_cents": sum("total_cents") + amount });
        let charge = StateWrite::new(&done, json!({ "amount_cents": amount }));
        self.write(&[charge, StateWrite::new(&account, line).over(ledger)]).await
    }

    /// Records the shipment unless it is recorded already, and publishes it.
    async fn ship(&self, order: &Value) -> Result<Reply> {
        let done = format!("shipment-{}", id(order)?);
        if self.dapr.state(&done).await?.is_none() {
            let shipment = json!({ "item": order["item"], "quantity": order["quantity"] });
            self.write(&[StateWrite::new(&done, shipment)]).await?;
        }
        self.dapr.publish("order-shipped", order).await?;
        Ok(success())
    }

    /// Sets the final status of the order.
    async fn end(&self, order: &Value, status: &str) -> Result<Reply> {
        let key = format!("order-{}", id(order)?);
        let (mut order, etag) = self.dapr.state(&key).await?.context("no such order")?;
        if order["status"] == status {
            return Ok(success());
        }
        order["status"] = json!(status);
        order["ended_at_ms"] = json!(self.world.wall().0);
        self.write(&[StateWrite::new(&key, order).over(Some((Value::Null, etag)))]).await
    }

    async fn lock(&self, key: &str) -> Result<MutexGuard<'_, ()>> {
        Ok(self.locks.get(key).with_context(|| format!("there is no {key}"))?.lock().await)
    }

    async fn write(&self, writes: &[StateWrite]) -> Result<Reply> {
        if !self.dapr.write_together(writes).await? {
            bail!("another writer was first");
        }
        Ok(success())
    }
}

type Reply = (StatusCode, Value);

fn success() -> Reply {
    (StatusCode::OK, json!({}))
}

fn id(order_or_event: &Value) -> Result<&str> {
    order_or_event["id"].as_str().context("the id is missing")
}

/// Serves `service` on loopback `port` until the process ends.
async fn serve(port: u16, service: Arc<Service>, world: Arc<dyn World>) -> Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let service = service.clone();
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(
            TokioIo::new(stream),
            service_fn(move |request| respond(service.clone(), request)),
        );
        // Connection errors are expected, since the demo kills peers in mid-request.
        drop(world.spawn("demo connection", Box::pin(async move { drop(connection.await) })));
    }
}

async fn respond(
    service: Arc<Service>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>> {
    let path = request.uri().path().to_owned();
    let trace = request.headers().get("traceparent").and_then(|value| value.to_str().ok());
    let trace = trace.unwrap_or_default().to_owned();
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| anyhow!(error))?.to_bytes();
    let body = serde_json::from_slice(&body).unwrap_or_default();
    let (status, reply) = TRACEPARENT.scope(trace, service.handle(&path, &body)).await;
    Ok(Response::builder()
        .status(status)
        .header("content-type", "application/json")
        .body(Full::new(reply.to_string().into()))?)
}
