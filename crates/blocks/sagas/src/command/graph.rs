//! Draws a saga as a Mermaid flowchart. Compensations hang on their steps by dotted lines.

use outrigger_resources::saga::{Action, Definition, Step, StepKind, Target};

pub(super) fn mermaid(name: &str, saga: &Definition) -> String {
    let mut graph = Graph { lines: vec!["flowchart TD".to_owned()], nodes: 0 };
    let start = graph.node(("([", "])"), &[name], &[]);
    let last = graph.sequence(&saga.steps, vec![start]);
    graph.node(("([", "])"), &["completed"], &last);
    graph.lines.join("\n  ")
}

struct Graph {
    lines: Vec<String>,
    nodes: usize,
}

fn describe(action: &Action) -> String {
    match &action.target {
        Target::Call { app, method, path, .. } => format!("{method} {app} {path}"),
        Target::Publish { topic, reply_topic: None, .. } => format!("publish to {}", topic.topic),
        Target::Publish { topic, reply_topic: Some(reply), .. } => {
            format!("publish to {}, await {reply}", topic.topic)
        }
    }
}

impl Graph {
    /// Adds a node with this shape and these lines of text, after the nodes `from`.
    fn node(&mut self, (open, close): (&str, &str), texts: &[&str], from: &[usize]) -> usize {
        let escaped = |text: &&str| {
            let escape = |c: char| {
                if "\"#&<>`".contains(c) || c.is_control() {
                    format!("#{};", c as u32)
                } else {
                    c.into()
                }
            };
            text.chars().map(escape).collect::<String>()
        };
        self.nodes += 1;

        let own = self.nodes;
        let label = texts.iter().map(escaped).collect::<Vec<_>>().join("<br>");
        self.lines.push(format!("n{own}{open}\"{label}\"{close}"));
        self.lines.extend(from.iter().map(|from| format!("n{from} --> n{own}")));
        own
    }

    /// Returns the nodes with which the steps end.
    fn sequence(&mut self, steps: &[Step], from: Vec<usize>) -> Vec<usize> {
        steps.iter().fold(from, |from, step| self.step(step, from))
    }

    fn step(&mut self, step: &Step, mut from: Vec<usize>) -> Vec<usize> {
        let mut ends = Vec::new();
        if let Some(when) = &step.when {
            from = vec![self.node(("{", "}"), &[&when.to_string()], &from)];
            ends.clone_from(&from);
        }

        let what = match &step.kind {
            StepKind::Act(action) => describe(action),
            StepKind::Signal { name, .. } => format!("await the signal {name}"),
            StepKind::Sleep(time) => format!("wait: {time}"),
            StepKind::Saga { name, .. } => format!("the saga {name}"),
            StepKind::Parallel(steps) => {
                ends.extend(steps.iter().flat_map(|step| self.step(step, from.clone())));
                return ends;
            }
            StepKind::Sequence(steps) => return [ends, self.sequence(steps, from)].concat(),
        };

        let (shape, note) =
            if step.is_pivot { (("{{", "}}"), " (pivot)") } else { (("[", "]"), "") };
        let own = self.node(shape, &[&format!("{}{note}", step.name), &what], &from);
        if let Some(compensation) = &step.compensation {
            let undo = self.node(("[/", "/]"), &[&describe(compensation)], &[]);
            self.lines.push(format!("n{own} -.->|undo| n{undo}"));
        }
        [ends, self.sequence(step.inner(), vec![own])].concat()
    }
}
