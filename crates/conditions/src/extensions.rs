//! CEL's extensions for math, strings, lists, base64 and bindings, within the cost limit.
//!
//! The `cel` crate implements the functions. The result of some is far larger than their operands, so each call goes
//! through a function that charges for it beforehand, and that converts numbers to the type that is expected:
//!
//! ```text
//!   text.replace(a, b)   -->   @method(text, a, b, 'replace')
//!   math.round(x)        -->   @function(x, 'math.round')
//! ```

use crate::{
    ENV,
    budget::{self, CelResult, wrong_operands},
    numbers, time,
};
use cel::{
    Context, DeclarationError, Env, ExecutionError, ParseError,
    common::{
        ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, ListExpr, LiteralValue},
        types::{CelDouble, CelInt, CelList, CelString, DYN_TYPE},
        value::{CowVal, Val},
    },
    parser::{Macro, MacroExprHelper},
};
use std::sync::Arc;

/// The prefixes of functions such as `math.round`, which the parser reads as a method of a variable.
pub(super) const NAMESPACES: [&str; 5] = ["base64", "lists", "math", "optional", "strings"];
/// The loop variable of a comprehension that only binds a name, as the macros of the `cel` crate spell it.
pub(super) const NO_LOOP_VARIABLE: &str = "#unused";

const FUNCTION: &str = "@function";
const METHOD: &str = "@method";
/// What the macro `sortBy` expands to.
const SORT_BY_KEYS: &str = "@sortByAssociatedKeys";
/// Every method of the extensions. Check this list and [`cost`] when the `cel` crate is upgraded.
const METHODS: [&str; 17] = [
    "charAt",
    "distinct",
    "flatten",
    "format",
    "indexOf",
    "join",
    "lastIndexOf",
    "lowerAscii",
    "replace",
    "reverse",
    "slice",
    "sort",
    SORT_BY_KEYS,
    "split",
    "substring",
    "trim",
    "upperAscii",
];
/// A variable for each operand of the method that has the most.
const OPERANDS: [&str; 4] = ["a", "b", "c", "d"];

/// The cost of passing a call on to the `cel` crate.
const UNITS_PER_CALL: u64 = 30;
/// The cost of one item of a new list.
const UNITS_PER_ITEM: u64 = 16;
/// The cost of one clause of `format`, which may write 400 digits.
const UNITS_PER_CLAUSE: u64 = 200;
/// How many times more formatting a value costs than reading it.
const FORMAT_FACTOR: u64 = 128;
/// Characters that `indexOf` compares for one unit.
const COMPARISONS_PER_UNIT: u64 = 32;

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_extension(cel::extensions::encoders)?;
    env.add_extension(cel::extensions::lists)?;
    env.add_extension(cel::extensions::math)?;
    env.add_extension(cel::extensions::strings)?;
    env.add_macro(Macro::receiver("bind", 3, bind))?;
    for count in 0..=OPERANDS.len() {
        let operands_and_name = || (0..=count).map(|_| DYN_TYPE).collect();
        env.add_overload(FUNCTION, &count.to_string(), operands_and_name(), function)?;
        env.add_overload(METHOD, &count.to_string(), operands_and_name(), method)?;
    }
    Ok(())
}

/// Makes `call` use the functions of this module, if it calls an extension. Returns whether it does.
pub(super) fn redirect(call: &mut CallExpr) -> bool {
    let name = call.func_name.as_str();
    let through = match call.target {
        Some(_) if METHODS.contains(&name) => METHOD,
        None if name.split_once('.').is_some_and(|(prefix, _)| NAMESPACES.contains(&prefix)) => {
            FUNCTION
        }
        // Its seconds may be written as a double too.
        None if name == "timestamp" => FUNCTION,
        _ => return false,
    };

    let name = std::mem::replace(&mut call.func_name, through.to_owned());
    call.args.splice(0..0, call.target.take().map(|target| *target));
    call.args.push(IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::String(name.into())) });
    true
}

/// `@function(operands.., name)`
fn function<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let name = prepare(&mut args)?;
    let Some(function) = ENV.find_overload(&name, &args) else {
        let types = args.iter().map(|value| value.get_type().name().to_owned());
        return Err(ExecutionError::no_such_overload(&name, types.collect()));
    };
    function(args)
}

/// `@method(target, operands.., name)`
fn method<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let mut name = prepare(&mut args)?;
    match (name.as_str(), &mut args[..]) {
        ("format", [_, values]) => *values = time::as_strings(values.as_ref()).into(),
        ("sort", [keys]) | (SORT_BY_KEYS, [_, keys]) => {
            if let Some(keys) = mixed_numbers_as_doubles(keys.as_ref()) {
                args.truncate(1);
                args.push(CowVal::owned(keys));
                SORT_BY_KEYS.clone_into(&mut name);
            }
        }
        _ => {}
    }

    // The `cel` crate lets a method be called only by an expression.
    let mut context = Context::with_env(Arc::clone(&ENV));
    let mut operands = OPERANDS.into_iter().zip(args).map(|(variable, value)| {
        context.add_variable_as_val(variable, value.into_owned());
        IdedExpr { id: 0, expr: Expr::Ident(variable.to_owned()) }
    });
    let target = operands.next().map(Box::new);
    let call = CallExpr { func_name: name, target, args: operands.collect() };
    let call = IdedExpr { id: 0, expr: Expr::Call(call) };
    Ok(cel::Value::resolve_val(&call, &context)?.into_owned().into())
}

