//! # Conditions: boolean CEL expressions over a JSON document
//!
//! Conditions are written in CEL (the Common Expression Language) over one variable, which the user of this crate
//! names: `event.type == "order.created" && event.data.amount > 100`. They are compiled once and evaluated for any
//! number of documents. Only this crate uses the `cel` crate.
//!
//! ```text
//!   text --Condition::compile--> Condition --holds(&Subject)--> bool
//!                JSON --Subject::new--'  made once per document, however many conditions look at it
//! ```
//!
//! Most conditions compare fields with literals and with each other. These are evaluated on the JSON itself, in tens of
//! nanoseconds (`plain.rs`). For the others, the document is converted to the types of the `cel` crate, once, on first
//! use.
//!
//! Beyond what the `cel` crate offers by default, numbers of different types calculate together (`numbers.rs`), and there
//! are timestamps and durations (`time/`) and the standard extensions (`extensions.rs`).
//!
//! Invariants, even for untrusted rules and documents:
//!
//! - compilation and evaluation terminate, within the stack of a worker thread, and neither panics;
//! - an evaluation takes some tenths of a second at most, and memory in proportion (`meter.rs`, `budget.rs`);
//! - a condition that cannot be evaluated (for example, the document lacks a field) is false;
//! - one that is stopped at the limit is [`Undecided`];
//! - a condition that could never be evaluated, because it names an unknown variable, is rejected when it is compiled.
//!
//! ```
//! use outrigger_conditions::{Condition, Subject};
//!
//! let large = Condition::compile("order.amount > 100", "order")?;
//! assert!(large.holds(&Subject::new(&serde_json::json!({ "amount": 150 }))));
//! assert!(!large.holds(&Subject::new(&serde_json::json!({}))));
//! # Ok::<(), outrigger_conditions::ConditionError>(())
//! ```
#![forbid(unsafe_code)]

mod allowance;
mod budget;
mod compile;
mod extensions;
mod meter;
mod numbers;
mod plain;
mod term;
#[cfg(test)]
mod tests;
mod time;

use allowance::Unresolved;
use budget::Evaluated;
use cel::{
    Context, Env,
    common::{
        ast::IdedExpr,
        types::{
            CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt,
        },
        value::Val,
    },
};
use meter::Metered;
use plain::Plain;
use serde_json::Value;
use std::{
    cell::OnceCell,
    collections::HashMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, LazyLock},
    thread,
};

/// Longest text of a condition, in bytes.
pub const TEXT_BYTES_MAX: usize = 2 * 1024;
/// Deepest nesting, in operators, calls and selections. Evaluation is recursive, and runs on its caller's stack.
pub const DEPTH_MAX: usize = 24;

/// Why a condition cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConditionError {
    /// The rule is empty.
    #[error("the rule is empty")]
    Empty,
    /// The rule is longer than [`TEXT_BYTES_MAX`].
    #[error("a rule of {bytes} bytes is longer than {TEXT_BYTES_MAX}")]
    TooLong {
        /// Its length in bytes.
        bytes: usize,
    },
    /// The rule is not valid CEL.
    #[error("the rule `{rule}` is not a CEL expression: {message}")]
    Syntax {
        /// The rule.
        rule: String,
        /// The compiler's message, with the position.
        message: String,
    },
    /// The compiler's thread could not be started; the rule itself may be valid.
    #[error(
        "the rule `{rule}` could not be compiled now: no thread could be started for it ({message})"
    )]
    NoThread {
        /// The rule.
        rule: String,
        /// The operating system's error.
        message: String,
    },
    /// Nested too deeply to be evaluated safely.
    #[error("the rule `{rule}` is nested deeper than {DEPTH_MAX}")]
    TooDeep {
        /// The rule.
        rule: String,
    },
    /// The rule exceeds the cost limit for any document, by nested loops or growing strings over its own literals.
    #[error("the rule `{rule}` is too much work for any document; nest fewer loops")]
    TooMuch {
        /// The rule.
        rule: String,
    },
    /// The rule calls an unknown function.
    #[error("the rule `{rule}` calls `{name}`, and there is no such function")]
    UnknownFunction {
        /// The rule.
        rule: String,
        /// The function it calls.
        name: String,
    },
    /// The rule uses an unknown variable.
    #[error("the rule `{rule}` uses `{name}`; the only variable is `{variable}`")]
    UnknownVariable {
        /// The rule.
        rule: String,
        /// The unknown variable.
        name: String,
        /// The only valid variable.
        variable: &'static str,
    },
}

