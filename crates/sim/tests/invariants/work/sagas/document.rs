//! Draws the document of a saga, and lists its actions for the checks.

use super::super::model::Model;
use outrigger_resources::{Body, check_together, parse, saga::Definition};
use serde_json::{Value, json};
use std::path::Path;

pub(super) struct Document {
    pub(super) definition: Definition,
    pub(super) steps: Vec<Listed>,
    pub(super) signals: Vec<String>,
}

/// A step that calls or publishes.
pub(super) struct Listed {
    pub(super) name: String,
    /// The steps that end before it begins.
    pub(super) after: Vec<String>,
    pub(super) has_compensation: bool,
    pub(super) is_pivot: bool,
}

struct Author<'a> {
    model: &'a Model,
    letter: &'a str,
    count: usize,
    /// The documents of the sagas that the first one runs.
    others: Vec<Value>,
    steps: Vec<Listed>,
    signals: Vec<String>,
}

fn document(name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "outrigger.dev/v1", "kind": "Saga", "metadata": { "name": name }, "spec": spec })
}

impl Document {
    pub(super) fn drawn(model: &Model, letter: &str) -> Self {
        let mut author = Author {
            model,
            letter,
            count: 0,
            others: Vec::new(),
            steps: Vec::new(),
            signals: Vec::new(),
        };

        let mut spec = json!({ "steps": author.sequence("", 0, &mut Vec::new()) });
        if model.chance(200) {
            spec["deadline"] = author.time();
            spec["onDeadline"] = model.pick(&["report", "compensate"]).into();
        }

        let texts: Vec<_> =
            [document("order", &spec)].iter().chain(&author.others).map(Value::to_string).collect();
        model.ledger.note(&texts.join(" "));
        let (mut resources, mut issues) =
            parse(Path::new("sagas.yaml"), texts.join("\n---\n").as_bytes());
        issues.extend(check_together(&mut resources));
        assert_eq!(issues, []);
        let Body::Workflow(first) = resources.remove(0).body else { unreachable!() };
        Self { definition: first.saga.unwrap(), steps: author.steps, signals: author.signals }
    }
}

impl Author<'_> {
    fn time(&self) -> Value {
        format!("{}ms", self.model.time().as_millis().max(1)).into()
    }

    fn sequence(&mut self, prefix: &str, depth: usize, after: &mut Vec<String>) -> Vec<Value> {
        (0..=self.model.below(if depth == 0 { 5 } else { 2 }))
            .map(|_| self.step(prefix, depth, after))
            .collect()
    }

    fn step(&mut self, prefix: &str, depth: usize, after: &mut Vec<String>) -> Value {
        self.count += 1;
        let model = self.model;
        let name = format!("{}{}", self.letter, self.count);
        let mut step = match model.below(if depth < 2 { 12 } else { 9 }) {
            0 => {
                self.signals.push(name.clone());
                json!({ "wait": { "signal": name } })
            }
            1 => json!({ "wait": { "for": self.time() } }),
            9 | 10 => {
                let before = after.clone();
                let mut branches = Vec::new();
                for _ in 0..2 {
                    let mut own = before.clone();
                    branches.push(json!({ "steps": self.sequence(prefix, depth + 1, &mut own) }));
                    after.extend(own.drain(before.len()..));
                }
                json!({ "parallel": branches })
            }
            11 => {
                let steps = self.sequence(&format!("{prefix}{name}/"), depth + 1, after);
                self.others.push(document(&name, &json!({ "steps": steps })));
                json!({ "saga": name })
            }
            _ => {
                let mut step = self.action();
                let is_pivot = depth == 0 && model.chance(150);
                let name = format!("{prefix}{name}");
                let has_compensation = !is_pivot && model.chance(850);
                step["pivot"] = is_pivot.into();
                if has_compensation {
                    step["compensate"] = self.action();
                }

                if model.chance(100) {
                    step["locks"] = json!({ "store": "s", "keys": "k" });
                }
                self.steps.push(Listed {
                    name: name.clone(),
                    after: after.clone(),
                    has_compensation,
                    is_pivot,
                });
                after.push(name);
                step
            }
        };
        if model.chance(100) {
            step["timeout"] = self.time();
        }
        step["name"] = name.into();
        step
    }

    fn action(&self) -> Value {
        let mut action = match self.model.chance(200) {
            true => {
                json!({ "publish": { "pubsub": "p", "topic": "t", "replyTopic": "r" }, "failsIf": "output" })
            }
            false => json!({ "call": { "app": "a", "path": "/" } }),
        };
        action["retry"] = json!({ "attempts": self.model.pick(&[1, 2, 5]), "maxInterval": "2s" });
        action["timeout"] = format!("{}s", self.model.plan.grace().as_secs()).into();
        action
    }
}
