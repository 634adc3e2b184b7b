//! Why a template cannot be read.

use outrigger_conditions::ConditionError;

/// A mistake in the text of a template or an expression.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    /// An expression has no end.
    #[error("a ${{ is not closed with }}")]
    Unclosed,
    /// A text without quotes looks like an expression that lacks its `${}`.
    #[error("{0} would be sent as it stands; write ${{{0}}} for its value, or put it in quotes")]
    BareSelection(String),
    /// An expression names a step whose output is not known at its place.
    #[error("no step {name} has ended at this place{}", suggestion(.nearest.as_deref()))]
    UnknownStep {
        /// The name as it is written.
        name: String,
        /// A similar name of a step that has ended.
        nearest: Option<String>,
    },
    /// An expression uses a variable that its place does not have.
    #[error(
        "`{expression}` uses {name}, and the variables here are {}{}",
        .variables.join(", "),
        hyphen_hint(.expression, .name)
    )]
    UnknownVariable {
        /// The text of the expression.
        expression: String,
        /// The variable.
        name: String,
        /// The variables that there are.
        variables: Vec<&'static str>,
    },
    /// CEL refuses the expression for another reason.
    #[error("{}", .0.to_string().replacen("the rule", "the expression", 1))]
    Cel(ConditionError),
}

fn suggestion(nearest: Option<&str>) -> String {
    nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
}

/// CEL reads `steps.a-b` as a subtraction of the variable `b`.
fn hyphen_hint(expression: &str, variable: &str) -> &'static str {
    if expression.contains(&format!("-{variable}")) {
        "; a member with a hyphen is written as [\"a-b\"]"
    } else {
        ""
    }
}
