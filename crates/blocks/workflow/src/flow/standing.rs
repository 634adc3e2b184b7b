//! What the record of an instance says about its flow, and how that changes. Pure.

use super::{Rule, tables::Group};
use crate::tables::Instance;
use outrigger_resources::{
    json::Json,
    saga::{Flow, Template},
};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// How much of a key is kept to be shown. Keys are told apart by the hash of their whole text.
const KEY_BYTES_MAX: usize = 256;
/// How many groups of its nearest ancestors an instance remembers.
const ANCESTORS_MAX: usize = 64;

/// What orders the work of an instance in the queues for the workers. All instances without a flow share the default lane.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(crate) struct Lane {
    /// The hash of its key, which may be inherited.
    #[prost(fixed64, tag = "1")]
    pub(crate) key: u64,
    /// The higher goes first.
    #[prost(sint32, tag = "2")]
    pub(crate) priority: i32,
}

/// Where an instance stands in flow control.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Standing {
    #[prost(message, required, tag = "1")]
    pub(crate) lane: Lane,
    /// The [ids](Group::id) of the groups of its ancestors.
    #[prost(fixed64, repeated, tag = "2")]
    ancestors: Vec<u64>,
    /// The start of its own key. `None` if it has only inherited a lane.
    #[prost(string, optional, tag = "3")]
    pub(crate) key: Option<String>,
    #[prost(fixed64, tag = "4")]
    pub(super) key_hash: u64,
    #[prost(enumeration = "Stage", tag = "5")]
    pub(super) stage: i32,
    /// When it has reached the stage, in microseconds since 1970.
    #[prost(uint64, tag = "6")]
    pub(super) since_us: u64,
    /// The name of its group, if that is not the name of its workflow.
    #[prost(string, optional, tag = "15")]
    first_name: Option<String>,
}

/// How far an instance has come in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Stage {
    /// It is in no group: its start is not due, or it has ended. If it is revived, it enters again.
    Outside = 0,
    /// It waits for the gate.
    Queued = 1,
    /// The gate has given it a place.
    Admitted = 2,
    /// It has taken a place while there was no limit. A new limit applies to it until its first turn.
    Free = 3,
    /// It runs in the place of an ancestor, which would otherwise wait for it forever.
    Nested = 4,
}

/// The hash of a key. That of the empty key is the default lane's.
pub(super) fn hash_of(key: &str) -> u64 {
    if key.is_empty() { 0 } else { xxh3_64(key.as_bytes()) }
}

impl Standing {
    /// Evaluates the templates of `flow`. What `input` does not yield is inherited, or has its default.
    fn derive(&mut self, flow: &Flow, input: Option<&str>) {
        let input = input.map_or(Json::NULL, |text| Json::or_text(text.as_bytes()));
        let scope = Json::Object(BTreeMap::from([("input".to_owned(), input)]));
        let text = |template: &Option<Template>| template.as_ref()?.text(&scope).ok();
        let mut key = text(&flow.key).unwrap_or_default();
        self.key_hash = hash_of(&key);
        if !key.is_empty() {
            self.lane.key = self.key_hash;
        }
        let priority = text(&flow.priority).and_then(|text| text.trim().parse::<f64>().ok());
        if let Some(priority) = priority {
            self.lane.priority = priority as i32;
        }
        let end = (0..=KEY_BYTES_MAX.min(key.len())).rfind(|at| key.is_char_boundary(*at));
        key.truncate(end.unwrap_or_default());
        self.key = Some(key);
    }

    /// The group of an instance of `workflow` with this standing.
    fn group(&self, workflow: &str) -> Group {
        Group::new(self.first_name.as_deref().unwrap_or(workflow), self.key_hash)
    }

    pub(super) fn reach(&mut self, stage: Stage, now_us: u64) {
        self.set_stage(stage);
        self.since_us = now_us;
    }
}

impl Instance {
    pub(crate) fn lane(&self) -> Lane {
        self.flow.as_ref().map(|flow| flow.lane).unwrap_or_default()
    }

    pub(super) fn stage(&self) -> Stage {
        self.flow.as_ref().map_or(Stage::Outside, |flow| flow.stage())
    }

    /// Whether it waits for a limit of its flow, so that nothing of it may run.
    pub(crate) fn is_queued(&self) -> bool {
        self.stage() == Stage::Queued
    }

    /// Whether its own key has been derived.
    pub(crate) fn has_key(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.key.is_some())
    }

    pub(super) fn group(&self) -> Option<Group> {
        Some(self.flow.as_ref()?.group(&self.name))
    }

    /// Whether a flow of its workflow would change its standing. One that has begun without a flow stays without until it ends.
    pub(crate) fn may_enter_flow(&self) -> bool {
        match self.stage() {
            Stage::Outside => self.started_us == 0 || self.has_key(),
            Stage::Free => self.started_us == 0,
            Stage::Queued | Stage::Admitted | Stage::Nested => false,
        }
    }

    /// Its standing under `rule`, as an instance of `app`. `arrival_us` is `None` while its start is not due.
    pub(crate) fn standing_under(
        &self,
        rule: &Rule,
        app: &str,
        input: Option<&str>,
        arrival_us: Option<u64>,
    ) -> Standing {
        let flow = &*rule.flow;
        let mut standing = self.flow.as_deref().cloned().unwrap_or_default();
        if standing.key.is_none() {
            standing.derive(flow, input);
            standing.first_name.clone_from(&rule.first_name);
        }
        let Some(arrival_us) = arrival_us else { return standing };
        let group = standing.group(&self.name);
        // A rerun has the standing of its source, but no parent.
        let is_nested = self.parent.is_some() && standing.ancestors.contains(&group.id(app));
        let stage = match (flow.concurrency, flow.rate) {
            (Some(_), _) if is_nested => Stage::Nested,
            (None, None) => Stage::Free,
            _ => Stage::Queued,
        };
        let is_entering = standing.stage() == Stage::Outside;
        standing.reach(stage, if is_entering { arrival_us } else { standing.since_us });
        standing
    }

    /// Gives up its place, or its position in the queue.
    pub(crate) fn leave_flow(&mut self) {
        if let Some(flow) = &mut self.flow {
            flow.reach(Stage::Outside, 0);
        }
    }

    /// What the instances that it starts, and the activities that it asks other apps for, inherit. It is an instance of `app`.
    pub(crate) fn heritage(&self, app: &str) -> Option<Box<Standing>> {
        let own = self.flow.as_ref()?;
        // Without a parent, no instance that it descends from waits for it.
        let mut ancestors = if self.parent.is_some() { own.ancestors.clone() } else { Vec::new() };
        // Also if it has no place yet, as when a retry starts a child again: it may get one before the child does.
        if self.has_key() && own.stage() != Stage::Nested {
            ancestors.extend(self.group().map(|group| group.id(app)));
        }
        ancestors.drain(..ancestors.len().saturating_sub(ANCESTORS_MAX));
        Some(Box::new(Standing { lane: own.lane, ancestors, ..Standing::default() }))
    }
}