/// Converts the numbers in `args`, and charges for the call. Removes and returns the name of the function.
fn prepare(args: &mut Vec<CowVal<'_, '_>>) -> Result<String, ExecutionError> {
    let name = args.pop().ok_or_else(wrong_operands)?;
    let name = name.downcast_ref::<CelString>().ok_or_else(wrong_operands)?.inner();
    let mut size = 0;
    for value in args.iter_mut() {
        size += budget::pay_for_copy(value.as_ref())?;
        if let Some(number) = expected_number(name, value.as_ref()) {
            *value = number;
        }
    }
    budget::pay(cost(name, args, size).saturating_add(UNITS_PER_CALL))?;
    Ok(name.to_owned())
}

/// `value` in the only type of number that the function accepts; `None` if it is to stay as it is.
fn expected_number<'b, 'v>(name: &str, value: &dyn Val) -> Option<CowVal<'b, 'v>> {
    let takes_integers = METHODS.contains(&name)
        || name.starts_with("math.bit")
        || matches!(name, "lists.range" | "timestamp");
    if takes_integers {
        return Some(CowVal::owned(CelInt::from(numbers::whole_double(value)?)));
    }

    match name.strip_prefix("math.")? {
        // Rounding an integer gives a double too, so that `math.round(cents) / 100` never drops the fraction.
        "ceil" | "floor" | "round" | "trunc" | "isFinite" | "isInf" | "isNaN" => {
            Some(CowVal::owned(CelDouble::from(numbers::double(value)?)))
        }
        _ => None,
    }
}

/// The keys for sorting numbers of different types, which the `cel` crate would refuse.
fn mixed_numbers_as_doubles<'v>(list: &dyn Val) -> Option<CelList<'v>> {
    let items = list.downcast_ref::<CelList>()?;
    let first = items.first()?.get_type();
    if items.iter().all(|item| item.get_type() == first) {
        return None;
    }
    let keys =
        items.iter().map(|item| Some(CelDouble::from(numbers::double(&**item)?).clone_as_boxed()));
    keys.collect::<Option<Vec<_>>>().map(CelList::from)
}

/// The most that a call costs beyond a copy of its operands, which take `size` units to read.
fn cost(name: &str, args: &[CowVal<'_, '_>], size: u64) -> u64 {
    let text = |at: usize| {
        args.get(at)
            .and_then(|argument| argument.downcast_ref::<CelString>())
            .map_or("", |text| text.inner())
    };
    let bytes = |at: usize| text(at).len() as u64;
    let count = |at: usize| u64::try_from(*args.get(at)?.downcast_ref::<CelInt>()?.inner()).ok();
    let found = |part: &str, limit: Option<u64>| {
        (text(0).matches(part).count() as u64).min(limit.unwrap_or(u64::MAX))
    };
    let list = args.first().and_then(|argument| argument.downcast_ref::<CelList>());
    let items = list.map_or(0, |list| list.len() as u64);
    match name {
        "replace" => found(text(1), count(3)).saturating_mul(budget::units_to_write(bytes(2))),
        "join" => items.saturating_mul(budget::units_to_write(bytes(1))),
        "split" => found(text(1), count(2)) * UNITS_PER_ITEM,
        "format" => found("%", None) * UNITS_PER_CLAUSE + size * FORMAT_FACTOR,
        "indexOf" | "lastIndexOf" => bytes(0).saturating_mul(bytes(1)) / COMPARISONS_PER_UNIT,
        "lists.range" => count(0).unwrap_or_default().saturating_mul(UNITS_PER_ITEM),
        // Each item is compared with all earlier items.
        "distinct" => items.saturating_mul(size) / 2,
        "sort" | SORT_BY_KEYS => size * u64::from(items.max(1).ilog2()),
        _ => 0,
    }
}

/// Expands `cel.bind(name, value, result)` to a loop over nothing, whose accumulator is the name.
#[expect(clippy::ptr_arg, reason = "the `cel` crate prescribes the signature")]
fn bind(
    helper: &mut MacroExprHelper<'_>,
    target: &mut Option<IdedExpr>,
    args: &mut Vec<IdedExpr>,
) -> Result<Option<IdedExpr>, ParseError> {
    if !matches!(target, Some(IdedExpr { expr: Expr::Ident(namespace), .. }) if namespace == "cel")
    {
        return Ok(None);
    }
    let [variable, value, result] = &mut args[..] else { return Ok(None) };
    let Expr::Ident(name) = &variable.expr else {
        return Err(helper.new_error(variable.id, "the first argument of cel.bind must be a name"));
    };
    let binding = ComprehensionExpr {
        iter_range: helper.next_expr(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: NO_LOOP_VARIABLE.to_owned(),
        iter_var2: None,
        accu_var: name.clone(),
        accu_init: std::mem::take(value),
        loop_cond: helper.next_expr(Expr::Literal(LiteralValue::Boolean(false.into()))),
        loop_step: variable.clone(),
        result: std::mem::take(result),
    };
    Ok(Some(helper.next_expr(Expr::Comprehension(Box::new(binding)))))
}
