//! Groups instances by their path, and chooses the few of each group that are replayed.
//!
//! A *path* is what code usually branches on: the workflow with its version and patches, the steps in their order, and the *shape*
//! of the input, of each result and of each event. A shape has the fields and types of a JSON value, and its booleans. The order in
//! which results have arrived is no part of it, or each instance of a fan-out would have a path of its own.
//!
//! Code also compares numbers with thresholds and loop bounds. If a changed bound affects any instance of a path, it affects
//! the one with the least or the greatest value. So those are the samples, for each number and for the length of each list.

use super::recording::Recording;
use crate::{events::step_of, time::micros};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    HistoryEvent, TaskFailureDetails, history_event::EventType, timer_created_event::Origin,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// For how many numbers of a path the extremes are replayed.
const MEASURES_MAX: usize = 16;
/// A path with no more instances than this is replayed in full.
const FEW: usize = 8;
/// With this many candidates, a path drops those that have no extreme.
const CANDIDATES_MAX: usize = 4 * MEASURES_MAX;
/// The size of the samples at which they should be replayed, before more are read.
const BYTES_MAX: usize = 64 << 20;
/// A field name with this many digits is taken for an id, as in a map of orders.
const ID_DIGITS: usize = 3;

/// Open instances that have taken the same path through their workflow.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowPath {
    /// How many they are.
    pub(crate) instances: u64,
    /// Those that stand for the others.
    pub(crate) samples: Vec<Recording>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grouping {
    ByPath,
    EveryInstance,
}

/// The paths of the instances that have been added.
pub(crate) struct Paths {
    grouping: Grouping,
    /// In the order in which they were met.
    groups: Vec<Group>,
    by_path: HashMap<u64, usize>,
    bytes: usize,
}

#[derive(Default)]
struct Group {
    instances: u64,
    candidates: Vec<(Recording, Vec<Measure>)>,
}

/// The least and the greatest value that an instance has at one place, such as the field `amount` of its input.
#[derive(Clone, Copy)]
struct Measure {
    place: u64,
    least: f64,
    greatest: f64,
}

impl Paths {
    pub(crate) fn new(grouping: Grouping) -> Self {
        Self { grouping, groups: Vec::new(), by_path: HashMap::new(), bytes: 0 }
    }

    /// Adds an instance that stands for this many `instances`.
    pub(crate) fn add(&mut self, recording: Recording, instances: u64) -> Result<(), StoreFault> {
        let mut profile = Profile::default();
        let path = profile.path(&recording)?;
        let next = self.groups.len();
        let at = match self.grouping {
            Grouping::ByPath => *self.by_path.entry(path).or_insert(next),
            Grouping::EveryInstance => next,
        };
        if at == next {
            self.groups.push(Group::default());
        }

        let group = &mut self.groups[at];
        self.bytes += recording.bytes();
        group.instances += instances;
        group.candidates.push((recording, profile.measures));
        if group.candidates.len() >= CANDIDATES_MAX {
            self.bytes -= group.keep_extremes();
        }
        Ok(())
    }

