//! Cost metering: limits the time and memory that evaluating a CEL condition may take.
//!
//! Loops within loops, and texts that are put together again and again, can keep a thread busy for hours or take all memory,
//! with a rule of one line and a document that fits a request. How much it is depends on the document, so the rule itself
//! does the counting: calls are written into it where work depends on the size of a value.
//!
//! ```text
//!   event.a.exists(x, x in event.b)   -->   @each(event.a, 5).exists(x, x in @read(event.b))
//! ```
//!
//! `@each`, `@read` and `@copied` answer their first argument, after paying for it. A rule that has nothing left to pay with
//! gets an error there, as if the value were missing. So a condition either costs at most [`UNITS`] or does not hold.

use cel::{
    Env, ExecutionError,
    common::{
        ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators},
        types::{CelBool, CelDouble, CelInt, CelString, DYN_TYPE, INT_TYPE, STRING_TYPE},
        value::{BuiltinRef, CowVal, Val},
    },
};
use regex::{Regex, RegexBuilder};
use std::{cell::RefCell, sync::Arc};

/// What an evaluation may cost. A unit takes ten to thirty nanoseconds, so this is some tenths of a second at most. It is enough
/// for a loop over 50,000 lines of an order, which is nearly the largest event there can be.
const UNITS: u64 = 10_000_000;
/// What a part of a loop's body costs, each time.
const UNITS_PER_PART: u64 = 5;
/// Bytes of text that are read, or copied, for a unit. Few, since what is copied takes memory too.
const BYTES_PER_UNIT: u64 = 16;
/// How much more a copy costs than reading: it takes memory, of which an evaluation gets some 60 MB.
const COPY: u64 = 8;
/// What it costs to compile a pattern that is no literal.
const UNITS_PER_PATTERN: u64 = 100_000;
/// Largest compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;

const EACH: &str = "@each";
const READ: &str = "@read";
const COPIED: &str = "@copied";
const MATCHES: &str = "@matches";
const PLACE: &str = "@place";

type Answer<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

/// What an evaluation on this thread can still pay with, and the patterns of its rule.
struct Budget {
    units: u64,
    patterns: Arc<[Regex]>,
}

thread_local! {
    static BUDGET: RefCell<Budget> = RefCell::new(Budget { units: 0, patterns: Arc::new([]) });
}

/// A rule that pays for what it does.
pub(super) struct Metered {
    pub(super) expression: IdedExpr,
    patterns: Arc<[Regex]>,
}

impl Metered {
    /// # Errors
    /// What is wrong with a pattern that the rule has texts matched with.
    pub(super) fn new(mut expression: IdedExpr) -> Result<Self, regex::Error> {
        let mut patterns = Vec::new();
        meter(&mut expression, &mut patterns)?;
        Ok(Self { expression, patterns: patterns.into() })
    }

    /// Evaluates the rule as `evaluate` does it, and answers whether it could pay for all of it.
    pub(super) fn run<T>(&self, evaluate: impl FnOnce(&IdedExpr) -> T) -> (T, bool) {
        let budget = Budget { units: UNITS, patterns: Arc::clone(&self.patterns) };
        BUDGET.set(budget);
        let answer = evaluate(&self.expression);
        (answer, BUDGET.with_borrow(|budget| budget.units > 0))
    }
}

/// The standard environment, and what metered rules call.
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

