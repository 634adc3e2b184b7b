//! Cost metering: limits the time and memory that evaluating a CEL condition may take.
//!
//! Nested loops and repeated string concatenation can keep a thread busy for hours or exhaust memory, with a rule of
//! one line and a document that fits a request. The cost depends on the document, so the rule is instrumented: metering
//! calls are inserted wherever the work depends on the size of a value.
//!
//! ```text
//!   event.a.exists(x, x in event.b)   -->   @each(event.a, 5).exists(x, x in @read(event.b))
//! ```

use crate::{
    budget::{self, COPIED, EACH, Evaluated, MATCHES, PLACE, READ},
    compile::qualified_name,
    extensions, numbers,
};
use cel::common::{
    ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators},
    types::CelInt,
};
use regex::Regex;
use std::sync::Arc;

/// The cost of one node of a loop's body, per iteration.
const UNITS_PER_NODE: u64 = 5;
/// The longest literal whose copy is covered by the cost of its node.
const FREE_LITERAL_BYTES: usize = 64;

/// A rule that is instrumented with metering calls.
pub(super) struct Metered {
    pub(super) expression: IdedExpr,
    patterns: Arc<[Regex]>,
}

impl Metered {
    /// # Errors
    /// If a literal pattern of the rule is not a valid regular expression.
    pub(super) fn new(mut expression: IdedExpr) -> Result<Self, regex::Error> {
        let mut patterns = Vec::new();
        meter(&mut expression, &mut patterns)?;
        Ok(Self { expression, patterns: patterns.into() })
    }

    /// Runs `evaluate` on the rule, with a fresh budget.
    pub(super) fn run<T>(&self, evaluate: impl FnOnce(&IdedExpr) -> T) -> Evaluated<T> {
        budget::run(&self.patterns, || evaluate(&self.expression))
    }
}

/// Inserts metering calls into `expression`. Returns its number of nodes, without the bodies of its loops.
fn meter(expression: &mut IdedExpr, patterns: &mut Vec<Regex>) -> Result<u64, regex::Error> {
    let mut nodes = 1;
    match &mut expression.expr {
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
        Expr::Select(select) => nodes += meter(&mut select.operand, patterns)?,
        Expr::List(list) => {
            for element in &mut list.elements {
                nodes += meter(element, patterns)?;
                charge(element, COPIED);
            }
        }
        Expr::Map(map) => {
            nodes += meter_entries(map.entries.iter_mut().map(|e| &mut e.expr), patterns)?;
        }
        Expr::Struct(record) => {
            nodes += meter_entries(record.entries.iter_mut().map(|e| &mut e.expr), patterns)?;
        }
        Expr::Call(call) => {
            if let Some(name) = qualified_name(call) {
                call.func_name = name;
                call.target = None;
            }
            for operand in call.target.as_deref_mut().into_iter().chain(&mut call.args) {
                nodes += meter(operand, patterns)?;
            }
            // An extension is charged when it is called.
            if !extensions::redirect(call) {
                charge_call(call, patterns)?;
                numbers::redirect(call);
            }
        }
        Expr::Comprehension(comprehension) => {
            nodes += meter(&mut comprehension.iter_range, patterns)?
                + meter(&mut comprehension.accu_init, patterns)?;
            let body = meter(&mut comprehension.loop_cond, patterns)?
                + meter(&mut comprehension.loop_step, patterns)?;
            nodes += meter(&mut comprehension.result, patterns)?;
            if comprehension.iter_var == extensions::NO_LOOP_VARIABLE {
                // A binding copies its value in, and its result out.
                charge(&mut comprehension.accu_init, COPIED);
                charge(&mut comprehension.result, COPIED);
            }

            let units = usize::try_from(body * UNITS_PER_NODE).unwrap_or(usize::MAX);
            let units = IdedExpr { id: 0, expr: number(units) };
            wrap(&mut comprehension.iter_range, EACH, vec![units]);
        }
    }
    Ok(nodes)
}

