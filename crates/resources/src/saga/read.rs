//! Reads the documents of the kinds `Saga` and `Workflow`.

use super::{
    Definition, TopicName, Trigger, WorkflowResource,
    reader::{OF_STEP, Reader},
    steps::Order,
};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::Issue,
    spellings::Schedule,
    value::Head,
};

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

impl Reader<'_> {
    fn definition(&mut self, spec: &mut Fields<'_>) -> Definition {
        let steps = self.steps(spec, "steps", Order::Sequential);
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
            let is_rapid = |schedule: Schedule| matches!(schedule, Schedule::Every(pause) if pause.as_secs() == 0);
            let why = match Schedule::parse(&schedule) {
                Ok(parsed) => is_rapid(parsed).then(|| "its interval is below a second".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(why) = why {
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
        if earlier
            .iter()
            .any(|(other_name, other)| *other_name == name && source(other) == source(&trigger))
        {
            let message = "triggers with a schedule, or with the same topic, need different names";
            let issue = Issue::error(codes::DUPLICATE_NAME, self.report.origin(at), message);
            self.report.push(issue.remedy("Give the trigger that is new a `name`."));
        } else if name.len() > 40
            || !name.chars().all(|character| character.is_ascii_alphanumeric() || character == '-')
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
}
