//! Reads the documents of the kinds `Saga` and `Workflow`, and the templates in them.

use super::{
    Definition, Expression, Template, TopicName, Trigger, WorkflowResource, template::selection,
};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Severity},
    mention::Noun,
    spellings::{Schedule, nearest},
    value::Head,
    yaml::{Node, Value},
};
use std::time::Duration;

/// The variables of a step.
pub(super) const OF_STEP: &[&str] = &["input", "steps", "saga"];
/// The longest duration: ten years.
const DURATION_MAX: Duration = Duration::from_secs(3_660 * 86_400);

/// The state of reading one document.
pub(super) struct Reader<'r> {
    pub(super) report: &'r mut Report,
    /// The names of all steps so far.
    pub(super) names: Vec<String>,
    /// Those whose outputs are known at this place.
    pub(super) visible: Vec<String>,
    /// The step whose compensation is being read.
    pub(super) undone: Option<String>,
}

/// The annotation that stands for `history: true` of a trigger. A new field of [`Trigger`] would break programs that build one.
fn history_note(index: usize) -> String {
    format!("outrigger.dev/history-of-trigger-{index}")
}

/// The same for an entry of `renamed`.
fn renamed_note(former: &str) -> String {
    format!("outrigger.dev/renamed-{former}")
}

impl WorkflowResource {
    /// What `renamed` says that the app or the component `former` is called now.
    #[must_use]
    pub fn new_name(&self, former: &str) -> Option<&str> {
        self.head.annotations.get(&renamed_note(former)).map(String::as_str)
    }

    /// Whether the trigger with this index, when it is new, also gets the events that its topic has kept.
    #[must_use]
    pub fn reads_history(&self, index: usize) -> bool {
        self.head.annotations.contains_key(&history_note(index))
    }

    /// Reads the document of a saga, or else of a workflow in code.
    pub(crate) fn read(
        report: &mut Report,
        fields: &mut Fields<'_>,
        mut head: Head,
        is_saga: bool,
    ) -> Option<Self> {
        head.require_name(report, fields);
        let Some(mut spec) = fields.object(report, "spec") else {
            fields.missing(report, "spec");
            return None;
        };
        let mut reader = Reader { report, names: Vec::new(), visible: Vec::new(), undone: None };
        let saga = is_saga.then(|| reader.definition(&mut spec));
        let mut options = reader.options(&mut spec, is_saga);
        let mut triggers = Vec::new();
        for mut fields in spec.objects(reader.report, "triggers").unwrap_or_default() {
            if !fields.has("schedule") && fields.switch(reader.report, "history") == Some(true) {
                head.annotations.insert(history_note(triggers.len()), String::new());
            }
            let policy = fields.has("schedule").then(|| reader.schedule_policy(&mut fields));
            let (name, trigger) = reader.trigger(fields, &triggers);
            options.schedules.extend(policy.map(|policy| (name.clone(), policy)));
            triggers.push((name, trigger));
        }
        options.note_in(&mut head);
        if !triggers.is_empty() && head.scopes.is_empty() {
            let message = "without scopes, each app would start an instance for each event or time";
            let issue = Issue::error(
                codes::MISSING_FIELD,
                report.origin(spec.position_of("triggers")),
                message,
            );
            report
                .push(issue.remedy("Add `scopes: [APP]` beside spec, with the app that runs it."));
        }
        let announce = spec.object(report, "announce").map(|mut fields| {
            let topic = TopicName::read(report, &mut fields);
            fields.finish(report);
            topic
        });
        let renamed = spec.text_map(report, "renamed").unwrap_or_default();
        head.annotations
            .extend(renamed.into_iter().map(|(former, new)| (renamed_note(&former), new)));
        spec.finish(report);
        Some(Self { head, triggers, announce, saga })
    }
}

impl TopicName {
    pub(super) fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let pubsub = fields.required(report, "pubsub");
        fields.mention(report, "pubsub", Noun::PUBSUB);
        for key in ["topic", "replyTopic", "deadLetterTopic"] {
            fields.mention_within(report, key, Noun::Topic, Some(&pubsub));
        }
        Self { pubsub, topic: fields.required(report, "topic") }
    }
}