fn meter_entries<'a>(
    entries: impl Iterator<Item = &'a mut EntryExpr>,
    patterns: &mut Vec<Regex>,
) -> Result<u64, regex::Error> {
    let mut nodes = 0;
    for entry in entries {
        let value = match entry {
            EntryExpr::StructField(field) => &mut field.value,
            EntryExpr::MapEntry(entry) => {
                nodes += meter(&mut entry.key, patterns)?;
                charge(&mut entry.key, READ);
                &mut entry.value
            }
        };
        nodes += meter(value, patterns)?;
        charge(value, COPIED);
    }
    Ok(nodes)
}

/// Operators whose cost does not depend on the size of their operands.
const CONSTANT_COST: [&str; 10] = [
    operators::CONDITIONAL,
    operators::LOGICAL_AND,
    operators::LOGICAL_OR,
    operators::LOGICAL_NOT,
    operators::NOT_STRICTLY_FALSE,
    operators::SUBSTRACT,
    operators::MULTIPLY,
    operators::DIVIDE,
    operators::MODULO,
    operators::NEGATE,
];

/// Charges `call` for the operands that it reads in full.
fn charge_call(call: &mut CallExpr, patterns: &mut Vec<Regex>) -> Result<(), regex::Error> {
    use operators as op;
    if call.func_name == "matches" {
        return compile_pattern(call, patterns);
    }

    let mut operands: Vec<&mut IdedExpr> =
        call.target.as_deref_mut().into_iter().chain(&mut call.args).collect();
    match (&*call.func_name, &mut operands[..]) {
        (name, _) if CONSTANT_COST.contains(&name) => {}
        (op::IN, [_, container]) => charge(container, READ),
        // An optional holds a copy, of a part of the container at most.
        (op::OPT_SELECT | op::OPT_INDEX, [container, _]) => charge(container, COPIED),
        (op::INDEX, [_, index]) => {
            if !matches!(index.expr, Expr::Literal(LiteralValue::Int(_) | LiteralValue::String(_)))
            {
                wrap(index, PLACE, Vec::new());
            }
        }
        // These comparisons stop at the end of the shorter operand.
        (op::EQUALS | op::NOT_EQUALS | "startsWith" | "endsWith", [left, right])
        | (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, [left, right]) => {
            if !matches!(right.expr, Expr::Literal(_)) {
                charge(left, READ);
            }
        }
        (op::ADD, operands) => operands.iter_mut().for_each(|operand| charge(operand, COPIED)),
        (_, operands) => operands.iter_mut().for_each(|operand| charge(operand, READ)),
    }
    Ok(())
}

/// Compiles a literal pattern once, and replaces it by its index in `patterns`.
fn compile_pattern(call: &mut CallExpr, patterns: &mut Vec<Regex>) -> Result<(), regex::Error> {
    call.args.splice(0..0, call.target.take().map(|text| *text));
    MATCHES.clone_into(&mut call.func_name);
    if let Some(text) = call.args.first_mut() {
        charge(text, READ);
    }

    if let Some(pattern) = call.args.get_mut(1)
        && let Expr::Literal(LiteralValue::String(text)) = &pattern.expr
    {
        let compiled = budget::compile_regex(text.inner())?;
        pattern.expr = number(patterns.len());
        patterns.push(compiled);
    }
    Ok(())
}

/// Charges for `value` when it is used (`READ` or `COPIED`), unless it is a short literal or a list of charged items. The
/// accumulators of loops are free too: they are appended to in place.
fn charge(value: &mut IdedExpr, used: &str) {
    let is_accumulator = |name: &String| name.starts_with('@');
    match &value.expr {
        Expr::Literal(literal) if used == READ || literal_bytes(literal) <= FREE_LITERAL_BYTES => {}
        Expr::List(_) => {}
        Expr::Ident(name) if is_accumulator(name) => {}
        _ => wrap(value, used, Vec::new()),
    }
}

fn literal_bytes(literal: &LiteralValue) -> usize {
    match literal {
        LiteralValue::String(text) => text.inner().len(),
        LiteralValue::Bytes(bytes) => bytes.inner().len(),
        _ => 0,
    }
}

/// Wraps `value` in a call of `function`.
fn wrap(value: &mut IdedExpr, function: &str, more: Vec<IdedExpr>) {
    let mut args = vec![std::mem::take(value)];
    args.extend(more);
    value.expr = Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args });
}

fn number(number: usize) -> Expr {
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    Expr::Literal(LiteralValue::Int(CelInt::from(number)))
}
