//! The budget of an evaluation, and the functions that charge it, which [`crate::meter`] inserts into a rule.
//!
//! `@each`, `@read` and `@copied` charge the budget and return their first argument. Once the budget is exhausted they
//! fail, as if the value were missing. So a condition either costs at most [`UNITS`] or is undecided.

use cel::{
    Env, ExecutionError,
    common::{
        types::{CelBool, CelDouble, CelInt, CelList, CelString, DYN_TYPE, INT_TYPE, STRING_TYPE},
        value::{BuiltinRef, CowVal, Val},
    },
};
use regex::{Regex, RegexBuilder};
use std::{cell::RefCell, sync::Arc};

/// The budget of one evaluation. A unit takes ten to thirty nanoseconds, so this is some tenths of a second at most. It
/// is enough for a loop over 50,000 lines of an order, which is nearly the largest possible event.
const UNITS: u64 = 10_000_000;
/// Bytes of a string that are read or copied for one unit. Few, since copies take memory too.
const BYTES_PER_UNIT: u64 = 16;
/// How many times more a copy costs than a read: it takes memory, of which an evaluation gets some 60 MB.
const COPY_FACTOR: u64 = 8;
/// The cost of compiling a pattern that is not a literal.
const UNITS_PER_PATTERN: u64 = 100_000;
/// Largest compiled pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;

pub(super) const EACH: &str = "@each";
pub(super) const READ: &str = "@read";
pub(super) const COPIED: &str = "@copied";
pub(super) const MATCHES: &str = "@matches";
pub(super) const PLACE: &str = "@place";

pub(super) type CelResult<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

/// The remaining budget of the evaluation on this thread, and the compiled patterns of its rule.
struct Budget {
    units: u64,
    patterns: Arc<[Regex]>,
}

thread_local! {
    static BUDGET: RefCell<Budget> = RefCell::new(Budget { units: 0, patterns: Arc::new([]) });
}

/// What an evaluation has come to.
pub(super) struct Evaluated<T> {
    pub(super) result: T,
    pub(super) is_within_budget: bool,
}

/// Runs `evaluate` with a fresh budget, for a rule that has these `patterns`.
pub(super) fn run<T>(patterns: &Arc<[Regex]>, evaluate: impl FnOnce() -> T) -> Evaluated<T> {
    BUDGET.set(Budget { units: UNITS, patterns: Arc::clone(patterns) });
    let result = evaluate();
    Evaluated { result, is_within_budget: BUDGET.with_borrow(|budget| budget.units > 0) }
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

pub(super) fn compile_regex(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build()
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
    let pattern = compile_regex(pattern.inner());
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
