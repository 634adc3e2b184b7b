//! HTTP routes for groups: join (which a worker repeats as its heartbeat), release, leave, resize and status.
//!
//! A worker can send back the slots of a response unchanged in its next request, and use a slot's `fence` as a header
//! value.

use super::{
    messages::{
        GroupAssignment, GroupBody, GroupLeft, GroupList, GroupMember, GroupQuery, GroupSize,
        GroupSlot, GroupStatus, LostSlot, SlotReleased,
    },
    operation::run,
};
use crate::api::{LockStore, http::LISTED_MAX, slot_fence};
use outrigger_coordination::{Joining, MemberStatus, Owned, Running};
use outrigger_kernel::Deadline;
use outrigger_server::{
    clock,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse_object, query::LongPoll},
    routes,
};
use std::time::Duration;

routes! {
    /// Joins a group, or renews a membership. It needs `member`. A worker repeats it as its heartbeat, with its `session`
    /// and the slots that it is `running`, and is told what to change.
    JoinGroup: App POST ALPHA1 "groups/{store}/{group}/join" {
        json: GroupBody,
        answer: Json<GroupAssignment>,
        handler: join,
    }
    /// Gives up a slot. It needs `session` and `slot`.
    ReleaseSlots: App POST ALPHA1 "groups/{store}/{group}/release" {
        json: GroupBody,
        answer: Json<SlotReleased>,
        handler: release,
    }
    /// Leaves a group. It needs `session`.
    LeaveGroup: App POST ALPHA1 "groups/{store}/{group}/leave" {
        json: GroupBody,
        answer: Json<GroupLeft>,
        handler: leave,
    }
    /// Changes the number of slots while the members keep running. It needs `slots`.
    ResizeGroup: App POST ALPHA1 "groups/{store}/{group}/resize" {
        json: GroupBody,
        answer: Json<GroupSize>,
        handler: resize,
    }
    /// Lists the app's groups.
    ListGroups: Read GET ALPHA1 "groups/{store}" {
        console: Read,
        answer: Json<GroupList>,
        handler: list,
    }
    /// Returns the members of a group and the owners of its slots.
    GetGroup: Read GET ALPHA1 "groups/{store}/{group}" {
        console: Read,
        query: GroupQuery,
        answer: Json<GroupStatus>,
        handler: status,
    }
}

