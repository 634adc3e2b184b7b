//! Answers a request by a [`Composition`]: several calls under one deadline and the client's identity, whose JSON responses make one.

use crate::{
    api::codes,
    backend::{Forward, RESPOND_WITHIN},
    headers::header_value,
    path::canonical,
    refusal::Refusal,
    rule::Composition,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use outrigger_calls::{Timeouts, body, remove_headers};
use outrigger_kernel::Deadline;
use outrigger_resources::{
    gateway as spec,
    json::{Json, without_bom},
};
use outrigger_server::{
    calls::outside::OutsideCall,
    http::{Query, Reply, read_body},
    names,
};
use percent_encoding::percent_decode_str;
use serde_json::json;
use std::collections::BTreeMap;

fn failed(part: &spec::Part, status: StatusCode) -> Refusal {
    Refusal { status, ..Refusal::new(&codes::PART, format!("the part {} has failed", part.name)) }
}

/// The variable `request`.
fn request(composition: &Composition, forward: &Forward<'_>) -> Result<Json, Refusal> {
    let found = composition.path.at(forward.path.as_str()).map_err(|_| Refusal::no_route())?;
    if ![Method::GET, Method::HEAD].contains(&forward.head.method) {
        let refusal = Refusal::new(&codes::REQUEST, "only GET is served here")
            .header(header::ALLOW, "GET, HEAD");
        return Err(Refusal { status: StatusCode::METHOD_NOT_ALLOWED, ..refusal });
    }

    let params: BTreeMap<_, _> = found
        .params
        .iter()
        .map(|(name, value)| (name, percent_decode_str(value).decode_utf8_lossy()))
        .collect();
    let mut query = BTreeMap::<_, String>::new();
    for (name, value) in Query(forward.head.uri.query().unwrap_or_default()).pairs() {
        query.entry(name).and_modify(|values| values.push(',')).or_default().push_str(&value);
    }

    let headers: BTreeMap<_, _> = forward
        .head
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())))
        .collect();
    let claims = forward.identity.map(|identity| &identity.claims);
    Ok(json!({"params": params, "query": query, "headers": headers, "claims": claims}).into())
}

pub(crate) async fn answer(
    composition: &Composition,
    forward: &mut Forward<'_>,
) -> Result<Reply, Refusal> {
    let request = request(composition, forward)?;
    // These headers are about the composed response, and would mean something else for a part.
    let is_of_whole = |name: &str| {
        ["if-", "range", "accept-encoding", "content-", names::IDEMPOTENCY_KEY]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };
    remove_headers(&mut forward.head.headers, |name| is_of_whole(name.as_str()));
    forward.head.headers.insert(header::ACCEPT, HeaderValue::from_static(names::JSON));

    let time =
        forward.rule.spec.timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(RESPOND_WITHIN);
    let deadline = Deadline::after(&*forward.host.world, time);
    let forward = &*forward;
    let scope = |parts: &BTreeMap<String, Json>| {
        Json::Object(
            [
                ("request".to_owned(), request.clone()),
                ("parts".to_owned(), Json::Object(parts.clone())),
            ]
            .into(),
        )
    };

    let mut waiting = composition.spec.parts.iter().collect::<Vec<_>>();
    let mut running = FuturesUnordered::new();
    let mut parts = BTreeMap::new();
    let mut missing = Vec::new();
    loop {
        // A part starts as soon as those that it comes after have ended.
        for part in
            waiting.extract_if(.., |part| part.after.iter().all(|name| parts.contains_key(name)))
        {
            let target = part.get.path(&scope(&parts));
            let target = target
                .inspect_err(|why| tracing::debug!(part = part.name, %why, "a part has no path"))
                .ok();
            running.push(async move { (part, get(forward, part, target, deadline).await) });
        }

        let Some((part, result)) = running.next().await else { break };
        let value = match result {
            Ok(value) => value,
            Err(_) if part.is_optional => {
                missing.push(&*part.name);
                Json::NULL
            }
            Err(refusal) => return Err(refusal),
        };
        parts.insert(part.name.clone(), value);
    }

    let result = match &composition.spec.result {
        Some(result) => result.value(&scope(&parts)).map_err(|why| {
            tracing::warn!(
                route = &*forward.rule.name,
                %why,
                "the result of a composition cannot be made"
            );
            Refusal::new(&codes::PART, "the parts do not make a response")
        })?,
        None => Json::Object(parts),
    };
    let mut reply = Reply::new(body::full(result.to_string()));
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(names::JSON));

    // Its parts may be private. A route can replace this.
    reply.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    missing.sort_unstable();
    if let Ok(degraded) = header_value(&missing.join(", "))
        && !degraded.is_empty()
    {
        reply.headers_mut().insert(HeaderName::from_static(names::DEGRADED), degraded);
    }
    Ok(reply)
}

async fn get(
    forward: &Forward<'_>,
    part: &spec::Part,
    target: Option<String>,
    deadline: Deadline,
) -> Result<Json, Refusal> {
    let host = forward.host;
    let bad = || failed(part, StatusCode::BAD_GATEWAY);
    let lacking = || {
        Refusal::new(
            &codes::REQUEST,
            format!("the request lacks a value that the part {} needs", part.name),
        )
    };

    let target = target.ok_or_else(|| if part.after.is_empty() { lacking() } else { bad() })?;
    let (path, query) =
        target.split_once('?').map_or((&*target, None), |(path, query)| (path, Some(query)));
    let path = &canonical(path).map_err(|_| bad())?;
    let timeouts = Timeouts::until(deadline).end_by(deadline);
    let timeouts = forward
        .rule
        .spec
        .backend_timeout
        .filter(|timeout| !timeout.is_zero())
        .map_or(timeouts, |timeout| timeouts.always_respond_within(timeout).announced());

    let whole = forward.call(forward.head.headers.clone(), body::empty());
    let call = OutsideCall {
        backend: &part.app,
        method: Method::GET,
        path,
        query,
        is_grpc: false,
        timeouts,
        ..whole
    };

    let reply = Box::pin(forward.send_or_shorten(call, body::empty)).await.map_err(|refusal| {
        if refusal.status == StatusCode::GATEWAY_TIMEOUT {
            failed(part, refusal.status)
        } else {
            bad()
        }
    })?;
    match reply.status() {
        StatusCode::NO_CONTENT => Ok(Json::NULL),
        status if status.is_client_error() => Err(failed(part, status)),
        status if !status.is_success() => Err(bad()),
        _ => {
            let content = read_body(host, reply.into_body(), deadline).await.map_err(|_| {
                if deadline.expired(host.world.mono()) {
                    failed(part, StatusCode::GATEWAY_TIMEOUT)
                } else {
                    bad()
                }
            })?;
            serde_json::from_slice(without_bom(&content))
                .inspect_err(|why| tracing::info!(part = part.name, %why, "a part of a composition is not JSON"))
                .map_err(|_| bad())
        }
    }
}