/// Writes into `expression` what it pays for; answers how many parts it has, without the bodies of its loops.
fn meter(expression: &mut IdedExpr, patterns: &mut Vec<Regex>) -> Result<u64, regex::Error> {
    let mut parts = 1;
    match &mut expression.expr {
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
        Expr::Select(select) => parts += meter(&mut select.operand, patterns)?,
        Expr::List(list) => {
            for element in &mut list.elements {
                parts += meter(element, patterns)?;
                pay(element, COPIED);
            }
        }
        Expr::Map(map) => {
            parts += meter_entries(map.entries.iter_mut().map(|e| &mut e.expr), patterns)?;
        }
        Expr::Struct(record) => {
            parts += meter_entries(record.entries.iter_mut().map(|e| &mut e.expr), patterns)?;
        }
        Expr::Call(call) => {
            for operand in call.target.as_deref_mut().into_iter().chain(&mut call.args) {
                parts += meter(operand, patterns)?;
            }
            pay_for_call(call, patterns)?;
        }
        Expr::Comprehension(over) => {
            parts += meter(&mut over.iter_range, patterns)? + meter(&mut over.accu_init, patterns)?;
            let body =
                meter(&mut over.loop_cond, patterns)? + meter(&mut over.loop_step, patterns)?;
            parts += meter(&mut over.result, patterns)?;
            let units = usize::try_from(body * UNITS_PER_PART).unwrap_or(usize::MAX);
            let units = IdedExpr { id: 0, expr: number(units) };
            wrap(&mut over.iter_range, EACH, vec![units]);
        }
    }
    Ok(parts)
}

fn meter_entries<'a>(
    entries: impl Iterator<Item = &'a mut EntryExpr>,
    patterns: &mut Vec<Regex>,
) -> Result<u64, regex::Error> {
    let mut parts = 0;
    for entry in entries {
        let value = match entry {
            EntryExpr::StructField(field) => &mut field.value,
            EntryExpr::MapEntry(entry) => {
                parts += meter(&mut entry.key, patterns)?;
                &mut entry.value
            }
        };
        parts += meter(value, patterns)?;
        pay(value, COPIED);
    }
    Ok(parts)
}

/// These look at their operands, not into them.
const LOOK_AT: [&str; 10] = [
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

/// Has `call` pay for the operands that it reads as a whole.
fn pay_for_call(call: &mut CallExpr, patterns: &mut Vec<Regex>) -> Result<(), regex::Error> {
    use operators as op;
    if call.func_name == "matches" {
        return compile_pattern(call, patterns);
    }
    let mut operands: Vec<&mut IdedExpr> =
        call.target.as_deref_mut().into_iter().chain(&mut call.args).collect();
    match (&*call.func_name, &mut operands[..]) {
        (name, _) if LOOK_AT.contains(&name) => {}
        (op::IN, [_, container]) => pay(container, READ),
        // An optional is made of a copy, of a part of this at most.
        (op::OPT_SELECT | op::OPT_INDEX, [container, _]) => pay(container, COPIED),
        (op::INDEX, [_, index]) => {
            if !matches!(index.expr, Expr::Literal(LiteralValue::Int(_) | LiteralValue::String(_)))
            {
                wrap(index, PLACE, Vec::new());
            }
        }
        // These end where the shorter one does.
        (op::EQUALS | op::NOT_EQUALS | "startsWith" | "endsWith", [left, right])
        | (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, [left, right]) => {
            if !matches!(right.expr, Expr::Literal(_)) {
                pay(left, READ);
            }
        }
        (op::ADD, operands) => operands.iter_mut().for_each(|operand| pay(operand, COPIED)),
        (_, operands) => operands.iter_mut().for_each(|operand| pay(operand, READ)),
    }
    Ok(())
}

/// Has a pattern that is a literal compiled once, and named by its place in `patterns`.
fn compile_pattern(call: &mut CallExpr, patterns: &mut Vec<Regex>) -> Result<(), regex::Error> {
    call.args.splice(0..0, call.target.take().map(|text| *text));
    MATCHES.clone_into(&mut call.func_name);
    if let Some(text) = call.args.first_mut() {
        pay(text, READ);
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

/// Has `value` paid for when it is used (`READ` or `COPIED`), unless it is as large as its text in the rule. What loops gather
/// is free, too: they append to it in place.
fn pay(value: &mut IdedExpr, used: &str) {
    let gathered = |name: &String| name.starts_with('@');
    match &value.expr {
        Expr::Literal(_) | Expr::List(_) => {}
        Expr::Ident(name) if gathered(name) => {}
        _ => wrap(value, used, Vec::new()),
    }
}

/// Puts a call of `function` around `value`.
fn wrap(value: &mut IdedExpr, function: &str, more: Vec<IdedExpr>) {
    let mut args = vec![std::mem::take(value)];
    args.extend(more);
    value.expr = Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args });
}

fn number(number: usize) -> Expr {
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    Expr::Literal(LiteralValue::Int(CelInt::from(number)))
}

/// `@each(list, units)`: pays for a loop over all of it whose body costs `units`.
fn each<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let units = args.pop().and_then(|units| units.downcast_ref::<CelInt>().map(|n| *n.inner()));
    let units = units.and_then(|units| u64::try_from(units).ok()).unwrap_or(u64::MAX);
    let list = args.pop().ok_or_else(misused)?;
    let count = list.as_sizer().map_or(0, |sizer| *sizer.size().inner());
    let count = u64::try_from(count).unwrap_or_default();
    // What is looped over is copied, item by item.
    spend(|left| take(left, count.saturating_mul(units)) && measure(&*list, left))?;
    Ok(list)
}