impl GroupBody {
    fn parse(body: &[u8]) -> Result<Self, Fault> {
        parse_object(body, "a valid group request")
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

fn seconds(value: Option<f64>, field: &str) -> Result<Option<Duration>, Fault> {
    let Some(seconds) = value else { return Ok(None) };
    let time = Duration::try_from_secs_f64(seconds);
    time.map(Some).map_err(|_| malformed(&format!("{field} must be a number, 0 or more")))
}

impl GroupSlot {
    fn of(store: &str, group: &str, owned: &Owned) -> Self {
        let Owned { slot, epoch, hashes: (first_hash, last_hash), drains_until } = *owned;
        Self {
            slot,
            epoch,
            fence: slot_fence(store, group, slot, epoch),
            first_hash,
            last_hash,
            draining: drains_until.is_some(),
            drains_until: drains_until.map(clock::rfc3339),
            member: None,
        }
    }
}

async fn join(
    x: &Exchange<'_>,
    request: Request<'_, JoinGroup>,
) -> Result<Json<GroupAssignment>, Fault> {
    let [store_name, name] = &request.path()?;
    let store = LockStore::find(x.host, store_name)?;
    let request = request.json_with(GroupBody::parse).await?;
    let deadline = x.deadline_after(seconds(request.wait_in_seconds, "waitInSeconds")?);
    let (joining, wait) = request.joining(&store.physical(name)?)?;
    let groups = store.groups()?;
    let joined = groups.join(&joining, wait, deadline);
    let assignment = run(&store, "join_group", Box::pin(joined)).await?;
    let slots = |slots: &[Owned]| -> Vec<GroupSlot> {
        slots.iter().map(|slot| GroupSlot::of(store_name, name, slot)).collect()
    };
    let stop = assignment.stop.iter().map(|slot| LostSlot { slot: slot.slot, epoch: slot.epoch });
    Ok(Json(GroupAssignment {
        session: assignment.session,
        slots: assignment.slots,
        start: slots(&assignment.start),
        drain: slots(&assignment.drain),
        stop: stop.collect(),
    }))
}

async fn release(
    x: &Exchange<'_>,
    request: Request<'_, ReleaseSlots>,
) -> Result<Json<SlotReleased>, Fault> {
    let [store, name] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let request = request.json_with(GroupBody::parse).await?;
    let session = request.session()?;
    let slots = [request.slot.ok_or_else(|| malformed("slot is missing"))?];
    let group = store.physical(name)?;
    let groups = store.groups()?;
    let released = groups.release(&group, session, &slots, x.deadline);
    Ok(Json(SlotReleased { released: run(&store, "release_slots", Box::pin(released)).await? > 0 }))
}

async fn leave(
    x: &Exchange<'_>,
    request: Request<'_, LeaveGroup>,
) -> Result<Json<GroupLeft>, Fault> {
    let [store, name] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let request = request.json_with(GroupBody::parse).await?;
    let session = request.session()?;
    let group = store.physical(name)?;
    let groups = store.groups()?;
    let left = groups.leave(&group, session, x.deadline);
    Ok(Json(GroupLeft { left: run(&store, "leave_group", Box::pin(left)).await? }))
}

async fn resize(
    x: &Exchange<'_>,
    request: Request<'_, ResizeGroup>,
) -> Result<Json<GroupSize>, Fault> {
    let [store, name] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let slots = request
        .json_with(GroupBody::parse)
        .await?
        .slots
        .ok_or_else(|| malformed("slots is missing"))?;
    let group = store.physical(name)?;
    let groups = store.groups()?;
    let resized = groups.resize(&group, slots, x.deadline);
    run(&store, "resize_group", Box::pin(resized)).await?;
    Ok(Json(GroupSize { slots }))
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListGroups>,
) -> Result<Json<GroupList>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let groups = store.groups()?;
    let prefix = store.prefix();
    let names = run(&store, "group_list", Box::pin(groups.names(&prefix, LISTED_MAX))).await?;
    let groups = names.iter().filter_map(|name| store.own_name(name)).collect();
    Ok(Json(GroupList { groups, more: names.len() == LISTED_MAX }))
}

async fn status(
    x: &Exchange<'_>,
    request: Request<'_, GetGroup>,
) -> Result<Json<GroupStatus>, Fault> {
    let [store_name, name] = &request.path()?;
    let store = LockStore::find(x.host, store_name)?;
    let GroupQuery { key, after, wait } = request.query();
    let (seen, wait) = LongPoll { after, wait }.parse()?;
    let wait = wait.unwrap_or_default();
    let until = x.deadline_after(Some(wait)).earliest(Deadline::after(&*x.host.world, wait));
    let groups = store.groups()?;
    let group = store.physical(name)?;
    let reading = async {
        match seen {
            None => groups.status(&group, x.deadline).await,
            Some(seen) => groups.observe(&group, seen, until).await,
        }
    };

    let mut status = run(&store, "group_status", Box::pin(reading)).await?;
    if let Some(key) = key.get() {
        let slot = status.slot_of(key).cloned();
        status.slots = slot.into_iter().collect();
    }

    let slots = status.slots.into_iter();
    let slots = slots.map(|status| GroupSlot {
        member: status.member,
        ..GroupSlot::of(store_name, name, &status.slot)
    });
    Ok(Json(GroupStatus {
        group: name.to_string(),
        revision: status.revision,
        members: status.members.into_iter().map(member).collect(),
        slots: slots.collect(),
    }))
}

fn member(member: MemberStatus) -> GroupMember {
    GroupMember {
        member: member.name,
        capacity: member.capacity,
        slots: member.slots,
        since: clock::rfc3339(member.since),
        expires_at: clock::rfc3339(member.expires_at),
    }
}
