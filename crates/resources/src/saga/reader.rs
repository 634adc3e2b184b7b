//! [`Reader`]: reads the names, durations and templates that all parts of a saga have.

use super::{Expression, Template, TemplateError, TopicName, template::selection};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Severity},
    mention::Noun,
    spellings::nearest,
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

impl Reader<'_> {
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

        let text = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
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
                    items.iter().map(|item| self.template_at(item, path, variables)).collect(),
                );
            }
            Value::Map(entries) => {
                let members = entries.iter().map(|entry| {
                    (
                        entry.key.clone(),
                        self.template_at(&entry.node, &format!("{path}.{}", entry.key), variables),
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
            serde_json::Value::Bool(switch) if !text.eq_ignore_ascii_case(&switch.to_string()) => {
                Ok(Template::Literal(text.clone().into()))
            }
            serde_json::Value::String(_)
                if scalar.plain && selection(&text.replace('-', "_")).is_some_and(is_selection) =>
            {
                Err(TemplateError::BareSelection(text.clone()))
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
    ) -> Result<Expression, TemplateError> {
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        let mut rewritten = String::new();
        let mut rest = text;
        while variables.contains(&"steps")
            && let Some((before, after)) = rest.split_once("steps")
        {
            rewritten += before;
            let is_variable = !rewritten.ends_with(|c: char| is_name(c) || ".\"'".contains(c));
            let opening = [".", "[\"", "['"]
                .into_iter()
                .find(|opening| is_variable && after.starts_with(opening));
            rewritten += "steps";
            rest = after;

            let Some(opening) = opening else { continue };
            let named = &after[opening.len()..];
            let (name, after) = named.split_at(named.find(|c| !is_name(c)).unwrap_or(named.len()));
            if !self.visible.iter().any(|visible| visible == name) {
                let near = nearest(name, self.visible.iter().map(String::as_str));
                return Err(TemplateError::UnknownStep {
                    name: name.to_owned(),
                    nearest: near.map(str::to_owned),
                });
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
                rewritten = format!("{rewritten}[\"{name}\"]");
                rest = after;
            }
        }
        Expression::new(&(rewritten + rest), variables)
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