    /// Adds a path of another page.
    pub(crate) fn merge(&mut self, path: WorkflowPath) -> Result<(), StoreFault> {
        let mut instances = path.instances;
        for sample in path.samples {
            self.add(sample, std::mem::take(&mut instances))?;
        }
        Ok(())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Removes all paths.
    pub(crate) fn take(&mut self) -> Vec<WorkflowPath> {
        let groups = std::mem::replace(self, Self::new(self.grouping)).groups;
        let path = |mut group: Group| {
            if group.candidates.len() > FEW {
                group.keep_extremes();
            }
            let samples = group.candidates.into_iter().map(|(recording, _)| recording).collect();
            WorkflowPath { instances: group.instances, samples }
        };
        groups.into_iter().map(path).collect()
    }
}

impl Group {
    /// Keeps the first candidate, and those with an extreme. Returns the size of the others.
    fn keep_extremes(&mut self) -> usize {
        // By place: the least and the greatest value, each with its candidate.
        let mut extremes: BTreeMap<u64, [(f64, usize); 2]> = BTreeMap::new();
        for (at, (_, measures)) in self.candidates.iter().enumerate() {
            for measure in measures {
                if let Some([least, greatest]) = extremes.get_mut(&measure.place) {
                    if measure.least < least.0 {
                        *least = (measure.least, at);
                    }
                    if measure.greatest > greatest.0 {
                        *greatest = (measure.greatest, at);
                    }
                } else if extremes.len() < MEASURES_MAX {
                    extremes.insert(measure.place, [(measure.least, at), (measure.greatest, at)]);
                }
            }
        }

        let kept: BTreeSet<usize> = extremes.into_values().flatten().map(|(_, at)| at).collect();
        let mut dropped = 0;
        for (at, candidate) in std::mem::take(&mut self.candidates).into_iter().enumerate() {
            if at == 0 || kept.contains(&at) {
                self.candidates.push(candidate);
            } else {
                dropped += candidate.0.bytes();
            }
        }
        dropped
    }
}

fn with_text(hash: u64, text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), hash)
}

fn with_number(hash: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), hash)
}

/// A hash of the name of the step that `event` starts.
fn step(event: &HistoryEvent) -> Option<u64> {
    let kind = |kind| with_text(0, kind);
    Some(match event.event_type.as_ref()? {
        EventType::TimerCreated(timer) => match &timer.origin {
            Some(Origin::ExternalEvent(awaited)) => with_text(kind("wait"), &awaited.name),
            _ => kind("timer"),
        },
        EventType::TaskScheduled(task) => with_text(kind("activity"), &task.name),
        _ => with_text(kind("child"), step_of(event)?.0),
    })
}

fn failed(step: u64, failure: Option<&TaskFailureDetails>) -> u64 {
    with_text(with_text(step, "failed"), failure.map_or("", |failure| &failure.error_type))
}

/// Collects the measures of one instance while it computes its path.
#[derive(Default)]
struct Profile {
    measures: Vec<Measure>,
}

impl Profile {
    fn path(&mut self, recording: &Recording) -> Result<u64, StoreFault> {
        let mut steps = BTreeMap::new();
        let mut version = None;
        // A sum does not depend on the order.
        let mut outcomes = 0_u64;
        for event in recording.decoded()? {
            if let Some(step) = step(&event) {
                steps.insert(event.event_id, step);
            }

            let step = |number: i32| steps.get(&number).copied().unwrap_or_default();
            let outcome = match event.event_type {
                Some(EventType::WorkflowStarted(turn)) => {
                    version = turn.version.or(version);
                    continue;
                }
                Some(EventType::ExecutionStarted(start)) => {
                    // The oldest instance is the most likely to have been begun by other code.
                    let started_us = event.timestamp.as_ref().map_or(0, micros);
                    self.measure(with_text(0, "age"), started_us as f64);
                    let input = self.payload(with_text(0, "input"), start.input.as_deref());
                    with_text(input, &start.version.unwrap_or_default())
                }
                Some(EventType::TaskCompleted(done)) => {
                    self.payload(step(done.task_scheduled_id), done.result.as_deref())
                }
                Some(EventType::ChildWorkflowInstanceCompleted(done)) => {
                    self.payload(step(done.task_scheduled_id), done.result.as_deref())
                }
                Some(EventType::TaskFailed(task)) => {
                    failed(step(task.task_scheduled_id), task.failure_details.as_ref())
                }
                Some(EventType::ChildWorkflowInstanceFailed(child)) => {
                    failed(step(child.task_scheduled_id), child.failure_details.as_ref())
                }
                Some(EventType::TimerFired(fired)) => step(fired.timer_id),
                Some(EventType::EventRaised(raised)) => {
                    self.payload(with_text(0, &raised.name), raised.input.as_deref())
                }
                _ => continue,
            };
            outcomes = outcomes.wrapping_add(outcome);
        }

        let version = version.unwrap_or_default();
        let mut path = with_text(with_text(outcomes, &recording.workflow_name), version.name());
        path = version.patches.iter().fold(path, |path, patch| with_text(path, patch));
        let flags =
            [recording.is_new, recording.needs_turn, recording.is_stalled, recording.has_failed]
                .map(u64::from);
        Ok(steps.into_values().chain(flags).fold(path, with_number))
    }

