//! Actors over HTTP.

use super::{
    headers::to_headers,
    messages::{ActorChange, ActorOperation, ActorReminder, ActorSchedule},
    operation::{self, Invocation, is_upsert},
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
use serde_json::value::RawValue;
use std::collections::BTreeMap;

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
    let refused = |fault| operation::refused_save(x.host, (&actor_type, &id), fault);
    let scope = open_state(x.host, x.trace, (&actor_type, &id)).map_err(refused)?;
    let fences = scope.fences_of(x).map_err(refused)?;
    let change = |ActorOperation { operation, request, .. }: ActorOperation<'_>| {
        let ActorChange { key, value, etag, metadata, .. } = request.unwrap_or_default();
        let key = key.unwrap_or_default();
        let etag = etag.filter(|etag| !etag.is_empty());
        let value = || {
            (
                Bytes::from(compact(value.map_or("null", |value| value.get()))),
                Some(names::JSON.to_owned()),
            )
        };

        scope.change(
            &key,
            is_upsert(&operation.unwrap_or_default(), &key)?.then(value),
            etag,
            metadata.unwrap_or_default().0,
        )
    };

    let changes = request
        .json_with(parse_list)
        .await
        .and_then(|all| all.into_iter().map(change).collect())
        .map_err(refused)?;
    operation::save(x.host, scope, (&actor_type, &id), changes, fences, x.deadline)
        .await
        .map(|()| Empty)
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetActorState>,
) -> Result<Option<WithHeaders<Content>>, Fault> {
    let [actor_type, id, _] = request.path()?;
    let key = x.path_after(5)?;
    let found = operation::get(x.host, x.trace, (&actor_type, &id), &key, x.deadline).await?;
    Ok(found.filter(|item| !item.data.is_empty()).map(|item| {
        let mut answer = WithHeaders::new(Content { data: item.data, media_type: None });
        item.expires_at.into_iter().for_each(|at| {
            answer.set(HeaderName::from_static("metadata.ttlexpiretime"), &rfc3339(at))
        });
        answer
    }))
}

fn written(x: &Exchange<'_>, body: ActorSchedule<'_>) -> Result<Written, Fault> {
    // The Python SDK needs a `null` that it has sent to come back.
    let is_null = || {
        parse::<BTreeMap<String, &RawValue>>(x.content())
            .is_ok_and(|all| all.keys().any(|key| key.eq_ignore_ascii_case("data")))
    };
    let data = body.content.or_else(|| is_null().then_some(RawValue::NULL));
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
    Ok(Json(times::described(
        (&actor_type, &id),
        &operation::reminder(x.host, (&actor_type, &id), &name).await?,
    )))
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
    operation::set_timer(x.host, (&actor_type, &id), &name, Some((written(x, body)?, callback)))
        .await
        .map(|()| Empty)
}

async fn delete_timer(
    x: &Exchange<'_>,
    request: Request<'_, UnregisterActorTimer>,
) -> Result<Empty, Fault> {
    let [actor_type, id, name] = request.path()?;
    operation::set_timer(x.host, (&actor_type, &id), &name, None).await.map(|()| Empty)
}