/// Why a condition is neither true nor false for a document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Undecided {
    /// The evaluation of this rule was stopped at the cost limit.
    #[error("the rule `{0}` is too much work for so large a document")]
    TooMuch(String),
    /// The evaluation of this rule has panicked.
    #[error("the rule `{0}` made its evaluation panic")]
    Panicked(String),
}

/// Why an expression has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// It failed, or was too much work. The text is that of the `cel` crate.
    #[error("{0}")]
    Failed(String),
    /// The `cel` crate panicked.
    #[error("the evaluation panicked")]
    Panicked,
    /// Its value is of a type that JSON lacks.
    #[error("the result cannot be represented in JSON")]
    NotJson,
}

/// A document that conditions are evaluated on.
pub struct Subject<'a> {
    document: &'a Value,
    /// The document in the types of the `cel` crate, bound to the variable name of the first condition that needed it.
    /// Boxed, as it is seldom needed.
    context: OnceCell<Box<(&'static str, Context<'a, 'a>)>>,
}

impl<'a> Subject<'a> {
    /// Wraps `document` for evaluation.
    #[must_use]
    pub fn new(document: &'a Value) -> Self {
        Self { document, context: OnceCell::new() }
    }

    fn execute(&self, rule: &IdedExpr, variable: &'static str) -> cel::ResolveResult {
        let make = || {
            let mut context = Context::with_env(Arc::clone(&ENV));
            match self.document {
                Value::Object(members) if variable == MEMBERS => {
                    for (name, value) in members {
                        context.add_variable_as_val(name.as_str(), convert(value));
                    }
                }
                document => context.add_variable_as_val(variable, convert(document)),
            }
            context
        };
        let (name, context) = &**self.context.get_or_init(|| Box::new((variable, make())));
        if *name == variable { resolve(rule, context) } else { resolve(rule, &make()) }
    }
}

fn resolve(rule: &IdedExpr, context: &Context<'_, '_>) -> cel::ResolveResult {
    let value = cel::Value::resolve_val(rule, context)?;
    // Only a result with timestamps or durations needs the copy.
    cel::Value::try_from(&*value).or_else(|_| cel::Value::try_from(&*time::as_strings(&*value)))
}

impl fmt::Debug for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subject({})", self.document)
    }
}

/// Stands for the variable of a condition whose variables are the members of the document.
const MEMBERS: &str = "";

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = budget::environment();
    let declared =
        [numbers::declare, time::declare, extensions::declare].map(|declare| declare(&mut env));
    debug_assert!(declared.iter().all(Result::is_ok), "{declared:?}");
    Arc::new(env)
});

/// A compiled condition.
pub struct Condition {
    rule: String,
    variable: &'static str,
    metered: Metered,
    /// The fast-path form, if the rule has one.
    plain: Option<Plain>,
}

impl Condition {
    /// Compiles `rule`, in which the document is called `variable`. Takes milliseconds, so compile once and reuse the
    /// result.
    ///
    /// # Errors
    /// See [`ConditionError`].
    pub fn compile(rule: &str, variable: &'static str) -> Result<Self, ConditionError> {
        Self::compile_in(rule, variable, &[variable])
    }

