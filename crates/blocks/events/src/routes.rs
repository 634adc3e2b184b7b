//! Routing rules: CEL conditions that choose the app's path for an event.
//!
//! Rules are evaluated in order; the first that matches gives the path, and the default applies if none does. A
//! condition that cannot be evaluated (the event lacks the field) does not match. One that is too much work gives no path at all.
//!
//! Conditions are those of `outrigger-conditions` over the variable `event`, the envelope as a map. They are compiled once,
//! when a subscription begins.

use outrigger_conditions::{Condition, ConditionError, Subject, Undecided};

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
    ///
    /// # Errors
    /// If it is not known whether a rule matches. A later one must not get the event then.
    pub fn path_for(&self, envelope: &serde_json::Value) -> Result<Option<&str>, Undecided> {
        let event = Subject::new(envelope);
        for (rule, path) in &self.rules {
            if rule.as_ref().map_or(Ok(true), |rule| rule.decide(&event))? {
                return Ok(Some(path));
            }
        }
        Ok(self.default.as_deref())
    }

    /// Like [`Routes::path_for`], with `None` in place of an error.
    #[deprecated(note = "use `path_for`, which tells an undecided rule from no match")]
    #[must_use]
    pub fn pick(&self, envelope: &serde_json::Value) -> Option<&str> {
        self.path_for(envelope).ok().flatten()
    }
}

#[cfg(test)]
mod tests;
