//! Actors over gRPC.

use super::{
    codes,
    faults::of_store,
    headers::{find_header, to_headers},
    operation::{self, Invocation, NewTimer, hosting, is_upsert},
    service::open_state,
    stream::data_as_any,
    subscribe::subscribe,
    times::{self, Written},
};
use crate::{Header, Reminder, ReminderPage};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, header::CONTENT_TYPE};
use outrigger_jobs::{Job, api::failure_policy_of};
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::{
    clock::rfc3339,
    errors::Fault,
    grpc::{Answer, Call, Rpc, rpc},
    names,
};
use tonic::{Request, Response};

/// How many reminders are removed at once.
const DELETED_AT_ONCE: usize = 64;

pub(crate) static RPCS: &[Rpc] = &[
    rpc("InvokeActor", "actors", |x, request| x.unary(request, invoke)),
    rpc("GetActorState", "actors", |x, request| x.unary(request, get)),
    rpc("ExecuteActorStateTransaction", "actors", |x, request| x.unary(request, save)),
    rpc("RegisterActorReminder", "actors", |x, request| x.unary(request, add_reminder)),
    rpc("GetActorReminder", "actors", |x, request| x.unary(request, get_reminder)),
    rpc("ListActorReminders", "actors", |x, request| x.unary(request, list_reminders)),
    rpc("UnregisterActorReminder", "actors", |x, request| x.unary(request, delete_reminder)),
    rpc("UnregisterActorRemindersByType", "actors", |x, request| {
        x.unary(request, delete_reminders)
    }),
    rpc("RegisterActorTimer", "actors", |x, request| x.unary(request, add_timer)),
    rpc("UnregisterActorTimer", "actors", |x, request| x.unary(request, delete_timer)),
    // A message over the limit ends the stream, and with it the turns of all actors. So a large result is refused only once it is read.
    rpc("SubscribeActorEventsAlpha1", "actors", |x, request| x.both_streaming(request, subscribe))
        .of_many(),
];

