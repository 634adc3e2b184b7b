//! HTTP routes for groups: join (which a worker repeats as its heartbeat), release, leave, resize and status.
//!
//! A worker can send back the slots of a response unchanged in its next request, and use a slot's `fence` as a header
//! value.

use super::operation::run;
use crate::{
    clock,
    errors::{Fault, malformed},
    locks::{LockStore, slot_fence},
    server::http::{
        Exchange, Reply,
        json::{json, object},
        route::{ALPHA1, GET, POST, Route, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_coordination::{Joining, MemberStatus, Owned, Running};
use outrigger_kernel::Deadline;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

pub(crate) static ROUTES: &[Route] = &[
    app_route(POST, ALPHA1, "groups/{store}/{group}/join", "JoinGroup", |x, body| {
        Box::pin(join(x, body))
    }),
    app_route(POST, ALPHA1, "groups/{store}/{group}/release", "ReleaseSlots", |x, body| {
        Box::pin(release(x, body))
    }),
    app_route(POST, ALPHA1, "groups/{store}/{group}/leave", "LeaveGroup", |x, body| {
        Box::pin(leave(x, body))
    }),
    app_route(POST, ALPHA1, "groups/{store}/{group}/resize", "ResizeGroup", |x, body| {
        Box::pin(resize(x, body))
    }),
    app_route(GET, ALPHA1, "groups/{store}/{group}", "GetGroup", |x, _| Box::pin(status(x))),
];

/// The request body of all routes; each route reads only its own fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct GroupBody {
    member: Option<String>,
    session: Option<String>,
    slots: Option<u32>,
    capacity: Option<u32>,
    lifetime_in_seconds: Option<f64>,
    drain_in_seconds: Option<f64>,
    wait_in_seconds: Option<f64>,
    running: Vec<HeldSlot>,
    /// The slot to release.
    slot: Option<u32>,
}

/// A slot as a worker sends it back.
#[derive(Debug, Deserialize)]
struct HeldSlot {
    slot: u32,
    epoch: u64,
    #[serde(default)]
    draining: bool,
}

impl GroupBody {
    async fn read(x: &Exchange<'_>, body: Body) -> Result<Self, Fault> {
        object(x, body, "a valid group request").await
    }

    fn session(&self) -> Result<&str, Fault> {
        self.session.as_deref().ok_or_else(|| malformed("session is missing"))
    }

    fn joining(self, group: &str) -> Result<(Joining, Duration), Fault> {
        let member = self.member.ok_or_else(|| malformed("member is missing"))?;
        let defaults = Joining::new(group, &member);
        let lifetime = seconds(self.lifetime_in_seconds, "lifetimeInSeconds")?;
        let lifetime = lifetime.unwrap_or(defaults.lifetime);
        let wait = seconds(self.wait_in_seconds, "waitInSeconds")?.unwrap_or(lifetime / 3);
        let draining = self.running.iter().filter(|slot| slot.draining).map(|slot| slot.slot);
        let joining = Joining {
            session: self.session.filter(|session| !session.is_empty()),
            slots: self.slots.unwrap_or(defaults.slots),
            capacity: self.capacity.unwrap_or(defaults.capacity),
            drain: seconds(self.drain_in_seconds, "drainInSeconds")?.unwrap_or(defaults.drain),
            draining: draining.collect(),
            running: self
                .running
                .iter()
                .map(|slot| Running { slot: slot.slot, epoch: slot.epoch })
                .collect(),
            lifetime,
            ..defaults
        };
        Ok((joining, wait))
    }
}

fn seconds(given: Option<f64>, field: &str) -> Result<Option<Duration>, Fault> {
    let Some(seconds) = given else { return Ok(None) };
    let time = Duration::try_from_secs_f64(seconds);
    time.map(Some).map_err(|_| malformed(&format!("{field} must be a number, 0 or more")))
}

/// A slot as workers see it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Slot {
    slot: u32,
    epoch: u64,
    /// The value of the fence header that makes a state write conditional on this slot.
    fence: String,
    first_hash: u32,
    last_hash: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    draining: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    drains_until: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
}

impl Slot {
    fn of(group: (&str, &str), owned: &Owned) -> Self {
        let Owned { slot, epoch, hashes, drains_until } = *owned;
        Self {
            slot,
            epoch,
            fence: slot_fence(group, slot, epoch),
            first_hash: hashes.0,
            last_hash: hashes.1,
            draining: drains_until.is_some(),
            drains_until: drains_until.map(clock::rfc3339),
            member: None,
        }
    }
}

async fn join(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [store_name, name] = &x.names()?;
    let store = LockStore::find(x.host, store_name)?;
    let request = GroupBody::read(x, body).await?;
    let deadline = x.deadline_after(seconds(request.wait_in_seconds, "waitInSeconds")?);
    let (joining, wait) = request.joining(&store.physical(name)?)?;
    let groups = store.groups()?;
    let joined = groups.join(&joining, wait, deadline);
    let assignment = run(&store, "join_group", Box::pin(joined)).await?;
    let slots = |slots: &[Owned]| -> Vec<Slot> {
        slots.iter().map(|slot| Slot::of((store_name, name), slot)).collect()
    };
    let stop = assignment.stop.iter().map(|slot| json!({ "slot": slot.slot, "epoch": slot.epoch }));
    json(&json!({
        "session": assignment.session,
        "slots": assignment.slots,
        "start": slots(&assignment.start),
        "drain": slots(&assignment.drain),
        "stop": stop.collect::<Value>(),
    }))
}

async fn release(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [store, name] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let request = GroupBody::read(x, body).await?;
    let session = request.session()?;
    let slots = [request.slot.ok_or_else(|| malformed("slot is missing"))?];
    let group = store.physical(name)?;
    let groups = store.groups()?;
    let released = groups.release(&group, session, &slots, x.deadline);
    json(&json!({ "released": run(&store, "release_slots", Box::pin(released)).await? > 0 }))
}

async fn leave(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [store, name] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let request = GroupBody::read(x, body).await?;
    let (session, group) = (request.session()?, store.physical(name)?);
    let groups = store.groups()?;
    let left = groups.leave(&group, session, x.deadline);
    json(&json!({ "left": run(&store, "leave_group", Box::pin(left)).await? }))
}

async fn resize(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [store, name] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let slots =
        GroupBody::read(x, body).await?.slots.ok_or_else(|| malformed("slots is missing"))?;
    let group = store.physical(name)?;
    let groups = store.groups()?;
    let resized = groups.resize(&group, slots, x.deadline);
    run(&store, "resize_group", Box::pin(resized)).await?;
    json(&json!({ "slots": slots }))
}

/// The members and the slots they own. With `key`, only the slot of that key; with `after` and `waitInSeconds`, a long
/// poll until an owner changes.
async fn status(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store_name, name] = &x.names()?;
    let store = LockStore::find(x.host, store_name)?;
    let (seen, wait) = x.seen()?;
    let wait = wait.unwrap_or_default();
    let until = x.deadline_after(Some(wait)).earliest(Deadline::after(&*x.host.world, wait));
    let (groups, group) = (store.groups()?, store.physical(name)?);
    let reading = async {
        match seen {
            None => groups.status(&group, x.deadline).await,
            Some(seen) => groups.observe(&group, seen, until).await,
        }
    };
    let mut status = run(&store, "group_status", Box::pin(reading)).await?;
    if let Some(key) = x.query.get("key") {
        let slot = status.slot_of(&key).cloned();
        status.slots = slot.into_iter().collect();
    }
    let slots = status.slots.into_iter();
    let slots = slots.map(|s| Slot { member: s.member, ..Slot::of((store_name, name), &s.slot) });
    json(&json!({
        "group": name,
        "revision": status.revision,
        "members": status.members.iter().map(member).collect::<Value>(),
        "slots": slots.collect::<Vec<_>>(),
    }))
}

fn member(member: &MemberStatus) -> Value {
    json!({
        "member": member.name,
        "capacity": member.capacity,
        "slots": member.slots,
        "since": clock::rfc3339(member.since),
        "expiresAt": clock::rfc3339(member.expires_at),
    })
}
