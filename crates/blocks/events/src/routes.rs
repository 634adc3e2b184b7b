//! Routing rules: CEL conditions that choose the app's path for an event.
//!
//! Rules are evaluated in order; the first that matches gives the path, and the default applies if none does. A
//! condition that cannot be evaluated (the event lacks the field) does not match.
//!
//! Conditions are those of `outrigger-conditions` over the variable `event`, the envelope as a map. They are compiled once,
//! when a subscription begins.

use outrigger_conditions::{Condition, ConditionError, Subject};

/// The rules of a subscription.
#[derive(Debug, Default)]
pub struct Routes {
    /// A rule without a condition matches every event.
    rules: Vec<(Option<Condition>, String)>,
    default: Option<String>,
}

impl Routes {
    /// Compiles `rules`, each a condition and a path. An empty condition matches every event.
    ///
    /// # Errors
    /// The first [`ConditionError`].
    pub fn compile<'a>(
        rules: impl IntoIterator<Item = (&'a str, &'a str)>,
        default: Option<String>,
    ) -> Result<Self, ConditionError> {
        let mut compiled = Vec::new();
        for (condition, path) in rules {
            let takes_all = condition.trim().is_empty();
            let condition =
                if takes_all { None } else { Some(Condition::compile(condition, "event")?) };
            compiled.push((condition, path.to_owned()));
        }
        Ok(Self { rules: compiled, default })
    }

    /// The path for an event; `None` if no rule matches and there is no default.
    #[must_use]
    pub fn pick(&self, envelope: &serde_json::Value) -> Option<&str> {
        let event = Subject::new(envelope);
        let holds = |rule: &Option<Condition>| rule.as_ref().is_none_or(|r| r.holds(&event));
        let matched = self.rules.iter().find(|(rule, _)| holds(rule));
        matched.map(|(_, path)| path.as_str()).or(self.default.as_deref())
    }
}

#[cfg(test)]
mod tests;
