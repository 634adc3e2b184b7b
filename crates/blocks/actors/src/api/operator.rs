//! The routes with which operators see actors.

use super::{
    codes,
    faults::of_store,
    messages::{
        ActiveActor, ActiveActors, ActorEntry, ActorHost, ActorHosts, ActorReminder,
        ActorReminderPage, ActorStatePage, ReminderSelection, StateSelection,
    },
    names::check_type,
    operation::{self, recoded},
    problems::stored_types,
    service::{MemberName, find, open_state},
    times,
};
use crate::{Actors, Reminder, ReminderPage, ports::Report};
use futures_util::future::{join_all, try_join_all};
use outrigger_coordination::MemberStatus;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_resources::json::Json as AnyJson;
use outrigger_server::{
    clock::rfc3339,
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    routes,
};
use serde_json::value::to_raw_value;
use std::{collections::BTreeMap, time::Duration};

/// How long a host may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The most actors that a host lists.
const LISTED_MAX: u32 = 1_000;

routes! {
    /// Lists the actor types of the app's namespace, with their hosts.
    ListActorTypes: Read GET ALPHA1 "actors" {
        console: Metrics,
        answer: Json<ActorHosts>,
        handler: types,
    }

    /// Lists the active actors of a type.
    ListActors: Read GET ALPHA1 "actors/{type}" {
        console: Read,
        answer: Json<ActiveActors>,
        handler: active,
    }

    /// Lists the reminders of a type of this app, in pages.
    ListActorReminders: Read GET ALPHA1 "actors/{type}/reminders" {
        console: Read,
        query: ReminderSelection,
        answer: Json<ActorReminderPage>,
        handler: reminders,
    }

    /// Lists the state of an actor of this app, in pages.
    ListActorState: Read GET ALPHA1 "actors/{type}/{id}/state" {
        console: Read,
        query: StateSelection,
        answer: Json<ActorStatePage>,
        handler: state,
    }
}

fn failed(fault: StoreFault) -> Fault {
    of_store(&codes::LIST, "listing actors", &fault)
}

/// The hosts of a type, each with its report if it has answered.
async fn reports(
    actors: &Actors,
    actor_type: &str,
    limit: u32,
) -> Result<Vec<(MemberStatus, Option<Report>)>, Fault> {
    let world = actors.shared.world();
    let members = actors.group(actor_type).await.map_err(failed)?.members;
    let ask = |member: MemberStatus| async move {
        let report = within(
            world,
            Deadline::after(world, REPORT_TIMEOUT),
            Box::pin(actors.report(actor_type, &member.name, limit)),
        )
        .await;
        (member, report.ok().and_then(Result::ok))
    };
    Ok(join_all(members.into_iter().map(ask)).await)
}

async fn types(
    x: &Exchange<'_>,
    _: Request<'_, ListActorTypes>,
) -> Result<Json<ActorHosts>, Fault> {
    let actors = &find(x.host)?.actors;
    let namespace = &actors.shared.stored("");
    let in_namespace = |name: &str| {
        name.strip_prefix(namespace).filter(|rest| !rest.contains('/')).map(str::to_owned)
    };
    let stored = stored_types(&actors.shared.space, None).await.map_err(failed)?.into_iter();
    let apps: BTreeMap<_, _> = stored
        .filter_map(|(app, actor_type)| in_namespace(&actor_type).zip(in_namespace(&app)))
        .collect();
    let hosts = |(actor_type, app_id): (String, String)| async move {
        let host = |(member, report): (MemberStatus, Option<Report>)| {
            let name = MemberName::parse(&member.name);
            ActorHost {
                actor_type: actor_type.clone(),
                app: name.app_id.to_owned(),
                host: Some(name.process.to_owned()),
                slots: member.slots,
                active: report.map(|report| report.active),
            }
        };

        let hosts: Vec<_> = reports(actors, &actor_type, 0).await?.into_iter().map(host).collect();
        Ok::<_, Fault>(if hosts.is_empty() {
            vec![ActorHost { actor_type, app: app_id, host: None, slots: 0, active: Some(0) }]
        } else {
            hosts
        })
    };
    Ok(Json(ActorHosts {
        hosts: try_join_all(apps.into_iter().map(hosts)).await?.into_iter().flatten().collect(),
    }))
}

async fn active(
    x: &Exchange<'_>,
    request: Request<'_, ListActors>,
) -> Result<Json<ActiveActors>, Fault> {
    let [actor_type] = request.path()?;
    let mut all = ActiveActors::default();
    check_type(&actor_type)?;
    for (member, report) in reports(&find(x.host)?.actors, &actor_type, LISTED_MAX).await? {
        let host = MemberName::parse(&member.name).process;
        let Some(report) = report else {
            all.unanswered.push(host.to_owned());
            continue;
        };
        all.active += report.active as usize;
        all.actors.extend(report.actors.into_iter().map(|actor| ActiveActor {
            id: actor.id,
            host: host.to_owned(),
            turn: Some(actor.turn).filter(|turn| !turn.is_empty()),
            seconds: actor.for_ms / 1_000,
            waiting: actor.waiting,
            timers: actor.timers,
        }));
    }

    all.actors.sort_by(|one, other| {
        (one.turn.is_none(), &one.id).cmp(&(other.turn.is_none(), &other.id))
    });
    Ok(Json(all))
}

async fn reminders(
    x: &Exchange<'_>,
    request: Request<'_, ListActorReminders>,
) -> Result<Json<ActorReminderPage>, Fault> {
    let [actor_type] = request.path()?;
    let ReminderSelection { id, after } = request.query();
    let actors = &operation::hosting(x.host, &actor_type, &codes::LIST).await?.actors;
    let ReminderPage { reminders, has_more } = actors
        .reminders(&actor_type, id.get(), after.get().and_then(|after| after.split_once('/')))
        .await
        .map_err(failed)?;
    let last = if has_more { reminders.last() } else { None };
    let next = last.map(|last| format!("{}/{}", last.id, last.name));
    let described = |Reminder { id, name, job }| ActorReminder {
        name: Some(name),
        next_time: job.next_time().map(rfc3339),
        repeats: (job.repeats > 0).then_some(job.repeats),
        last_failure: job.last.as_ref().and_then(|last| last.failure.clone()),
        ..times::described((&actor_type, &id), &job)
    };
    Ok(Json(ActorReminderPage { reminders: reminders.into_iter().map(described).collect(), next }))
}

async fn state(
    x: &Exchange<'_>,
    request: Request<'_, ListActorState>,
) -> Result<Json<ActorStatePage>, Fault> {
    let [actor_type, id] = request.path()?;
    let StateSelection { after } = request.query();
    let listed = open_state(x.host, x.trace, (&actor_type, &id))?
        .list(after.get().unwrap_or_default(), x.deadline)
        .await;
    let (found, next) =
        listed.map_err(|fault| recoded(&codes::STATE_GET, "error getting actor state", &fault))?;
    let entry = |(key, item): (String, outrigger_state::Item)| {
        Some(ActorEntry { key, value: to_raw_value(&AnyJson::or_text(&item.data)).ok()? })
    };
    Ok(Json(ActorStatePage { entries: found.into_iter().filter_map(entry).collect(), next }))
}
