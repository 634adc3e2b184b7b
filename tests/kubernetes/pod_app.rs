//! The app in the pods of the tests. It records requests, and lets a test outside the pod use the sidecar.
//!
//! | path | response |
//! |---|---|
//! | `/sidecar/REST` | that of the sidecar for `/REST`; 502 if the sidecar is down |
//! | `/seen/REST` | the requests for `/REST` so far |
//! | `/dapr/subscribe`, `/dapr/config` | the variables `SUBSCRIPTIONS` and `ACTORS` |
//! | `/slow` | as below, after 12 seconds |
//! | any other | a description of the request, which also acknowledges an event |

use anyhow::Result;
use nix::sys::signal::{SigSet, Signal};
use outrigger_tests::{App, Reply, app::Incoming, http};
use serde_json::{Map, Value, json};
use std::{
    env, fs,
    net::Ipv4Addr,
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

const NAMESPACE_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// Headers that describe one connection, and are not passed on.
const HOP_HEADERS: [&str; 4] = ["connection", "content-length", "host", "transfer-encoding"];
/// Longer than a runtime drains by default.
const SLOW: Duration = Duration::from_secs(12);

fn main() -> Result<()> {
    // The first process of a container ignores the signal unless it asks for it.
    let stop = SigSet::from(Signal::SIGTERM);
    stop.thread_block()?;
    let port: u16 = variable("PORT", "8080").parse()?;
    let seen = Mutex::default();
    let _app = App::start_at((Ipv4Addr::UNSPECIFIED, port).into(), move |request| {
        respond(request, &seen)
    })?;
    stop.wait()?;
    Ok(())
}

fn variable(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

fn respond(request: &Incoming, seen: &Mutex<Vec<Value>>) -> Reply {
    if let Some(path) = request.path.strip_prefix("/sidecar") {
        return forward(request, path)
            .unwrap_or_else(|error| Reply::status(502).body(format!("{error:#}")));
    }
    let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = request.path.strip_prefix("/seen") {
        return Reply::json(&seen.iter().filter(|seen| seen["path"] == path).cloned().collect());
    }
    let body = match request.path.as_str() {
        "/dapr/subscribe" => variable("SUBSCRIPTIONS", "[]"),
        "/dapr/config" => variable("ACTORS", "{}"),
        _ => {
            let description = describe(request);
            seen.push(description.clone());
            description.to_string()
        }
    };
    drop(seen);
    if request.path == "/slow" {
        thread::sleep(SLOW);
    }
    Reply::status(200).with("content-type", "application/json").body(body)
}

fn describe(request: &Incoming) -> Value {
    let headers: Map<String, Value> =
        request.headers.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    let body: Value = serde_json::from_slice(&request.body)
        .unwrap_or_else(|_| String::from_utf8_lossy(&request.body).into());
    json!({
        "status": "SUCCESS",
        "pod": variable("HOSTNAME", ""),
        "namespace": fs::read_to_string(NAMESPACE_FILE).ok(),
        "method": request.method,
        "path": request.path,
        "headers": headers,
        "body": body,
    })
}

fn forward(request: &Incoming, path: &str) -> Result<Reply> {
    let headers = request.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let headers: Vec<_> = headers.filter(|(name, _)| !HOP_HEADERS.contains(name)).collect();
    let port = variable("DAPR_HTTP_PORT", "3500").parse()?;
    let mut response = http::send(port, &request.method, path, &headers, &request.body)?;
    response.headers.retain(|(name, _)| !HOP_HEADERS.contains(&name.as_str()));
    Ok(Reply { status: response.status, headers: response.headers, body: response.body })
}
