//! The client and the two apps, written as the manual recommends.

use super::{
    plan::{Order, Plan, Planted},
    system::GATEWAY_PORT,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Reply,
    app::{Incoming, subscriptions},
    http::{self, Response},
    wait,
};
use serde_json::{Value, json};
use std::{thread, time::Duration};

const SLOW_CHARGE: Duration = Duration::from_secs(3);
/// Every charge takes this long before and after its commit, so that faults hit some.
const CHARGE_PAUSE: Duration = Duration::from_millis(150);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends an order until it is accepted, and then once more in another spelling.
pub(super) fn place(order: Order) -> Result<()> {
    let Order(id) = order;
    let members = format!(
        r#""id": {id}, "customer": {}, "price": {}, "isSlow": {}"#,
        order.customer(),
        id + 1,
        order.is_slow()
    );
    for body in
        [format!(r#"{{{members}, "shipping": 4.5}}"#), format!(r#"{{"shipping":4.50,{members}}}"#)]
    {
        let attempt = || {
            let response = http::send(
                GATEWAY_PORT,
                "POST",
                "/orders",
                &[("idempotency-key", &id.to_string())],
                body.as_bytes(),
            );
            thread::sleep(Duration::from_millis(100));
            response.ok().filter(|it| it.status < 500 && it.status != 409)
        };
        let response = wait::poll(CLIENT_TIMEOUT, attempt)
            .with_context(|| format!("{order:?} is not accepted"))?;
        ensure!(response.status == 202, "{order:?}: {} {}", response.status, response.text());
    }
    Ok(())
}

/// An app, with the port of its runtime.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) runtime: u16,
    pub(super) plan: Plan,
}

impl Service {
    pub(super) fn start(self, app: &'static str, is_good: bool) -> Result<App> {
        App::start(move |request| {
            let result = match (app, &*request.path) {
                ("shop", _) => self.shop(request),
                (_, "/charge" | "/refund") if !is_good => Ok(Reply::status(self.plan.bad_status)),
                (_, "/charge") => self.charge(request),
                (_, "/refund") => self.refund(request),
                _ => Ok(Reply::status(404)),
            };
            result.unwrap_or_else(|error| Reply::status(500).body(format!("{error:#}")))
        })
    }

    fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> Result<Response> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = http::send(self.runtime, method, path, headers, body.as_bytes())?;
        ensure!(response.status < 300 || response.status == 409, "{path}: {}", response.text());
        Ok(response)
    }

    fn get(&self, path: &str) -> Result<Response> {
        self.send("GET", path, &[], &Value::Null)
    }

    fn charge(&self, request: &Incoming) -> Result<Reply> {
        let order = order_in(&request.json())?;
        if order.is_declined() {
            return Ok(Reply::status(402));
        }
        thread::sleep(if order.is_slow() { SLOW_CHARGE } else { CHARGE_PAUSE });
        self.book(
            request,
            order,
            "charge",
            request.json()["cents"].as_i64().context("no amount")?,
        )?;
        thread::sleep(CHARGE_PAUSE);
        ensure!(
            !order.stumbles() || request.header("outrigger-attempt").is_some(),
            "it has failed after its commit"
        );
        Ok(Reply::status(200))
    }

    fn refund(&self, request: &Incoming) -> Result<Reply> {
        let order = order_in(&request.json())?;
        if let Some(cents) =
            value(&self.get(&format!("/v1.0/state/accounts/charge-{}", order.0))?)["cents"].as_i64()
        {
            self.book(request, order, "refund", -cents)?;
        }
        Ok(Reply::status(200))
    }

    /// Adds an entry to the customer's account, and stores its receipt. Only the inbox id keeps that from happening twice.
    fn book(&self, request: &Incoming, order: Order, what: &str, cents: i64) -> Result<()> {
        let inbox_id = match self.plan.planted {
            Some(Planted::EffectWithoutKey) => None,
            _ => request.header("outrigger-inbox-id").or(request.header("idempotency-key")),
        };
        let entry = json!({"name": format!("{what}-{}", order.0), "id": order.0, "cents": cents});
        let receipt =
            json!({"operation": "upsert", "request": {"key": entry["name"], "value": entry}});
        self.push(("accounts", order), &entry, inbox_id, Some(receipt))
    }

    /// Appends `entry` to the list that a store has for the customer.
    fn push(
        &self,
        (store, order): (&str, Order),
        entry: &Value,
        inbox_id: Option<&str>,
        more: Option<Value>,
    ) -> Result<()> {
        let key = format!("customer-{}", order.customer());
        loop {
            let before = self.get(&format!("/v1.0/state/{store}/{key}"))?;
            let mut list = value(&before).as_array().cloned().unwrap_or_default();
            list.push(entry.clone());
            let write = json!({"key": key, "value": list, "etag": before.header("etag"), "options": {"concurrency": "first-write"}});
            let operations = Vec::from_iter(
                [json!({"operation": "upsert", "request": write})].into_iter().chain(more.clone()),
            );
            let transaction = json!({"operations": operations, "metadata": {"inboxId": inbox_id.unwrap_or_default()}});
            let path = format!("/v1.0/state/{store}/transaction");
            let response =
                http::send(self.runtime, "POST", &path, &[], transaction.to_string().as_bytes())?;
            if response.status < 300 {
                return Ok(());
            }
            ensure!(
                response.status == 409 || response.text().contains("etag"),
                "{}",
                response.text()
            );
        }
    }

    fn shop(&self, request: &Incoming) -> Result<Reply> {
        match &*request.path {
            "/dapr/subscribe" => {
                return Ok(Reply::json(&subscriptions("pubsub", &["payments", "ledger"])));
            }
            "/dapr/config" => {
                return Ok(Reply::status(200)
                    .body(format!(r#"{{"entities": ["Customer"], {}}}"#, self.plan.actors)));
            }
            "/orders" => {
                let path = format!(
                    "/v1.0-alpha1/sagas/order/start?instanceID=order-{}",
                    order_in(&request.json())?.0
                );
                self.send("POST", &path, &[], &request.json())?;
                return Ok(Reply::status(202));
            }
            "/ship" if order_in(&request.json())?.is_sold_out() => return Ok(Reply::status(422)),
            "/on/payments" => self.append(&request.json()["data"])?,
            "/on/ledger" => self.project(&request.json())?,
            path if let Some(actor) = path.strip_suffix("/method/add") => {
                let mut entries = value(&self.get(&format!("/v1.0{actor}/state/entries"))?);
                entries[request.json()["name"].as_str().context("no name")?] = request.json();
                let save = json!([{"operation": "upsert", "request": {"key": "entries", "value": entries}}]);
                ensure!(
                    self.send("POST", &format!("/v1.0{actor}/state"), &[], &save)?.status < 300
                );
            }
            path if let Some(actor) = path.strip_suffix("/method/read") => {
                return Ok(Reply::json(&value(&self.get(&format!("/v1.0{actor}/state/entries"))?)));
            }
            _ => {}
        }
        Ok(Reply::status(200))
    }

    /// The outbox also publishes the accounts, which are no entries.
    fn append(&self, data: &Value) -> Result<()> {
        let entry = data.as_str().map_or(Ok(data.clone()), serde_json::from_str)?;
        let Ok(order) = order_in(&entry) else { return Ok(()) };
        let stream = format!("/v1.0-alpha1/streams/pubsub/ledger/customer-{}", order.customer());
        let mut append =
            json!({"events": [{"id": entry["name"], "type": "booked", "data": entry}]});
        if self.plan.appends_by_version {
            append["expectedVersion"] = value(&http::send(self.runtime, "GET", &stream, &[], b"")?)
                ["version"]
                .as_u64()
                .unwrap_or(0)
                .into();
        }
        ensure!(self.send("POST", &stream, &[], &append)?.status < 300, "another append was first");
        Ok(())
    }

    fn project(&self, event: &Value) -> Result<()> {
        let entry = &event["data"];
        let order = order_in(entry)?;
        if self.plan.planted == Some(Planted::ProjectionSkips) && order.0 == 0 {
            return Ok(());
        }
        // By its place in the stream, so that a duplicate in the stream shows in the view.
        let id = format!("{}-{}", order.customer(), event["streamversion"]);
        self.push(("statestore", order), entry, Some(&id), None)?;
        let actor = format!("/v1.0/actors/Customer/{}/method/add", order.customer());
        ensure!(
            self.send("POST", &actor, &[("idempotency-key", &id)], entry)?.status < 300,
            "the first attempt is in progress"
        );
        Ok(())
    }
}

pub(super) fn value(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

fn order_in(value: &Value) -> Result<Order> {
    value["id"].as_u64().map(Order).context("no order")
}
