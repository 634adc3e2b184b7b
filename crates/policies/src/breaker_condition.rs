//! The condition under which a circuit breaker opens: a CEL expression over its counters.

use cel::{Context, ExecutionError, Program, Value};
use outrigger_resilience::{Counts, Trip};
use std::{io, sync::Arc, thread};

/// Maximum length of a condition.
const BYTES_MAX: usize = 512;
/// Stack size for the compiler, which recurses. No condition within the length limit can exhaust it.
const STACK_BYTES: usize = 64 * 1024 * 1024;
/// Evaluation runs on the stack of the task that records a failure, so nesting is bounded further.
const BRACKETS_MAX: usize = 8;

/// Why a condition cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConditionError {
    #[error("it is longer than {BYTES_MAX} bytes")]
    TooLong,
    #[error("it has more than {BRACKETS_MAX} brackets and negations")]
    TooDeep,
    /// The report of the CEL compiler.
    #[error("{0}")]
    Syntax(String),
    #[error(transparent)]
    Evaluation(#[from] ExecutionError),
    #[error("it does not give true or false")]
    NotBoolean,
    #[error(transparent)]
    NoThread(#[from] io::Error),
    #[error("the CEL compiler failed on it")]
    CompilerPanicked,
}

/// Compiles `condition` on its own thread, and evaluates it once with zero counts, so that a misspelt name fails at
/// startup.
pub(crate) fn compile(condition: &str) -> Result<Trip, ConditionError> {
    if condition.len() > BYTES_MAX {
        return Err(ConditionError::TooLong);
    }
    if condition.bytes().filter(|byte| b"([{!?-".contains(byte)).count() > BRACKETS_MAX {
        return Err(ConditionError::TooDeep);
    }

    let work = || {
        let program = Program::compile(condition)
            .map_err(|error| ConditionError::Syntax(error.to_string()))?;
        match evaluate(&program, &Counts::default()) {
            // Division by zero is expected while all counts are zero.
            Ok(_)
            | Err(ConditionError::Evaluation(
                ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_),
            )) => Ok(program),
            Err(error) => Err(error),
        }
    };

    let program = thread::scope(|scope| {
        let thread =
            thread::Builder::new().name("condition compiler".to_owned()).stack_size(STACK_BYTES);
        let started = thread.spawn_scoped(scope, work)?;
        // A panic in the CEL library is reported as an invalid condition, and must not end the process.
        started.join().unwrap_or(Err(ConditionError::CompilerPanicked))
    })?;
    let says = Arc::new(move |counts: &Counts| evaluate(&program, counts).unwrap_or_default());
    Ok(Trip::Custom { condition: condition.into(), says })
}

fn evaluate(program: &Program, counts: &Counts) -> Result<bool, ConditionError> {
    let mut context = Context::default();
    let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    context.add_variable_from_value("requests", number(counts.requests));
    context.add_variable_from_value("totalSuccesses", number(counts.total_successes));
    context.add_variable_from_value("totalFailures", number(counts.total_failures));
    context.add_variable_from_value("consecutiveSuccesses", number(counts.consecutive_successes));
    context.add_variable_from_value("consecutiveFailures", number(counts.consecutive_failures));
    match program.execute(&context)? {
        Value::Bool(answer) => Ok(answer),
        _ => Err(ConditionError::NotBoolean),
    }
}

#[cfg(test)]
mod tests {
    use super::compile;
    use outrigger_resilience::{Counts, Trip};

    fn opens(condition: &str, counts: Counts) -> bool {
        match compile(condition).unwrap() {
            Trip::Custom { says, .. } => says(&counts),
            Trip::ConsecutiveFailures(_) | Trip::Rates(_) => panic!("a condition was given"),
        }
    }

    #[test]
    fn conditions_over_counts() {
        let counts = Counts {
            requests: 10,
            total_failures: 6,
            consecutive_failures: 3,
            ..Counts::default()
        };
        assert!(opens("consecutiveFailures >= 3", counts));
        assert!(!opens("consecutiveFailures > 3", counts));
        assert!(opens("requests >= 10 && totalFailures * 100 / requests >= 60", counts));
    }

    #[test]
    fn mistakes_are_found_at_start() {
        for bad in ["consecutiveFailure > 3", "consecutiveFailures >", "requests + 1", "'text'", ""]
        {
            assert!(compile(bad).is_err(), "{bad}");
        }
        assert!(compile(&"1 == 1 && ".repeat(1000)).is_err());
        assert!(compile(&"(".repeat(100)).is_err());
        assert!(
            compile("totalFailures / requests > 0").is_ok(),
            "0 / 0 only before anything was counted"
        );
    }
}