/// `@read(value)`: pays for reading all of it.
fn read<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let value = args.pop().ok_or_else(misused)?;
    spend(|left| measure(&*value, left))?;
    Ok(value)
}

/// `@copied(value)`: pays for a copy of all of it.
fn copied<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let value = args.pop().ok_or_else(misused)?;
    spend(|left| {
        let mut copies = *left / COPY;
        let paid = measure(&*value, &mut copies);
        *left = copies * COPY;
        paid
    })?;
    Ok(value)
}

/// `@place(index)`: refuses an index between two places, for which the `cel` crate would copy the whole list into its error.
fn place<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let index = args.pop().ok_or_else(misused)?;
    if index.downcast_ref::<CelDouble>().is_some_and(|index| index.inner().fract() != 0.0) {
        return Err(ExecutionError::function_error("condition", "an index is a whole number"));
    }
    Ok(index)
}

/// `@matches(text, place)`: whether the rule's pattern of that place matches.
fn matches_literal<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let [text, place] = &args[..] else { return Err(misused()) };
    let place = place.downcast_ref::<CelInt>().and_then(|n| usize::try_from(*n.inner()).ok());
    let pattern = BUDGET.with_borrow(|budget| budget.patterns.get(place?).cloned());
    matched(text, &pattern.ok_or_else(misused)?)
}

/// `@matches(text, pattern)`: the same for a pattern that is known only now.
fn matches_text<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Answer<'b, 'v> {
    let [text, pattern] = &args[..] else { return Err(misused()) };
    spend(|left| take(left, UNITS_PER_PATTERN))?;
    let pattern = pattern.downcast_ref::<CelString>().ok_or_else(misused)?;
    let pattern = compile(pattern.inner());
    matched(text, &pattern.map_err(|error| ExecutionError::function_error("matches", error))?)
}

fn matched<'b, 'v>(text: &CowVal<'_, '_>, pattern: &Regex) -> Answer<'b, 'v> {
    let text = text.downcast_ref::<CelString>().ok_or_else(misused)?;
    Ok(CowVal::owned(CelBool::from(pattern.is_match(text.inner()))))
}

fn misused() -> ExecutionError {
    ExecutionError::function_error("condition", "a function has operands of the wrong type")
}

/// Takes from the budget what `pay` does. Once it could not pay, nothing is left for anything else either.
fn spend(pay: impl FnOnce(&mut u64) -> bool) -> Result<(), ExecutionError> {
    BUDGET.with_borrow_mut(|budget| {
        if pay(&mut budget.units) {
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

/// Pays for all that is in `value`, as far as there is something to pay with.
fn measure(value: &dyn Val, left: &mut u64) -> bool {
    match value.as_builtin() {
        BuiltinRef::String(text) => take(left, 1 + text.inner().len() as u64 / BYTES_PER_UNIT),
        BuiltinRef::List(list) => take(left, 1) && list.iter().all(|item| measure(&**item, left)),
        BuiltinRef::Map(map) => {
            take(left, 1) && map.values().all(|item| take(left, 1) && measure(&**item, left))
        }
        BuiltinRef::Optional(optional) => {
            take(left, 1) && optional.option().is_none_or(|inner| measure(inner, left))
        }
        _ => take(left, 1),
    }
}