    /// Compiles `rule` for a document whose `members` are its variables.
    ///
    /// # Errors
    /// See [`ConditionError`].
    pub fn compile_over(rule: &str, members: &[&'static str]) -> Result<Self, ConditionError> {
        Self::compile_in(rule, MEMBERS, members)
    }

    fn compile_in(
        rule: &str,
        variable: &'static str,
        scope: &[&'static str],
    ) -> Result<Self, ConditionError> {
        let rule = rule.trim();
        if rule.is_empty() {
            return Err(ConditionError::Empty);
        }
        if rule.len() > TEXT_BYTES_MAX {
            return Err(ConditionError::TooLong { bytes: rule.len() });
        }

        let expression = compile::on_own_thread(rule, scope)?;
        let plain = Plain::new(&expression, variable);
        let metered = Metered::new(expression).map_err(|error| ConditionError::Syntax {
            rule: rule.to_owned(),
            message: error.to_string(),
        })?;
        let condition = Self { rule: rule.to_owned(), variable, metered, plain };
        // A rule that exceeds the budget for the smallest document exceeds it for all.
        if !condition.evaluate(&Subject::new(&Value::Null)).is_within_budget {
            return Err(ConditionError::TooMuch { rule: condition.rule });
        }
        Ok(condition)
    }

    /// Whether the condition is known to be true for `subject`. Use [`Condition::decide`] unless false is the safe answer.
    #[must_use]
    pub fn holds(&self, subject: &Subject<'_>) -> bool {
        self.decide(subject).unwrap_or_else(|why| {
            tracing::warn!("{why}, and counts as false");
            false
        })
    }

    /// Whether the condition is true for `subject`.
    ///
    /// # Errors
    /// If its evaluation has not come to an end.
    pub fn decide(&self, subject: &Subject<'_>) -> Result<bool, Undecided> {
        match self.plain.as_ref().map(|plain| plain.holds(subject.document)) {
            Some(Ok(holds)) => Ok(holds),
            // With debug logging on, the `cel` crate evaluates it again, to log the error.
            Some(Err(Unresolved::Error)) if !tracing::enabled!(tracing::Level::DEBUG) => Ok(false),
            _ => self.decide_in_cel(subject),
        }
    }

    /// The value of the expression for `subject`, whatever its type, within the same limits.
    ///
    /// # Errors
    /// See [`EvaluationError`].
    pub fn value(&self, subject: &Subject<'_>) -> Result<Value, EvaluationError> {
        let result = self.evaluate(subject).result.map_err(|_| EvaluationError::Panicked)?;
        let value = result.map_err(|error| EvaluationError::Failed(error.to_string()))?;
        to_json(&value).ok_or(EvaluationError::NotJson)
    }

    /// Evaluates with the `cel` crate.
    fn evaluate(&self, subject: &Subject<'_>) -> Evaluated<thread::Result<cel::ResolveResult>> {
        self.metered.run(|rule| {
            // As with the compiler, a panic for some document must not reach the caller.
            catch_unwind(AssertUnwindSafe(|| subject.execute(rule, self.variable)))
        })
    }

    fn decide_in_cel(&self, subject: &Subject<'_>) -> Result<bool, Undecided> {
        let Evaluated { result, is_within_budget } = self.evaluate(subject);
        match result {
            Ok(Ok(cel::Value::Bool(holds))) => Ok(holds),
            Ok(Err(_)) if !is_within_budget => Err(Undecided::TooMuch(self.rule.clone())),
            Ok(Ok(_)) => {
                tracing::debug!(
                    rule = self.rule,
                    "the rule gave something that is neither true nor false"
                );
                Ok(false)
            }
            Ok(Err(error)) => {
                tracing::debug!(rule = self.rule, %error, "the rule could not be evaluated");
                Ok(false)
            }
            Err(_) => Err(Undecided::Panicked(self.rule.clone())),
        }
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Condition({})", self.rule)
    }
}

/// Converts JSON to CEL values. Whole numbers become integers if they fit.
fn convert<'a>(json: &'a Value) -> Box<dyn Val + 'a> {
    match json {
        Value::Null => Box::new(CelNull),
        Value::Bool(bool) => Box::new(CelBool::from(*bool)),
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(integer), _) => Box::new(CelInt::from(integer)),
            (None, Some(integer)) => Box::new(CelUInt::from(integer)),
            (None, None) => Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::NAN))),
        },
        Value::String(text) => Box::new(CelString::from(text.as_str())),
        Value::Array(items) => {
            Box::new(CelList::from(items.iter().map(convert).collect::<Vec<_>>()))
        }
        Value::Object(fields) => {
            let key = |name: &'a String| CelMapKey::String(CelString::from(name.as_str()));
            let fields = fields.iter().map(|(name, value)| (key(name), convert(value)));
            Box::new(CelMap::from(fields.collect::<HashMap<_, _>>()))
        }
    }
}

/// The inverse of [`convert`].
fn to_json(value: &cel::Value) -> Option<Value> {
    Some(match value {
        cel::Value::Null => Value::Null,
        cel::Value::Bool(bool) => (*bool).into(),
        cel::Value::Int(number) => (*number).into(),
        cel::Value::UInt(number) => (*number).into(),
        cel::Value::Float(number) => serde_json::Number::from_f64(*number)?.into(),
        cel::Value::String(text) => text.as_str().into(),
        cel::Value::List(items) => items.iter().map(to_json).collect::<Option<_>>()?,
        cel::Value::Map(fields) => {
            let fields =
                fields.map.iter().map(|(key, value)| Some((key.to_string(), to_json(value)?)));
            fields.collect::<Option<_>>()?
        }
        _ => return None,
    })
}
