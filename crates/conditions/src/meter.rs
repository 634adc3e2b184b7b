//! Cost metering: limits the time and memory that evaluating a CEL condition may take.
//!
//! Nested loops and repeated string concatenation can keep a thread busy for hours or exhaust memory, with a rule of
//! one line and a document that fits a request. The cost depends on the document, so the rule is instrumented: metering
//! calls are inserted wherever the work depends on the size of a value.
//!
//! ```text
//!   event.a.exists(x, x in event.b)   -->   @each(event.a, 5).exists(x, x in @read(event.b))
//! ```
//!
//! `@each`, `@read` and `@copied` charge the budget and return their first argument. Once the budget is exhausted they
//! fail, as if the value were missing. So a condition either costs at most [`UNITS`] or is undecided.

use crate::{compile::qualified_name, extensions, numbers};
use cel::{
    Env, ExecutionError,
    common::{
        ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators},
        types::{CelBool, CelDouble, CelInt, CelList, CelString, DYN_TYPE, INT_TYPE, STRING_TYPE},
        value::{BuiltinRef, CowVal, Val},
    },
};
use regex::{Regex, RegexBuilder};
use std::{cell::RefCell, sync::Arc};

/// The budget of one evaluation. A unit takes ten to thirty nanoseconds, so this is some tenths of a second at most. It
/// is enough for a loop over 50,000 lines of an order, which is nearly the largest possible event.
const UNITS: u64 = 10_000_000;
/// The cost of one node of a loop's body, per iteration.
const UNITS_PER_NODE: u64 = 5;
/// Bytes of a string that are read or copied for one unit. Few, since copies take memory too.
const BYTES_PER_UNIT: u64 = 16;
/// How many times more a copy costs than a read: it takes memory, of which an evaluation gets some 60 MB.
const COPY_FACTOR: u64 = 8;
/// The longest literal whose copy is covered by the cost of its node.
const FREE_LITERAL_BYTES: usize = 64;
/// The cost of compiling a pattern that is not a literal.
const UNITS_PER_PATTERN: u64 = 100_000;
/// Largest compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;

const EACH: &str = "@each";
const READ: &str = "@read";
const COPIED: &str = "@copied";
const MATCHES: &str = "@matches";
const PLACE: &str = "@place";

pub(super) type CelResult<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

/// The remaining budget of the evaluation on this thread, and the compiled patterns of its rule.
struct Budget {
    units: u64,
    patterns: Arc<[Regex]>,
}

thread_local! {
    static BUDGET: RefCell<Budget> = RefCell::new(Budget { units: 0, patterns: Arc::new([]) });
}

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

    /// Runs `evaluate` on the rule. Returns its result, and whether it stayed within the budget.
    pub(super) fn run<T>(&self, evaluate: impl FnOnce(&IdedExpr) -> T) -> (T, bool) {
        let budget = Budget { units: UNITS, patterns: Arc::clone(&self.patterns) };
        BUDGET.set(budget);
        let result = evaluate(&self.expression);
        (result, BUDGET.with_borrow(|budget| budget.units > 0))
    }
}

/// The standard environment, with the metering functions.
pub(super) fn environment() -> Env {
    let mut env = Env::stdlib();
    let declared = [
        env.add_overload(EACH, "each", vec![DYN_TYPE, INT_TYPE], each),
        env.add_overload(READ, "read", vec![DYN_TYPE], read),
        env.add_overload(COPIED, "copied", vec![DYN_TYPE], copied),
        env.add_overload(PLACE, "place", vec![DYN_TYPE], place),
        env.add_overload(MATCHES, "matches_literal", vec![STRING_TYPE, INT_TYPE], matches_literal),
        env.add_overload(MATCHES, "matches_text", vec![STRING_TYPE, STRING_TYPE], matches_text),
    ];
    debug_assert!(declared.iter().all(Result::is_ok), "names with an @ are free");
    env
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
        let compiled = compile(text.inner())?;
        pattern.expr = number(patterns.len());
        patterns.push(compiled);
    }
    Ok(())
}

pub(super) fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build()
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

/// `@each(list, units)`: charges for a loop over the list, whose body costs `units`.
fn each<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let units = args.pop().and_then(|units| units.downcast_ref::<CelInt>().map(|n| *n.inner()));
    let units = units.and_then(|units| u64::try_from(units).ok()).unwrap_or(u64::MAX);
    let list = args.pop().ok_or_else(wrong_operands)?;
    let count = list.as_sizer().map_or(0, |sizer| *sizer.size().inner());
    let count = u64::try_from(count).unwrap_or_default();
    // The loop copies each item.
    spend(|left| take(left, count.saturating_mul(units)) && measure(&*list, left))?;
    let BuiltinRef::Map(map) = list.as_builtin() else { return Ok(list) };
    // The order of a hash map is random, and a saga must get the same result each time.
    let mut keys: Vec<_> = map.keys().collect();
    keys.sort_unstable();
    let keys: Vec<_> = keys.into_iter().map(|key| key.inner().clone_as_boxed()).collect();
    Ok(CowVal::owned(CelList::from(keys)))
}

