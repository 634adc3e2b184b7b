//! The settings of a `Workflow` or a `Saga` that [`WorkflowResource`] has no fields for.
//!
//! Programs construct that type, so it cannot gain fields. These types can, and travel as a note among the annotations.

use super::{Template, WorkflowResource, reader::Reader};
use crate::{codes, fields::Fields, value::Head};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The annotation that holds the options.
const NOTE: &str = "outrigger.dev/options";
/// The variables of a template that is evaluated when an instance starts.
const AT_START: &[&str] = &["input"];
/// How many tags a document may derive. Each is a row in an index.
const TAGS_MAX: usize = 16;
/// The highest `concurrency`. The running instances of a key are counted whenever one ends.
const CONCURRENCY_MAX: u32 = 10_000;
/// The highest `limit` of a rate.
const LIMIT_MAX: u32 = 1_000_000;
/// The period of a rate that names none, as for the rate limits of calls.
const DEFAULT_PERIOD: Duration = Duration::from_secs(1);

/// How the instances of a workflow or a saga are started, found and run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Options {
    /// `tags`: by name, the tags that are derived from the variable `input`.
    pub tags: BTreeMap<String, Template>,
    /// `onError: pause`: whether an instance waits for a repair when its code raises an error.
    pub pauses_on_error: bool,
    /// `onError: fail`, if the document says so. Without it, a durable function pauses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fails_on_error: bool,
    /// `reuseIds: false`: whether a start is refused if a finished instance has the id.
    pub refuses_reuse: bool,
    /// `flow`.
    pub flow: Option<Flow>,
    /// By the name of its trigger, how each schedule is followed.
    pub schedules: BTreeMap<String, SchedulePolicy>,
}

/// Limits on instances, and their order, by a key such as the tenant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Flow {
    /// The key of an instance. It has the variable `input`. Without it, all instances have one key.
    pub key: Option<Template>,
    /// How many instances of a key may run at once.
    pub concurrency: Option<u32>,
    /// How many instances of a key may begin in a time.
    pub rate: Option<Rate>,
    /// The priority of an instance. It has the variable `input`.
    pub priority: Option<Template>,
}

/// A number of starts in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// The number.
    pub limit: u32,
    /// The period.
    pub period: Duration,
}

/// How a schedule is followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchedulePolicy {
    /// `overlap`.
    pub overlap: Overlap,
    /// `catchUp`: how long after its time a missed instance is still started.
    pub catch_up: Option<Duration>,
}

/// What happens when a time comes while the instance of an earlier time still runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    /// Both run.
    #[default]
    Allow,
    /// The new time starts nothing.
    Skip,
    /// The new instance starts when the earlier one has ended.
    Queue,
    /// The earlier instance is ended.
    Replace,
}

impl WorkflowResource {
    /// Its other settings. They are decoded for each call, so keep the result.
    #[must_use]
    pub fn options(&self) -> Options {
        let note = self.head.annotations.get(NOTE);
        note.and_then(|note| serde_json::from_str(note).ok()).unwrap_or_default()
    }
}

impl Options {
    /// Notes the options in `head`, in place of an annotation with that name that the document may have.
    pub(super) fn note_in(&self, head: &mut Head) {
        head.annotations.remove(NOTE);
        if *self != Self::default()
            && let Ok(note) = serde_json::to_string(self)
        {
            head.annotations.insert(NOTE.to_owned(), note);
        }
    }
}

impl Reader<'_> {
    /// Reads all options but those of schedules.
    pub(super) fn options(&mut self, spec: &mut Fields<'_>, is_saga: bool) -> Options {
        let mut options =
            Options { tags: self.tags(spec), flow: self.flow(spec), ..Options::default() };
        // A saga has no code that could raise an error, and never reuses an id.
        if !is_saga {
            let pauses = spec.choice(self.report, "onError", &[("fail", false), ("pause", true)]);
            options.pauses_on_error = pauses.unwrap_or_default();
            options.fails_on_error = pauses == Some(false);
            options.refuses_reuse = spec.switch(self.report, "reuseIds") == Some(false);
        }
        options
    }

    pub(super) fn schedule_policy(&mut self, trigger: &mut Fields<'_>) -> SchedulePolicy {
        let choices = [
            ("allow", Overlap::Allow),
            ("skip", Overlap::Skip),
            ("queue", Overlap::Queue),
            ("replace", Overlap::Replace),
        ];
        let overlap = trigger.choice(self.report, "overlap", &choices).unwrap_or_default();
        SchedulePolicy { overlap, catch_up: self.duration(trigger, "catchUp") }
    }

    fn tags(&mut self, spec: &mut Fields<'_>) -> BTreeMap<String, Template> {
        let entries = spec.entries(self.report, "tags").unwrap_or_default();
        if entries.len() > TAGS_MAX {
            let message = format!("{} has more than {TAGS_MAX} entries", spec.path_of("tags"));
            self.report.error(codes::BAD_VALUE, spec.position_of("tags"), message);
        }
        let tags = entries
            .into_iter()
            .map(|(name, node, path)| (name.to_owned(), self.template_at(node, &path, AT_START)));
        tags.collect()
    }

    fn flow(&mut self, spec: &mut Fields<'_>) -> Option<Flow> {
        let mut fields = spec.object(self.report, "flow")?;
        let flow = Flow {
            key: self.template(&mut fields, "key", AT_START),
            concurrency: fields.integer(self.report, "concurrency", 1..=CONCURRENCY_MAX),
            rate: self.rate(&mut fields),
            priority: self.template(&mut fields, "priority", AT_START),
        };

        if matches!(&flow.key, Some(Template::Literal(_))) {
            let path = fields.path_of("key");
            let message = format!(
                "{path} would be the same for all instances; write an expression such as ${{input.tenant}}"
            );
            self.report.error(codes::BAD_VALUE, fields.position_of("key"), message);
        }

        if matches!(&flow.priority, Some(Template::Literal(value)) if !value.is_i64()) {
            let path = fields.path_of("priority");
            let message =
                format!("{path} is an integer, of which the higher goes first, or an expression");
            self.report.error(codes::BAD_VALUE, fields.position_of("priority"), message);
        }
        fields.finish(self.report);
        Some(flow)
    }

    fn rate(&mut self, flow: &mut Fields<'_>) -> Option<Rate> {
        let mut fields = flow.object(self.report, "rate")?;
        let limit = fields.integer(self.report, "limit", 1..=LIMIT_MAX);
        let period = self.duration(&mut fields, "period").unwrap_or(DEFAULT_PERIOD);
        if !fields.has("limit") {
            fields.missing(self.report, "limit");
        }
        fields.finish(self.report);
        Some(Rate { limit: limit?, period })
    }
}
