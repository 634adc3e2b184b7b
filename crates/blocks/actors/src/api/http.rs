//! Actors over HTTP.

use super::{
    headers::to_headers,
    messages::{ActorChange, ActorOperation, ActorReminder, ActorSchedule},
    operation::{self, Invocation, NewTimer, is_upsert},
    service::open_state,
    times::{self, Written},
};
use bytes::Bytes;
use http::{HeaderName, header::CONTENT_TYPE};
use outrigger_jobs::api::{compact, failure_policy};
use outrigger_server::{
    clock::rfc3339,
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Content, Empty, Json, WithHeaders},
        json::{parse, parse_list},
    },
    names, routes,
};
use outrigger_state::{Change, api::Scope};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// How many segments of a path come before the key: the version, `actors`, the type, the id and `state`.
const SEGMENTS_BEFORE_KEY: usize = 5;

routes! {
    /// Calls a method of an actor, which is activated if necessary. Query, headers and body are passed on.
    InvokeActor: App ANY V1 "actors/{type}/{id}/method/{method+}" {
        content: "*/*",
        answer: WithHeaders<Content>,
        handler: invoke,
    }

    /// Changes keys of an actor that is active at this runtime: all of them, or none.
    ExecuteActorStateTransaction: App WRITE V1 "actors/{type}/{id}/state" {
        json: Vec<ActorOperation<'a>>,
        answer: Empty,
        handler: save,
    }

    /// Returns a value of an actor of this app. The header `metadata.ttlExpireTime` says when it expires.
    GetActorState: Read GET V1 "actors/{type}/{id}/state/{key+}" {
        answer: Option<WithHeaders<Content>>,
        handler: get,
    }

    /// Stores a reminder for an actor of this app.
    RegisterActorReminder: App WRITE V1 "actors/{type}/{id}/reminders/{name}" {
        json: ActorSchedule<'a>,
        answer: Empty,
        handler: add_reminder,
    }

    /// Returns a reminder.
    GetActorReminder: Read GET V1 "actors/{type}/{id}/reminders/{name}" {
        answer: Json<ActorReminder>,
        handler: get_reminder,
    }

    /// Removes a reminder.
    UnregisterActorReminder: App DELETE V1 "actors/{type}/{id}/reminders/{name}" {
        answer: Empty,
        handler: delete_reminder,
    }

    /// Starts a timer, which lasts until the actor is deactivated.
    RegisterActorTimer: App WRITE V1 "actors/{type}/{id}/timers/{name}" {
        json: ActorSchedule<'a>,
        answer: Empty,
        handler: add_timer,
    }

    /// Removes a timer.
    UnregisterActorTimer: App DELETE V1 "actors/{type}/{id}/timers/{name}" {
        answer: Empty,
        handler: delete_timer,
    }
}

async fn invoke(
    x: &Exchange<'_>,
    request: Request<'_, InvokeActor>,
) -> Result<WithHeaders<Content>, Fault> {
    let [actor_type, id, method] = request.path()?;
    let body = request.bytes().await?.clone();
    let sent = Invocation {
        method: &method,
        query: x.raw_query(),
        headers: &x.parts.headers,
        body,
        deadline: x.named_deadline,
        is_http: true,
    };

    let reply = operation::call(x.host, x.trace, (&actor_type, &id), sent).await?;
    let mut headers = to_headers(&reply.headers);
    let media_type =
        headers.remove(CONTENT_TYPE).and_then(|value| value.to_str().ok().map(str::to_owned));
    Ok(WithHeaders(Content { data: reply.body, media_type }, headers))
}

async fn save(
    x: &Exchange<'_>,
    request: Request<'_, ExecuteActorStateTransaction>,
) -> Result<Empty, Fault> {
    let [actor_type, id] = request.path()?;
    let actor = (&*actor_type, &*id);
    let refused = |fault| operation::refused_save(x.host, actor, fault);

    let scope = open_state(x.host, x.trace, actor).map_err(refused)?;
    let fences = scope.fences_of(x).map_err(refused)?;
    let operations = request.json_with(parse_list).await.map_err(refused)?;
    let changes = operations.into_iter().map(|operation| change_of(&scope, operation));
    let changes = changes.collect::<Result<_, _>>().map_err(refused)?;

    operation::save(x.host, scope, actor, changes, fences, x.deadline).await?;
    Ok(Empty)
}

