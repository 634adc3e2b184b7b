//! Reads the steps of a saga.

use super::{
    Action, Locks, Retries, Step, StepKind, Target, Template, TopicName,
    reader::{OF_STEP, Reader},
};
use crate::{
    codes,
    fields::{Fields, alternatives},
    issue::Issue,
    mention::Noun,
    spellings,
};

/// The fields of which a step has one.
const KINDS: [&str; 6] = ["call", "publish", "wait", "saga", "parallel", "steps"];
/// The variables of a condition on an answer.
const OF_ANSWER: &[&str] = &["input", "steps", "saga", "output"];
const OF_REPLY: &[&str] = &["input", "steps", "saga", "output", "event"];
/// The longest name of a step or a signal. Names are parts of idempotency keys.
const NAME_BYTES_MAX: usize = 40;
const METHODS: [(&str, &str); 5] =
    [("POST", "POST"), ("PUT", "PUT"), ("PATCH", "PATCH"), ("DELETE", "DELETE"), ("GET", "GET")];

/// How the steps of a list run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Sequential,
    /// None of them sees the output of another.
    Parallel,
}

impl Reader<'_> {
    /// Reads the list `name`. Steps that run in parallel do not see each other's outputs.
    pub(super) fn steps(
        &mut self,
        fields: &mut Fields<'_>,
        name: &'static str,
        order: Order,
    ) -> Vec<Step> {
        let errors = self.report.errors();
        let items = fields.objects(self.report, name).unwrap_or_default();
        if items.is_empty() && errors == self.report.errors() {
            fields.missing(self.report, name);
        }

        let before = self.visible.len();
        let mut hidden = Vec::new();
        let mut steps = Vec::new();
        for fields in items {
            steps.extend(self.step(fields));
            if order == Order::Parallel {
                hidden.extend(self.visible.drain(before..));
            }
        }
        self.visible.extend(hidden);
        steps
    }

    fn step(&mut self, mut fields: Fields<'_>) -> Option<Step> {
        let kind = self.one_of(&fields, &KINDS);
        let is_group = matches!(kind, Some("parallel" | "steps"));
        let name = self.name(&mut fields, is_group);
        let when = self.condition(&mut fields, "when", OF_STEP);
        let timeout = self.duration(&mut fields, "timeout");
        let mut locks = fields.object(self.report, "locks").map(|locks| self.locks(locks));
        let Some(kind) = kind else {
            self.visible.push(name);
            return None;
        };
        let kind = match kind {
            "wait" => self.wait(&mut fields),
            "saga" => Some(StepKind::Saga {
                name: fields.required(self.report, "saga"),
                input: self.template(&mut fields, "input", OF_STEP),
                definition: Box::default(),
                origin: Some(self.report.origin(fields.position_of("saga"))),
            }),
            "parallel" => {
                Some(StepKind::Parallel(self.steps(&mut fields, "parallel", Order::Parallel)))
            }
            "steps" => {
                Some(StepKind::Sequence(self.steps(&mut fields, "steps", Order::Sequential)))
            }
            _ => self.action(&mut fields, timeout).map(Box::new).map(StepKind::Act),
        };

        let mut is_pivot = false;
        let mut compensation = None;
        if !is_group {
            self.visible.push(name.clone());
            is_pivot = fields.switch(self.report, "pivot").unwrap_or_default();
            compensation = fields
                .object(self.report, "compensate")
                .and_then(|compensate| self.compensation(compensate, &name));
        }

        let is_simple = matches!(kind, Some(StepKind::Act(_) | StepKind::Signal { .. }) | None);
        if is_pivot && (compensation.is_some() || !is_simple) {
            let message = format!(
                "the pivot {name} must be a call, a publish or a signal, and has no compensation: the saga finds out whether it has happened"
            );
            self.report.error(codes::BAD_SAGA, fields.position_of("pivot"), message);
        }

        if let (Some(StepKind::Act(action)), Some(undo)) = (&kind, &compensation)
            && has_own_key(&action.target)
            && !has_own_key(&undo.target)
        {
            let message = format!(
                "instances with the same Idempotency-Key share the step {name}, but each would compensate it"
            );
            let origin = self.report.origin(fields.position_of("compensate"));
            let issue = Issue::new(crate::Severity::Warning, codes::BAD_SAGA, origin, message);
            self.report.push(issue.remedy("Give the compensation an Idempotency-Key too, such as that of the step with -undo."));
        }

        fields.finish(self.report);
        if let Some(StepKind::Act(action)) = &kind {
            if let Some(undo) = compensation.as_mut().filter(|undo| undo.input.is_none()) {
                undo.input.clone_from(&action.input);
            }
            if let (Some(locks), Target::Call { app, .. }) = (&mut locks, &action.target) {
                locks.app.get_or_insert_with(|| app.clone());
            }
        }
        Some(Step { name, when, timeout, is_pivot, locks, kind: kind?, compensation })
    }

    /// The one of the fields `names` that is given.
    fn one_of(&mut self, fields: &Fields<'_>, names: &[&'static str]) -> Option<&'static str> {
        let written_names: Vec<_> = names.iter().copied().filter(|name| fields.has(name)).collect();
        if let [only] = written_names[..] {
            return Some(only);
        }

        let message = format!("{} needs exactly one of {}", fields.path(), alternatives(names));
        let mut issue =
            Issue::error(codes::BAD_SAGA, self.report.origin(fields.position()), message);
        if written_names.is_empty() {
            for name in names {
                issue = fields.suggest_misspelt_key(issue, name);
            }
        }
        self.report.push(issue);
        None
    }

    /// The name of a step. A group needs none.
    fn name(&mut self, fields: &mut Fields<'_>, is_group: bool) -> String {
        let name =
            if is_group && !fields.has("name") {
                format!("group.{}", self.names.len() + 1)
            } else {
                let name = fields.required(self.report, "name");
                let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
                if !is_plain
                    || name.len() > NAME_BYTES_MAX
                    || name.starts_with(|c: char| !c.is_alphabetic())
                {
                    let message = format!("\"{name}\" cannot be the name of a step");
                    let issue = Issue::error(
                        codes::BAD_NAME,
                        self.report.origin(fields.position_of("name")),
                        message,
                    );
                    self.report.push(issue.remedy(
                        "Begin with a letter, and use at most 40 letters, digits, - and _.",
                    ));
                }
                name
            };

        if !name.is_empty() && self.names.contains(&name) {
            let message = format!("there is a step {name} already");
            self.report.error(codes::DUPLICATE_NAME, fields.position_of("name"), message);
        }
        self.names.push(name.clone());
        name
    }

    fn wait(&mut self, step: &mut Fields<'_>) -> Option<StepKind> {
        let Some(mut fields) = step.object(self.report, "wait") else {
            step.missing(self.report, "wait.signal");
            return None;
        };
        let kind = match self.one_of(&fields, &["signal", "for", "until"])? {
            "signal" => StepKind::Signal {
                name: fields.required(self.report, "signal"),
                fails_if: self.condition(step, "failsIf", OF_ANSWER),
            },
            name => {
                let template = self.template(&mut fields, name, OF_STEP);
                let is_valid = |text: &str| match name {
                    "for" => spellings::duration(text).is_ok(),
                    _ => text.parse::<jiff::Timestamp>().is_ok(),
                };
                if template.as_ref().is_none_or(|template| {
                    matches!(template, Template::Literal(_)) && !is_valid(&template.to_string())
                }) {
                    let message = format!(
                        "{} needs a duration such as 10m after for, or a time such as 2030-01-31T12:00:00Z after until",
                        fields.path()
                    );
                    self.report.error(codes::BAD_VALUE, fields.position_of(name), message);
                }
                StepKind::Sleep(template?)
            }
        };
        fields.finish(self.report);
        Some(kind)
    }

    fn compensation(&mut self, mut fields: Fields<'_>, step: &str) -> Option<Action> {
        self.one_of(&fields, &KINDS[..2])?;
        self.undone = Some(step.to_owned());
        let timeout = self.duration(&mut fields, "timeout");
        let action = self.action(&mut fields, timeout);
        self.undone = None;
        fields.finish(self.report);
        action
    }

    fn action(
        &mut self,
        fields: &mut Fields<'_>,
        timeout: Option<std::time::Duration>,
    ) -> Option<Action> {
        let name = if fields.has("call") { "call" } else { "publish" };
        let errors = self.report.errors();
        let target = fields.object(self.report, name).map(|target| match name {
            "call" => self.call(target),
            _ => self.publish(target),
        });
        if target.is_none() && errors == self.report.errors() {
            fields.missing(self.report, if name == "call" { "call.app" } else { "publish.topic" });
        }

        let has_reply = matches!(target, Some(Target::Publish { reply_topic: Some(_), .. }));
        let fails_if =
            self.condition(fields, "failsIf", if has_reply { OF_REPLY } else { OF_ANSWER });
        let retry = fields.object(self.report, "retry").map(|mut fields| {
            let retry = Retries {
                attempts: fields.integer(self.report, "attempts", 1..=1_000),
                initial_interval: self.duration(&mut fields, "initialInterval"),
                max_interval: self.duration(&mut fields, "maxInterval"),
            };
            fields.finish(self.report);
            retry
        });
        let input = self.template(fields, "input", OF_STEP);
        Some(Action { target: target?, input, fails_if, timeout, retry: retry.unwrap_or_default() })
    }

    fn call(&mut self, mut fields: Fields<'_>) -> Target {
        let app = fields.required(self.report, "app");
        fields.mention(self.report, "app", Noun::Callee);
        if app.contains("${") {
            let message = format!(
                "{} cannot have an expression: use steps with conditions",
                fields.path_of("app")
            );
            self.report.error(codes::BAD_EXPRESSION, fields.position_of("app"), message);
        }

        let method = fields.choice(self.report, "method", &METHODS).unwrap_or("POST").to_owned();
        let path = self.template(&mut fields, "path", OF_STEP);
        if path.as_ref().is_none_or(|path| matches!(path, Template::List(_) | Template::Map(_))) {
            fields.missing(self.report, "path");
        }
        let headers = fields.entries(self.report, "headers").unwrap_or_default().into_iter();
        let headers = headers
            .map(|(name, node, path)| (name.to_owned(), self.template_at(node, &path, OF_STEP)));
        let headers = headers.collect();
        fields.finish(self.report);
        Target::Call { app, method, path: path.unwrap_or(Template::Text(Vec::new())), headers }
    }

    fn publish(&mut self, mut fields: Fields<'_>) -> Target {
        let target = Target::Publish {
            topic: TopicName::read(self.report, &mut fields),
            event_type: fields.string(self.report, "type"),
            reply_topic: fields.string(self.report, "replyTopic"),
            reply_when: self.condition(&mut fields, "replyWhen", OF_REPLY),
        };
        if fields.has("replyWhen") && !fields.has("replyTopic") {
            fields.missing(self.report, "replyTopic");
        }
        fields.finish(self.report);
        target
    }

    fn locks(&mut self, mut fields: Fields<'_>) -> Locks {
        let store = fields.required(self.report, "store");
        let app = fields.string(self.report, "app");
        fields.mention(self.report, "store", Noun::STATE_STORE);
        fields.mention(self.report, "app", Noun::App);
        let keys = self.template(&mut fields, "keys", OF_STEP).unwrap_or_else(|| {
            fields.missing(self.report, "keys");
            Template::List(Vec::new())
        });
        let wait = self.duration(&mut fields, "wait");
        fields.finish(self.report);
        Locks { store, app, keys, wait }
    }
}

fn has_own_key(target: &Target) -> bool {
    matches!(target, Target::Call { headers, .. } if headers.keys().any(|header| header.eq_ignore_ascii_case("idempotency-key")))
}