    /// The shape of a payload that comes from `source`.
    fn payload(&mut self, source: u64, text: Option<&str>) -> u64 {
        match serde_json::from_str(text.unwrap_or("null")) {
            Ok(value) => self.shape(source, &value),
            Err(_) => with_text(source, "no JSON"),
        }
    }

    /// The parser limits the depth of the recursion.
    fn shape(&mut self, place: u64, value: &Value) -> u64 {
        let mut parts = BTreeSet::new();
        let kind = match value {
            Value::Null => "null",
            Value::Bool(true) => "true",
            Value::Bool(false) => "false",
            Value::String(_) => "string",
            Value::Number(number) => {
                self.measure(place, number.as_f64().unwrap_or_default());
                "number"
            }
            Value::Array(items) => {
                self.measure(place, items.len() as f64);
                parts.extend(items.iter().map(|item| self.shape(with_text(place, "[]"), item)));
                "list"
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    let is_id = name.bytes().filter(u8::is_ascii_digit).count() >= ID_DIGITS;
                    let place = with_text(place, if is_id { "*" } else { name });
                    parts.insert(self.shape(place, field));
                }
                "object"
            }
        };
        parts.into_iter().fold(with_text(place, kind), with_number)
    }

    fn measure(&mut self, place: u64, value: f64) {
        if let Some(measure) = self.measures.iter_mut().find(|measure| measure.place == place) {
            measure.least = measure.least.min(value);
            measure.greatest = measure.greatest.max(value);
        } else if self.measures.len() < MEASURES_MAX {
            self.measures.push(Measure { place, least: value, greatest: value });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Grouping, Paths};
    use crate::check::plan::tests::recording;

    fn count(histories: &[&str]) -> usize {
        let mut paths = Paths::new(Grouping::ByPath);
        for history in histories {
            paths.add(recording(history), 1).unwrap();
        }
        paths.take().len()
    }

    #[test]
    fn what_makes_another_path() {
        for same in [
            [r#"start={"a":1,"b":"x"}"#, r#"start={"b":"y","a":2.5}"#],
            [r#"start={"o-123":[1]}"#, r#"start={"o-456":[1,2],"o-789":[3]}"#],
            ["start a b turn 0=1 turn 1=2", "start a b turn 1=3 0=4"],
        ] {
            assert_eq!(count(&same), 1, "{same:?}");
        }
        for different in [
            [r#"start={"a":1}"#, r#"start={"a":1,"currency":"EUR"}"#],
            [r#"start={"a":1}"#, r#"start={"a":null}"#],
            ["start=[]", "start=[1]"],
            ["start a turn 0=true", "start a turn 0=false"],
            ["start a b", "start b a"],
            ["start a a", "start a a a"],
            ["start a b turn 0=1", "start a b turn 1=1"],
            ["start wait:a", "start wait:b"],
        ] {
            assert_eq!(count(&different), 2, "{different:?}");
        }
    }

    #[test]
    fn the_extremes_of_a_number_are_samples_across_pages() {
        let mut all = Paths::new(Grouping::ByPath);
        for page in 0..3 {
            let mut paths = Paths::new(Grouping::ByPath);
            for at in 0..200 {
                let amount = (page * 200 + at + 300) % 600;
                let mut recording = recording(&format!(r#"start={{"amount":{amount}}} a"#));
                recording.id = amount.to_string();
                paths.add(recording, 1).unwrap();
            }
            paths.take().into_iter().for_each(|path| all.merge(path).unwrap());
        }

        let [path] = &all.take()[..] else { panic!("not one path") };
        let ids = Vec::from_iter(path.samples.iter().map(|sample| sample.id.as_str()));
        assert_eq!(path.instances, 600);
        assert!(ids.contains(&"0") && ids.contains(&"599") && ids.len() <= super::FEW, "{ids:?}");
    }
}