fn change_of(
    scope: &Scope<'_>,
    ActorOperation { operation, request, .. }: ActorOperation<'_>,
) -> Result<Change, Fault> {
    let ActorChange { key, value, etag, metadata, .. } = request.unwrap_or_default();
    let key = key.unwrap_or_default();
    let etag = etag.filter(|etag| !etag.is_empty());

    let value = if is_upsert(&operation.unwrap_or_default(), &key)? {
        let json = compact(value.map_or("null", |value| value.get()));
        Some((Bytes::from(json), Some(names::JSON.to_owned())))
    } else {
        None
    };
    scope.change(&key, value, etag, metadata.unwrap_or_default().0)
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetActorState>,
) -> Result<Option<WithHeaders<Content>>, Fault> {
    let [actor_type, id, _] = request.path()?;
    // From the raw path, so that the key keeps all its slashes.
    let key = x.path_after(SEGMENTS_BEFORE_KEY)?;
    let found = operation::get(x.host, x.trace, (&actor_type, &id), &key, x.deadline).await?;
    let Some(item) = found else { return Ok(None) };
    if item.data.is_empty() {
        return Ok(None);
    }

    let mut answer = WithHeaders::new(Content { data: item.data, media_type: None });
    if let Some(expires_at) = item.expires_at {
        answer.set(HeaderName::from_static("metadata.ttlexpiretime"), &rfc3339(expires_at));
    }
    Ok(Some(answer))
}

fn written(x: &Exchange<'_>, body: ActorSchedule<'_>) -> Result<Written, Fault> {
    // The Python SDK needs a `null` that it has sent to come back.
    let has_data_member = || {
        parse::<BTreeMap<String, &RawValue>>(x.content())
            .is_ok_and(|members| members.keys().any(|key| key.eq_ignore_ascii_case("data")))
    };
    let data = match body.content {
        None if has_data_member() => Some(RawValue::NULL),
        content => content,
    };

    Ok(Written {
        due: body.due.unwrap_or_default(),
        period: body.period.unwrap_or_default(),
        ends: body.ends.unwrap_or_default(),
        data: data.map(|data| compact(data.get()).into_bytes()).unwrap_or_default(),
        failure_policy: body.failure_policy.map(failure_policy).transpose()?,
    })
}

async fn add_reminder(
    x: &Exchange<'_>,
    request: Request<'_, RegisterActorReminder>,
) -> Result<Empty, Fault> {
    let [actor_type, id, name] = request.path()?;
    let body = request.json().await?;
    let overwrites = body.overwrite;
    operation::add_reminder(x.host, (&actor_type, &id), &name, written(x, body)?, overwrites)
        .await
        .map(|()| Empty)
}

async fn get_reminder(
    x: &Exchange<'_>,
    request: Request<'_, GetActorReminder>,
) -> Result<Json<ActorReminder>, Fault> {
    let [actor_type, id, name] = request.path()?;
    let actor = (&*actor_type, &*id);
    let job = operation::reminder(x.host, actor, &name).await?;
    Ok(Json(times::described(actor, &job)))
}

async fn delete_reminder(
    x: &Exchange<'_>,
    request: Request<'_, UnregisterActorReminder>,
) -> Result<Empty, Fault> {
    let [actor_type, id, name] = request.path()?;
    operation::delete_reminder(x.host, (&actor_type, &id), &name).await.map(|()| Empty)
}

async fn add_timer(
    x: &Exchange<'_>,
    request: Request<'_, RegisterActorTimer>,
) -> Result<Empty, Fault> {
    let [actor_type, id, name] = request.path()?;
    let mut body = request.json().await?;
    let callback = body.callback.take().unwrap_or_default();
    let timer = NewTimer { written: written(x, body)?, callback };
    operation::set_timer(x.host, (&actor_type, &id), &name, Some(timer)).await.map(|()| Empty)
}

async fn delete_timer(
    x: &Exchange<'_>,
    request: Request<'_, UnregisterActorTimer>,
) -> Result<Empty, Fault> {
    let [actor_type, id, name] = request.path()?;
    operation::set_timer(x.host, (&actor_type, &id), &name, None).await.map(|()| Empty)
}
