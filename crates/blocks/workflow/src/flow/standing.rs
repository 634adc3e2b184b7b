//! What the record of an instance says about its flow, and how that changes. Pure.

use super::{settings::Rule, tables::Group};
use crate::{
    names::EngineName,
    record::{Instance, Stage, Standing},
};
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
}

impl Instance {
    pub(crate) fn group(&self) -> Option<Group> {
        Some(self.flow.as_ref()?.group(&self.name))
    }

    /// Whether a flow of its workflow would change its standing. One that has begun without a flow stays without until it ends.
    pub(crate) fn may_enter_flow(&self) -> bool {
        match self.stage() {
            Stage::Outside => self.started_us == 0 || self.has_key(),
            Stage::Free => self.started_us == 0,
            Stage::Queued | Stage::Admitted | Stage::Nested | Stage::Ungrouped => false,
        }
    }

    /// Its standing under `rule`, as an instance of `engine`. `arrival_us` is `None` while its start is not due.
    pub(crate) fn standing_under(
        &self,
        rule: &Rule,
        engine: &EngineName,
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
        let is_nested = self.parent.is_some() && standing.ancestors.contains(&group.id(engine));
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

    /// What the instances that it starts, and the activities that it asks other apps for, inherit. It is an instance of `engine`.
    pub(crate) fn heritage(&self, engine: &EngineName) -> Option<Box<Standing>> {
        let standing = self.flow.as_ref()?;
        // Without a parent, no instance that it descends from waits for it.
        let mut ancestors =
            if self.parent.is_some() { standing.ancestors.clone() } else { Vec::new() };
        // Also if it has no place yet, as when a retry starts a child again: it may get one before the child does.
        if self.has_key() && standing.stage() != Stage::Nested {
            ancestors.extend(self.group().map(|group| group.id(engine)));
        }
        ancestors.drain(..ancestors.len().saturating_sub(ANCESTORS_MAX));
        Some(Box::new(Standing { lane: standing.lane, ancestors, ..Standing::default() }))
    }
}
