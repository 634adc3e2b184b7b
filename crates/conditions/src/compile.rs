//! Compiles a CEL rule on a thread with a large stack, and validates the result.
//!
//! The compiler goes down by recursion, some 130 KiB of stack for every bracket in a build without optimisation: two
//! dozen brackets would overflow the stack of a worker thread, and that ends the process. So it gets a stack that the
//! longest rule cannot exhaust. Evaluation recurses too, but less, and on its caller's thread: rules that are nested
//! too deeply for that are refused here.

use crate::{ConditionError, DEPTH_MAX, ENV};
use cel::{
    Context, ExecutionError,
    common::ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue},
};
use std::{sync::Arc, thread};

/// Virtual memory; only what is used becomes real.
const STACK_BYTES: usize = 64 * 1024 * 1024;

/// Names that are no variables.
const TYPES: [&str; 11] = [
    "bool",
    "bytes",
    "double",
    "google",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
];

/// Compiles `rule`. A panic in the compiler, which is foreign code fed with foreign text, is the rule's fault and not the
/// process's end.
pub(super) fn on_own_thread(
    rule: &str,
    variable: &'static str,
) -> Result<IdedExpr, ConditionError> {
    on_stack_of(STACK_BYTES, rule, variable)
}

fn on_stack_of(
    stack_bytes: usize,
    rule: &str,
    variable: &'static str,
) -> Result<IdedExpr, ConditionError> {
    let syntax = |message: String| ConditionError::Syntax { rule: rule.to_owned(), message };
    thread::scope(|scope| {
        let work = || {
            let program = ENV.compile(rule).map_err(|errors| syntax(errors.to_string()))?;
            look(program.expression(), &mut vec![variable], 1)
                .map_err(|flaw| flaw.about(rule, variable))?;
            Ok(program.expression().clone())
        };
        let thread =
            thread::Builder::new().name("rule compiler".to_owned()).stack_size(stack_bytes);
        match thread.spawn_scoped(scope, work) {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|_| Err(syntax("the compiler gave up on it".to_owned()))),
            Err(error) => {
                Err(ConditionError::NoThread { rule: rule.to_owned(), message: error.to_string() })
            }
        }
    })
}

/// What is wrong with a rule that can be parsed.
enum InvalidRule {
    Deep,
    Unknown(String),
    NoFunction(String),
}

impl InvalidRule {
    fn about(self, rule: &str, variable: &'static str) -> ConditionError {
        let rule = rule.to_owned();
        match self {
            Self::Deep => ConditionError::TooDeep { rule },
            Self::Unknown(name) => ConditionError::UnknownVariable { rule, name, variable },
            Self::NoFunction(name) => ConditionError::UnknownFunction { rule, name },
        }
    }
}

/// Looks for nesting that is too deep, for functions that there are not, and for variables that are not in `scope`: there is the
/// document, and what macros such as `exists` introduce.
fn look<'a>(
    expression: &'a IdedExpr,
    scope: &mut Vec<&'a str>,
    depth: usize,
) -> Result<(), InvalidRule> {
    if depth > DEPTH_MAX {
        return Err(InvalidRule::Deep);
    }
    if let Expr::Ident(name) = &expression.expr {
        let known = TYPES.contains(&&**name) || scope.contains(&&**name);
        return if known { Ok(()) } else { Err(InvalidRule::Unknown(name.clone())) };
    }
    if let Expr::Call(call) = &expression.expr
        && !exists(call)
    {
        return Err(InvalidRule::NoFunction(call.func_name.clone()));
    }
    for part in parts(&expression.expr) {
        look(part, scope, depth + 1)?;
    }
    if let Expr::Comprehension(over) = &expression.expr {
        let outside = scope.len();
        scope.extend([&*over.iter_var, &*over.accu_var]);
        scope.extend(over.iter_var2.as_deref());
        for part in [&over.loop_cond, &over.loop_step, &over.result] {
            look(part, scope, depth + 1)?;
        }
        scope.truncate(outside);
    }
    Ok(())
}

/// Whether there is a function of this name, for any operands. The `cel` crate tells only when one is called.
fn exists(call: &CallExpr) -> bool {
    let nothing = || IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) };
    let tried = CallExpr {
        func_name: call.func_name.clone(),
        target: call.target.as_ref().map(|_| Box::new(nothing())),
        args: call.args.iter().map(|_| nothing()).collect(),
    };
    let tried = IdedExpr { id: 0, expr: Expr::Call(tried) };
    let answer = cel::Value::resolve(&tried, &Context::with_env(Arc::clone(&ENV)));
    !matches!(answer, Err(ExecutionError::UndeclaredReference(name)) if *name == call.func_name)
}

/// The parts of an expression that see the same variables as it does.
fn parts(expression: &Expr) -> Vec<&IdedExpr> {
    match expression {
        Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).collect(),
        Expr::Comprehension(over) => vec![&over.iter_range, &over.accu_init],
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Select(select) => vec![&*select.operand],
        Expr::Map(map) => map.entries.iter().flat_map(|entry| entry_parts(&entry.expr)).collect(),
        Expr::Struct(record) => {
            record.entries.iter().flat_map(|entry| entry_parts(&entry.expr)).collect()
        }
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Vec::new(),
    }
}

fn entry_parts(entry: &EntryExpr) -> Vec<&IdedExpr> {
    match entry {
        EntryExpr::StructField(field) => vec![&field.value],
        EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
    }
}

#[cfg(test)]
mod tests {
    use super::on_stack_of;
    use crate::ConditionError;

    #[test]
    fn a_rule_is_not_blamed_when_no_thread_can_be_started() {
        let more_than_any_machine_has = 1 << 47;
        let error = on_stack_of(more_than_any_machine_has, "event.id == '1'", "event").unwrap_err();
        assert!(matches!(error, ConditionError::NoThread { .. }), "{error:?}");
        assert!(error.to_string().contains("no thread could be started"), "{error}");
    }
}
