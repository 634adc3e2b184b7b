//! `GET workflows`: a page of the instances that match a search.

use super::operation::{fault, find, status, status_named};
use crate::{
    clock::rfc3339,
    errors::{Fault, catalogue, malformed},
    events::past,
    server::http::{Exchange, Reply, json::json},
};
use outrigger_kernel::Wall;
use outrigger_workflow::{Instance, Order};
use serde_json::{Value, json};
use std::borrow::Cow;

/// The maximum number of instances that are scanned for one response.
const SCANNED_MAX: usize = 100_000;

pub(super) async fn list(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let param = |name| x.query.get(name).map(Cow::into_owned);
    let (wanted, name, mut after) = (param("status"), param("name"), param("after"));
    let order = match param("order").as_deref() {
        None | Some("id") => Order::Id,
        Some("oldest") => Order::Oldest,
        Some("newest") => Order::Newest,
        Some(other) => {
            return Err(malformed(&format!("order is id, oldest or newest, not {other:?}")));
        }
    };
    let tags = x.query.prefixed("tag.");
    let time = |name| param(name).map(|text| past(&*x.host.world, &text)).transpose();
    let created = time("since")?.unwrap_or(Wall(0))..time("until")?.unwrap_or(Wall(u64::MAX));
    let limit = param("limit").and_then(|text| text.parse().ok()).unwrap_or(100_usize).max(1);
    let workflows = find(x.host, param("appID").as_deref())?;
    let status_filter = wanted.as_deref().and_then(status_named);
    // One more than the limit, to tell whether there are more.
    let (mut found, mut scanned, mut size) = (Vec::new(), 0, limit.saturating_add(1));
    let next = 'pages: loop {
        let listed = workflows.list((order, after.as_deref()), size, status_filter).await;
        let (page, more) = listed.map_err(|error| fault(&catalogue::WORKFLOW_GET, &error))?;
        let is_last = !more || page.is_empty();
        scanned += page.len();
        for (id, instance) in page {
            let at = Wall(instance.created_us / 1_000);
            if order == Order::Newest && at < created.start {
                break 'pages None;
            }
            let is_match =
                wanted.as_deref().is_none_or(|one| one.eq_ignore_ascii_case(status(&instance)))
                    && name.as_deref().is_none_or(|one| one == instance.name)
                    && created.contains(&at)
                    && tags.iter().all(|(name, value)| instance.tags.get(name) == Some(value));
            if is_match && found.len() == limit {
                break 'pages after;
            }
            found.extend(is_match.then(|| to_json(&id, &instance)));
            after = Some(order.position(&id, &instance));
        }
        if is_last || scanned >= SCANNED_MAX {
            break after.filter(|_| !is_last);
        }
        size = usize::MAX;
    };
    json(&json!({ "workflows": found, "next": next }))
}

/// An instance as an entry of a list.
fn to_json(id: &str, instance: &Instance) -> Value {
    json!({
        "instanceID": id,
        "workflowName": instance.name,
        "runtimeStatus": status(instance),
        "createdAt": rfc3339(Wall(instance.created_us / 1_000)),
        "lastUpdatedAt": rfc3339(Wall(instance.updated_us / 1_000)),
        "events": instance.events,
        "tags": instance.tags,
    })
}