async fn invoke(
    x: Call,
    request: Request<pb::InvokeActorRequest>,
) -> Answer<pb::InvokeActorResponse> {
    let (of_call, _, sent) = request.into_parts();
    let headers: Vec<_> = sent
        .metadata
        .into_iter()
        .map(|(name, value)| Header { name, value: value.into() })
        .collect();
    let mut headers = to_headers(&headers);
    headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static(names::JSON));
    for name in [super::CHAIN_HEADER, names::IDEMPOTENCY_KEY] {
        if let Some(value) = find_header(of_call.as_ref(), name) {
            headers.entry(name).or_insert(value.clone());
        }
    }

    let call = Invocation {
        method: &sent.method,
        query: "",
        headers: &headers,
        body: sent.data,
        deadline: x.named_deadline,
        is_http: false,
    };

    let reply =
        operation::call(&x.host, &x.trace, (&sent.actor_type, &sent.actor_id), call).await?;
    let mut response = Response::new(pb::InvokeActorResponse { data: reply.body });
    if reply.headers.iter().any(|header| header.name == names::IDEMPOTENT_REPLAYED) {
        response
            .metadata_mut()
            .as_mut()
            .insert(names::IDEMPOTENT_REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

async fn get(
    x: Call,
    request: Request<pb::GetActorStateRequest>,
) -> Answer<pb::GetActorStateResponse> {
    let pb::GetActorStateRequest { actor_type, actor_id, key } = request.into_inner();
    let found =
        operation::get(&x.host, &x.trace, (&actor_type, &actor_id), &key, x.deadline).await?;
    let expiry = found
        .as_ref()
        .and_then(|item| Some((names::TTL_EXPIRE_TIME.to_owned(), rfc3339(item.expires_at?))));
    Ok(Response::new(pb::GetActorStateResponse {
        data: found.map(|item| item.data).unwrap_or_default(),
        metadata: expiry.into_iter().collect(),
    }))
}

async fn save(x: Call, request: Request<pb::ExecuteActorStateTransactionRequest>) -> Answer<()> {
    let fences = outrigger_state::api::header_fences(&x.host, request.metadata().as_ref());
    let pb::ExecuteActorStateTransactionRequest { actor_type, actor_id, operations } =
        request.into_inner();
    let refused = |fault| operation::refused_save(&x.host, (&actor_type, &actor_id), fault);
    let scope = open_state(&x.host, &x.trace, (&actor_type, &actor_id)).map_err(refused)?;
    let fences = fences.map_err(refused)?;
    let change = |operation: pb::TransactionalActorStateOperation| {
        let value = is_upsert(&operation.operation_type, &operation.key)?
            .then(|| (operation.value.unwrap_or_default().value.into(), None));
        scope.change(&operation.key, value, None, operation.metadata)
    };
    let changes = operations.into_iter().map(change).collect::<Result<_, _>>().map_err(refused)?;
    Ok(Response::new(
        operation::save(&x.host, scope, (&actor_type, &actor_id), changes, fences, x.deadline)
            .await?,
    ))
}

/// Bytes become a JSON string, in base64.
fn written([due, period, ends]: [String; 3], data: &[u8]) -> Written {
    let data = if data.is_empty() {
        Vec::new()
    } else {
        format!("\"{}\"", STANDARD.encode(data)).into_bytes()
    };
    Written { due, period, ends, data, failure_policy: None }
}

async fn add_reminder(x: Call, request: Request<pb::RegisterActorReminderRequest>) -> Answer<()> {
    let request = request.into_inner();
    let written = Written {
        failure_policy: request.failure_policy.as_ref().map(failure_policy_of),
        ..written([request.due_time, request.period, request.ttl], &request.data)
    };
    Ok(Response::new(
        operation::add_reminder(
            &x.host,
            (&request.actor_type, &request.actor_id),
            &request.name,
            written,
            request.overwrite,
        )
        .await?,
    ))
}

fn described(actor: (&str, &str), job: &Job) -> pb::ActorReminder {
    let described = times::described(actor, job);
    pb::ActorReminder {
        actor_type: described.actor_type,
        actor_id: described.id,
        due_time: described.due_time,
        period: described.period,
        data: data_as_any(job),
        ttl: described.ttl,
    }
}

async fn get_reminder(
    x: Call,
    request: Request<pb::GetActorReminderRequest>,
) -> Answer<pb::GetActorReminderResponse> {
    let asked = request.into_inner();
    let actor = (&*asked.actor_type, &*asked.actor_id);
    let pb::ActorReminder { actor_type, actor_id, due_time, period, data, ttl } =
        described(actor, &operation::reminder(&x.host, actor, &asked.name).await?);
    Ok(Response::new(pb::GetActorReminderResponse {
        actor_type,
        actor_id,
        due_time,
        period,
        data,
        ttl,
    }))
}

async fn list_reminders(
    x: Call,
    request: Request<pb::ListActorRemindersRequest>,
) -> Answer<pb::ListActorRemindersResponse> {
    let pb::ListActorRemindersRequest { actor_type, actor_id } = request.into_inner();
    let actors = &hosting(&x.host, &actor_type, &codes::REMINDER_GET).await?.actors;
    let listed =
        actors.reminders(&actor_type, actor_id.as_deref().filter(|id| !id.is_empty()), None).await;
    let ReminderPage { reminders: found, has_more } =
        listed.map_err(|fault| of_store(&codes::REMINDER_GET, "getting actor reminder", &fault))?;

    // The response has no field that could say that it is not whole.
    if has_more {
        return Err(Fault::new(
            &codes::REMINDERS_TOO_MANY,
            format!("there are more than the {} reminders that fit in one list", found.len()),
        )
        .into());
    }

    let named = |Reminder { id, name, job }| pb::NamedActorReminder {
        name,
        reminder: Some(described((&actor_type, &id), &job)),
    };
    Ok(Response::new(pb::ListActorRemindersResponse {
        reminders: found.into_iter().map(named).collect(),
    }))
}

async fn delete_reminder(
    x: Call,
    request: Request<pb::UnregisterActorReminderRequest>,
) -> Answer<()> {
    let request = request.into_inner();
    Ok(Response::new(
        operation::delete_reminder(
            &x.host,
            (&request.actor_type, &request.actor_id),
            &request.name,
        )
        .await?,
    ))
}

async fn delete_reminders(
    x: Call,
    request: Request<pb::UnregisterActorRemindersByTypeRequest>,
) -> Answer<pb::UnregisterActorRemindersByTypeResponse> {
    let pb::UnregisterActorRemindersByTypeRequest { actor_type, actor_id } = &request.into_inner();
    let actors = &hosting(&x.host, actor_type, &codes::REMINDER_DELETE).await?.actors;
    let failed = |fault| of_store(&codes::REMINDER_DELETE, "deleting actor reminder", &fault);
    loop {
        let ReminderPage { reminders: found, has_more } = actors
            .reminders(actor_type, actor_id.as_deref().filter(|id| !id.is_empty()), None)
            .await
            .map_err(failed)?;
        let delete = |reminder: Reminder| async move {
            let deleted =
                actors.set_reminder((actor_type, &reminder.id), &reminder.name, None, true).await;
            operation::reminder_result(
                deleted,
                (&codes::REMINDER_DELETE, "deleting"),
                &reminder.name,
            )
        };
        stream::iter(found).map(Ok).try_for_each_concurrent(DELETED_AT_ONCE, delete).await?;
        if !has_more {
            return Ok(Response::new(pb::UnregisterActorRemindersByTypeResponse {}));
        }
    }
}

async fn add_timer(x: Call, request: Request<pb::RegisterActorTimerRequest>) -> Answer<()> {
    let request = request.into_inner();
    let new = Some(NewTimer {
        written: written([request.due_time, request.period, request.ttl], &request.data),
        callback: request.callback,
    });
    Ok(Response::new(
        operation::set_timer(&x.host, (&request.actor_type, &request.actor_id), &request.name, new)
            .await?,
    ))
}

async fn delete_timer(x: Call, request: Request<pb::UnregisterActorTimerRequest>) -> Answer<()> {
    let request = request.into_inner();
    Ok(Response::new(
        operation::set_timer(
            &x.host,
            (&request.actor_type, &request.actor_id),
            &request.name,
            None,
        )
        .await?,
    ))
}
