//! Why a template cannot be read, or has no value.

use outrigger_conditions::{ConditionError, EvaluationError};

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

/// Why a template has no value for the given variables.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    /// An expression cannot be evaluated.
    #[error("`{expression}` cannot be evaluated: {:.300}", .cause.to_string())]
    Failed {
        /// The text of the expression.
        expression: String,
        /// What went wrong.
        cause: EvaluationFailure,
    },
    /// A text is needed, and the expression is null.
    #[error("`{expression}` is null")]
    Null {
        /// The text of the expression.
        expression: String,
    },
    /// The value would lead to another path than the template describes.
    #[error("`{expression}` is {text:?}, which cannot be a part of a path")]
    NotASegment {
        /// The text of the expression.
        expression: String,
        /// Its value.
        text: String,
    },
    /// The value of a condition is of another type.
    #[error("`{condition}` is {value:.40}, not true or false")]
    NotABoolean {
        /// The text of the condition.
        condition: String,
        /// Its value, as JSON.
        value: String,
    },
}

/// Why an expression cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum EvaluationFailure {
    /// CEL gets such an integer as a text, and would compare it alphabetically.
    #[error("an integer of more than 64 bits has no order; compare its double(...)")]
    LongInteger,
    /// A member is selected from something that is neither an object nor a list.
    #[error("{value:.40} has no member {name}")]
    NoMembers {
        /// That value, as JSON.
        value: String,
        /// The member.
        name: String,
    },
    /// An object or a list lacks the selected member.
    #[error("there is no member {0}")]
    MissingMember(String),
    /// CEL has failed.
    #[error(transparent)]
    Cel(EvaluationError),
}
