//! Compiles a CEL rule on a thread with a large stack, and validates the result.
//!
//! The compiler is recursive and uses some 130 KiB of stack for each bracket in a debug build: two dozen brackets would
//! overflow the stack of a worker thread and abort the process. So it gets a stack that the longest rule cannot
//! exhaust. Evaluation recurses too, but less, and on its caller's thread: rules that are nested too deeply for that
//! are rejected here.

use crate::{ConditionError, DEPTH_MAX, ENV, extensions::NAMESPACES};
use cel::{
    Context, ExecutionError,
    common::ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue},
};
use std::{sync::Arc, thread};

/// Virtual memory; only the pages that are used take physical memory.
const STACK_BYTES: usize = 64 * 1024 * 1024;

/// Type names, which are identifiers but not variables.
const TYPES: [&str; 12] = [
    "bool",
    "bytes",
    "double",
    "google",
    "int",
    "list",
    "map",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
];

/// Compiles `rule`. The compiler is third-party code that reads untrusted text, so a panic in it becomes a syntax
/// error.
pub(super) fn on_own_thread(
    rule: &str,
    variables: &[&'static str],
) -> Result<IdedExpr, ConditionError> {
    on_stack_of(STACK_BYTES, rule, variables)
}

fn on_stack_of(
    stack_bytes: usize,
    rule: &str,
    variables: &[&'static str],
) -> Result<IdedExpr, ConditionError> {
    let syntax = |message: String| ConditionError::Syntax { rule: rule.to_owned(), message };
    thread::scope(|scope| {
        let work = || {
            let program = ENV.compile(rule).map_err(|errors| syntax(errors.to_string()))?;
            validate(program.expression(), &mut variables.to_vec(), 1)
                .map_err(|invalid| invalid.into_error(rule, variables.first().unwrap_or(&"")))?;
            Ok(program.expression().clone())
        };

        let thread =
            thread::Builder::new().name("rule compiler".to_owned()).stack_size(stack_bytes);
        match thread.spawn_scoped(scope, work) {
            Ok(thread) => {
                thread.join().unwrap_or_else(|_| Err(syntax("the compiler panicked".to_owned())))
            }
            Err(error) => {
                Err(ConditionError::NoThread { rule: rule.to_owned(), message: error.to_string() })
            }
        }
    })
}

/// Why a rule that parses is invalid.
enum InvalidRule {
    TooDeep,
    UnknownVariable(String),
    UnknownFunction(String),
}

impl InvalidRule {
    fn into_error(self, rule: &str, variable: &'static str) -> ConditionError {
        let rule = rule.to_owned();
        match self {
            Self::TooDeep => ConditionError::TooDeep { rule },
            Self::UnknownVariable(name) => ConditionError::UnknownVariable { rule, name, variable },
            Self::UnknownFunction(name) => ConditionError::UnknownFunction { rule, name },
        }
    }
}

/// Checks for nesting that is too deep, unknown functions, and variables that are not in `scope`. The scope has the
/// document, and the variables that macros such as `exists` introduce.
fn validate<'a>(
    expression: &'a IdedExpr,
    scope: &mut Vec<&'a str>,
    depth: usize,
) -> Result<(), InvalidRule> {
    if depth > DEPTH_MAX {
        return Err(InvalidRule::TooDeep);
    }
    if let Expr::Ident(name) = &expression.expr {
        let known = TYPES.contains(&&**name) || scope.contains(&&**name);
        return if known { Ok(()) } else { Err(InvalidRule::UnknownVariable(name.clone())) };
    }

    if let Expr::Call(call) = &expression.expr
        && let Some(namespace) = namespace(call)
    {
        if qualified_name(call).is_some() {
            return call.args.iter().try_for_each(|operand| validate(operand, scope, depth + 1));
        }
        if !scope.contains(&namespace) {
            return Err(InvalidRule::UnknownFunction(format!("{namespace}.{}", call.func_name)));
        }
    }

    if let Expr::Call(call) = &expression.expr
        && !exists(call)
    {
        return Err(InvalidRule::UnknownFunction(call.func_name.clone()));
    }

    for part in parts(&expression.expr) {
        validate(part, scope, depth + 1)?;
    }

    if let Expr::Comprehension(comprehension) = &expression.expr {
        let outer_len = scope.len();
        scope.extend([&*comprehension.iter_var, &*comprehension.accu_var]);
        scope.extend(comprehension.iter_var2.as_deref());
        for part in [&comprehension.loop_cond, &comprehension.loop_step, &comprehension.result] {
            validate(part, scope, depth + 1)?;
        }
        scope.truncate(outer_len);
    }
    Ok(())
}

fn namespace(call: &CallExpr) -> Option<&str> {
    match &call.target.as_ref()?.expr {
        Expr::Ident(name) if NAMESPACES.contains(&name.as_str()) => Some(name),
        _ => None,
    }
}

/// The full name of a function such as `math.round`. `None` for a method, also of a loop variable named `math`.
pub(super) fn qualified_name(call: &CallExpr) -> Option<String> {
    let func_name = format!("{}.{}", namespace(call)?, call.func_name);
    let function = CallExpr { func_name, target: None, args: Vec::new() };
    exists(&function).then_some(function.func_name)
}

/// Whether a function of this name exists, for any operands. The `cel` crate reports that only when it is called.
fn exists(call: &CallExpr) -> bool {
    let null = || IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) };
    let probe = CallExpr {
        func_name: call.func_name.clone(),
        target: call.target.as_ref().map(|_| Box::new(null())),
        args: call.args.iter().map(|_| null()).collect(),
    };
    let probe = IdedExpr { id: 0, expr: Expr::Call(probe) };
    let result = cel::Value::resolve(&probe, &Context::with_env(Arc::clone(&ENV)));
    !matches!(result, Err(ExecutionError::UndeclaredReference(name)) if *name == call.func_name)
}

/// The subexpressions that have the same scope as `expression`.
fn parts(expression: &Expr) -> Vec<&IdedExpr> {
    match expression {
        Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).collect(),
        Expr::Comprehension(comprehension) => {
            vec![&comprehension.iter_range, &comprehension.accu_init]
        }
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
        let error =
            on_stack_of(more_than_any_machine_has, "event.id == '1'", &["event"]).unwrap_err();
        assert!(matches!(error, ConditionError::NoThread { .. }), "{error:?}");
        assert!(error.to_string().contains("no thread could be started"), "{error}");
    }
}