impl Reader<'_> {
    fn definition(&mut self, spec: &mut Fields<'_>) -> Definition {
        let steps = self.steps(spec, "steps", false);
        let deadline = self.duration(spec, "deadline");
        let choice =
            spec.choice(self.report, "onDeadline", &[("report", false), ("compensate", true)]);
        if choice.is_some() && !spec.has("deadline") {
            spec.missing(self.report, "deadline");
        }
        let output = self.template(spec, "output", OF_STEP);
        Definition { steps, output, deadline, compensates_at_deadline: choice.unwrap_or_default() }
    }

    fn trigger(
        &mut self,
        mut fields: Fields<'_>,
        earlier: &[(String, Trigger)],
    ) -> (String, Trigger) {
        let name = fields.string(self.report, "name").unwrap_or_default();
        let trigger = if let Some(schedule) = fields.string(self.report, "schedule") {
            let is_rapid =
                |it: Schedule| matches!(it, Schedule::Every(pause) if pause.as_secs() == 0);
            let why = Schedule::parse(&schedule)
                .map(|it| is_rapid(it).then(|| "its interval is below a second".into()));
            if let Some(why) = why.unwrap_or_else(Some) {
                let message = format!("{} is not a schedule: {why}", fields.path_of("schedule"));
                self.report.error(codes::BAD_VALUE, fields.position_of("schedule"), message);
            }
            Trigger::Schedule { schedule, input: self.template(&mut fields, "input", &["time"]) }
        } else {
            Trigger::Topic {
                topic: TopicName::read(self.report, &mut fields),
                when: self.condition(&mut fields, "when", &["event"]),
                id: self.template(&mut fields, "id", &["event"]),
                input: self.template(&mut fields, "input", &["event"]),
                dead_letter_topic: fields.string(self.report, "deadLetterTopic"),
            }
        };
        // Its position must not identify it, since that changes when the list is edited.
        let source = |trigger: &Trigger| match trigger {
            Trigger::Topic { topic, .. } => Some(topic.clone()),
            Trigger::Schedule { .. } => None,
        };
        let at = fields.position_of("name");
        if earlier.iter().any(|(other, it)| *other == name && source(it) == source(&trigger)) {
            let message = "triggers with a schedule, or with the same topic, need different names";
            let issue = Issue::error(codes::DUPLICATE_NAME, self.report.origin(at), message);
            self.report.push(issue.remedy("Give the trigger that is new a `name`."));
        } else if name.len() > 40 || !name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
        {
            self.report.error(
                codes::BAD_NAME,
                at,
                "the name of a trigger has at most 40 letters, digits and -",
            );
        }
        fields.finish(self.report);
        (name, trigger)
    }

    /// Reads a duration that is neither zero nor endless.
    pub(super) fn duration(
        &mut self,
        fields: &mut Fields<'_>,
        name: &'static str,
    ) -> Option<Duration> {
        let duration = fields.duration(self.report, name, None)?;
        if duration.is_zero() || duration > DURATION_MAX {
            let message =
                format!("{} must be above zero, and ten years at most", fields.path_of(name));
            self.report.error(codes::BAD_VALUE, fields.position_of(name), message);
        }
        Some(duration)
    }

    /// Reads an expression, with or without `${}` around it.
    pub(super) fn condition(
        &mut self,
        fields: &mut Fields<'_>,
        name: &'static str,
        variables: &[&'static str],
    ) -> Option<Template> {
        let is_given = fields.has(name);
        let node = fields.get(name);
        let path = fields.path_of(name);
        let text = match node.map(|node| &node.value) {
            Some(Value::Scalar(scalar)) => scalar.text.trim(),
            None if !is_given => return None,
            // YAML takes `!done` for a tag.
            _ => "",
        };
        let text = text.strip_prefix("${").and_then(|it| it.strip_suffix('}')).unwrap_or(text);
        let origin = self.report.origin(fields.position_of(name));
        let read = self.expression(text, variables, &origin).map_err(|why| {
            let issue = Issue::error(codes::BAD_EXPRESSION, origin, format!("{path}: {why}"));
            self.report.push(issue);
        });
        read.ok().map(Template::Value)
    }

    pub(super) fn template(
        &mut self,
        fields: &mut Fields<'_>,
        name: &'static str,
        variables: &[&'static str],
    ) -> Option<Template> {
        Some(self.template_at(fields.get(name)?, &fields.path_of(name), variables))
    }

    pub(super) fn template_at(
        &mut self,
        node: &Node,
        path: &str,
        variables: &[&'static str],
    ) -> Template {
        let scalar = match &node.value {
            Value::Scalar(scalar) => scalar,
            Value::List(items) => {
                return Template::List(
                    items.iter().map(|it| self.template_at(it, path, variables)).collect(),
                );
            }
            Value::Map(entries) => {
                let members = entries.iter().map(|it| {
                    (
                        it.key.clone(),
                        self.template_at(&it.node, &format!("{path}.{}", it.key), variables),
                    )
                });
                return Template::Map(members.collect());
            }
        };
        let text = &scalar.text;
        let origin = self.report.origin(node.position);
        let is_selection = |names: Vec<String>| names.len() > 1 && variables.contains(&&*names[0]);
        let read = match node.to_json() {
            // `NO` is a country.
            serde_json::Value::Bool(it) if !text.eq_ignore_ascii_case(&it.to_string()) => {
                Ok(Template::Literal(text.clone().into()))
            }
            serde_json::Value::String(_)
                if scalar.plain && selection(&text.replace('-', "_")).is_some_and(is_selection) =>
            {
                Err(format!(
                    "{text} would be sent as it stands; write ${{{text}}} for its value, or put it in quotes"
                ))
            }
            serde_json::Value::String(_) => {
                Template::of_text(text, &mut |text| self.expression(text, variables, &origin))
            }
            other => Ok(Template::Literal(other)),
        };
        read.unwrap_or_else(|why| {
            self.report.push(Issue::error(codes::BAD_EXPRESSION, origin, format!("{path}: {why}")));
            Template::Literal(serde_json::Value::Null)
        })
    }

    /// Compiles an expression, after a check of the steps that it names. Their names may have hyphens.
    fn expression(
        &mut self,
        text: &str,
        variables: &[&'static str],
        origin: &crate::Origin,
    ) -> Result<Expression, String> {
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        let mut done = String::new();
        let mut rest = text;
        while let Some((before, after)) =
            rest.split_once("steps").filter(|_| variables.contains(&"steps"))
        {
            done += before;
            let is_variable = !done.ends_with(|c: char| is_name(c) || ".\"'".contains(c));
            let opening =
                [".", "[\"", "['"].into_iter().find(|it| is_variable && after.starts_with(it));
            (done, rest) = (done + "steps", after);
            let Some(opening) = opening else { continue };
            let named = &after[opening.len()..];
            let (name, after) = named.split_at(named.find(|c| !is_name(c)).unwrap_or(named.len()));
            if !self.visible.iter().any(|known| known == name) {
                let near = nearest(name, self.visible.iter().map(String::as_str));
                let near = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
                return Err(format!("no step {name} has ended at this place{near}"));
            }
            if self.undone.as_deref() == Some(name) && !text.contains("null") {
                let message = format!(
                    "steps.{name} is null if the outcome of that step is unknown, and its compensation then waits for an operator"
                );
                let issue =
                    Issue::new(Severity::Warning, codes::BAD_EXPRESSION, origin.clone(), message);
                self.report.push(issue.remedy(
                    "Name what is to be undone by saga.id or by the input, or test for null.",
                ));
            }
            if opening == "." && name.contains('-') {
                (done, rest) = (format!("{done}[\"{name}\"]"), after);
            }
        }
        Expression::new(&(done + rest), variables)
    }
}