/// `@read(value)`: charges for reading the whole value.
fn read<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let value = args.pop().ok_or_else(wrong_operands)?;
    spend(|left| measure(&*value, left))?;
    Ok(value)
}

/// `@copied(value)`: charges for copying the whole value.
fn copied<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let value = args.pop().ok_or_else(wrong_operands)?;
    pay_for_copy(&*value)?;
    Ok(value)
}

/// Charges for copying `value`. Returns its size, in the units that reading it takes.
pub(super) fn pay_for_copy(value: &dyn Val) -> Result<u64, ExecutionError> {
    let mut size = 0;
    spend(|left| {
        let mut copies = *left / COPY_FACTOR;
        let within_budget = measure(value, &mut copies);
        size = *left / COPY_FACTOR - copies;
        *left = copies * COPY_FACTOR;
        within_budget
    })?;
    Ok(size)
}

pub(super) fn pay(units: u64) -> Result<(), ExecutionError> {
    spend(|left| take(left, units))
}

/// The cost of appending `bytes` to a string.
pub(super) fn units_to_write(bytes: u64) -> u64 {
    1 + bytes * COPY_FACTOR / BYTES_PER_UNIT
}

/// `@place(index)`: rejects a fractional index, for which the `cel` crate would copy the whole list into its error.
fn place<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let index = args.pop().ok_or_else(wrong_operands)?;
    if index.downcast_ref::<CelDouble>().is_some_and(|index| index.inner().fract() != 0.0) {
        return Err(ExecutionError::function_error("condition", "an index is a whole number"));
    }
    Ok(index)
}

/// `@matches(text, index)`: whether the rule's pattern with that index matches.
fn matches_literal<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let [text, index] = &args[..] else { return Err(wrong_operands()) };
    let index = index.downcast_ref::<CelInt>().and_then(|n| usize::try_from(*n.inner()).ok());
    let pattern = BUDGET.with_borrow(|budget| budget.patterns.get(index?).cloned());
    matched(text, &pattern.ok_or_else(wrong_operands)?)
}

/// `@matches(text, pattern)`: whether a pattern that is known only at run time matches.
fn matches_text<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let [text, pattern] = &args[..] else { return Err(wrong_operands()) };
    pay(UNITS_PER_PATTERN)?;
    let pattern = pattern.downcast_ref::<CelString>().ok_or_else(wrong_operands)?;
    let pattern = compile(pattern.inner());
    matched(text, &pattern.map_err(|error| ExecutionError::function_error("matches", error))?)
}

fn matched<'b, 'v>(text: &CowVal<'_, '_>, pattern: &Regex) -> CelResult<'b, 'v> {
    let text = text.downcast_ref::<CelString>().ok_or_else(wrong_operands)?;
    Ok(CowVal::owned(CelBool::from(pattern.is_match(text.inner()))))
}

pub(super) fn wrong_operands() -> ExecutionError {
    ExecutionError::function_error("condition", "a function has operands of the wrong type")
}

/// Lets `charge` deduct from the budget. If it fails, the budget is zeroed, so that all later charges fail too.
fn spend(charge: impl FnOnce(&mut u64) -> bool) -> Result<(), ExecutionError> {
    BUDGET.with_borrow_mut(|budget| {
        if charge(&mut budget.units) {
            return Ok(());
        }
        budget.units = 0;
        Err(ExecutionError::function_error("condition", "it is too much work"))
    })
}

fn take(left: &mut u64, units: u64) -> bool {
    *left = left.saturating_sub(units);
    *left > 0
}

/// Deducts the size of `value` from `left`; stops and returns false when the budget is exhausted.
fn measure(value: &dyn Val, left: &mut u64) -> bool {
    match value.as_builtin() {
        BuiltinRef::String(text) => take(left, 1 + text.inner().len() as u64 / BYTES_PER_UNIT),
        BuiltinRef::Bytes(bytes) => take(left, 1 + bytes.inner().len() as u64 / BYTES_PER_UNIT),
        BuiltinRef::List(list) => take(left, 1) && list.iter().all(|item| measure(&**item, left)),
        BuiltinRef::Map(map) => {
            take(left, 1)
                && map
                    .iter()
                    .all(|(key, item)| measure(key.inner(), left) && measure(&**item, left))
        }
        BuiltinRef::Optional(optional) => {
            take(left, 1) && optional.option().is_none_or(|inner| measure(inner, left))
        }
        _ => take(left, 1),
    }
}
