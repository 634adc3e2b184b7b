//! Arithmetic that accepts a JSON number however it was written.
//!
//! Standard CEL refuses `20 + 4.5`. But the sender of a document decides whether a price arrives as `20` or `20.0`, so
//! the operators are replaced by functions that convert operands of different types. Operands of the same type are left
//! to the `cel` crate: running sagas rely on their results, such as `7 / 2 == 3`.

use crate::{budget::CelResult, term::Operator, time};
use cel::{
    DeclarationError, Env, ExecutionError,
    common::{
        ast::{CallExpr, Expr, operators},
        functions::Function,
        types::{CelDouble, CelInt, CelUInt, DYN_TYPE},
        value::{CowVal, Val},
    },
};

/// From 2^53 on, a double may be the rounded form of another integer.
const EXACT_BELOW: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    let functions: [(&str, Function); 5] = [
        (operators::ADD, |args| calculate(Operator::Add, &args)),
        (operators::SUBSTRACT, |args| calculate(Operator::Subtract, &args)),
        (operators::MULTIPLY, |args| calculate(Operator::Multiply, &args)),
        (operators::DIVIDE, |args| calculate(Operator::Divide, &args)),
        (operators::MODULO, |args| calculate(Operator::Remainder, &args)),
    ];
    functions.into_iter().try_for_each(|(operator, function)| {
        env.add_overload(&format!("@{operator}"), operator, vec![DYN_TYPE, DYN_TYPE], function)
    })
}

/// Makes `call` use the functions of this module, if it is an arithmetic operator.
pub(super) fn redirect(call: &mut CallExpr) {
    // The `cel` crate appends to the result of `map` and `filter` in place only if it finds its own `+` there.
    let appends = call.args.last().is_some_and(|right| matches!(right.expr, Expr::List(_)));
    if Operator::of(&call.func_name).is_some() && !appends {
        call.func_name.insert(0, '@');
    }
}

/// Any number, as the nearest double.
pub(super) fn double(value: &dyn Val) -> Option<f64> {
    let double = value.downcast_ref::<CelDouble>().map(|number| *number.inner());
    double.or_else(|| integer(value).map(|number| number as f64))
}

/// The integer that a double such as `20.0` stands for.
pub(super) fn whole_double(value: &dyn Val) -> Option<i64> {
    let number = *value.downcast_ref::<CelDouble>()?.inner();
    (number.fract() == 0.0 && number.abs() < EXACT_BELOW).then_some(number as i64)
}

fn integer(value: &dyn Val) -> Option<i128> {
    let signed = value.downcast_ref::<CelInt>().map(|number| i128::from(*number.inner()));
    signed.or_else(|| value.downcast_ref::<CelUInt>().map(|number| i128::from(*number.inner())))
}

fn calculate<'b, 'v>(operator: Operator, args: &[CowVal<'b, 'v>]) -> CelResult<'b, 'v> {
    let [left, right] = args else {
        return Err(ExecutionError::invalid_argument_count(2, args.len()));
    };
    let left = left.as_ref();
    let right = right.as_ref();
    same_type(operator, left, right)
        .or_else(|| integers(operator, left, right))
        .or_else(|| doubles(operator, left, right))
        .or_else(|| time::calculate(operator, left, right))
        .unwrap_or_else(|| {
            let left = left.get_type().name();
            let right = right.get_type().name();
            let message = format!("it is not defined for {left} and {right}");
            Err(ExecutionError::function_error(operator.sign(), message))
        })
}

fn same_type<'b, 'v>(
    operator: Operator,
    left: &(dyn Val + 'v),
    right: &(dyn Val + 'v),
) -> Option<CelResult<'b, 'v>> {
    // The `cel` crate also appends the keys of a map to a list.
    if left.get_type() != right.get_type() && left.as_iterable().is_none() {
        return None;
    }
    let result = match operator {
        Operator::Add => left.as_adder()?.add(right),
        Operator::Subtract => left.as_subtractor()?.sub(right),
        Operator::Multiply => left.as_multiplier()?.mul(right),
        Operator::Divide => left.as_divider()?.div(right),
        Operator::Remainder => left.as_modder()?.modulo(right),
    };
    Some(result.map(|value| CowVal::Owned(value.into_owned())))
}

/// A signed with an unsigned integer, and the remainder of whole numbers of any type.
fn integers<'b, 'v>(
    operator: Operator,
    left: &dyn Val,
    right: &dyn Val,
) -> Option<CelResult<'b, 'v>> {
    let operand = |value: &dyn Val| match operator {
        Operator::Remainder => integer(value).or_else(|| whole_double(value).map(i128::from)),
        _ => integer(value),
    };
    let left = operand(left)?;
    let right = operand(right)?;
    let result = match operator {
        Operator::Add => left.checked_add(right),
        Operator::Subtract => left.checked_sub(right),
        Operator::Multiply => left.checked_mul(right),
        Operator::Divide => left.checked_div(right),
        Operator::Remainder => left.checked_rem(right),
    };

    let result = result.and_then(|number| match i64::try_from(number) {
        Ok(signed) => Some(CowVal::owned(CelInt::from(signed))),
        Err(_) => Some(CowVal::owned(CelUInt::from(u64::try_from(number).ok()?))),
    });
    let failure = if right == 0 { "division by zero" } else { "integer overflow" };
    Some(result.ok_or_else(|| ExecutionError::function_error(operator.sign(), failure)))
}

fn doubles<'b, 'v>(
    operator: Operator,
    left: &dyn Val,
    right: &dyn Val,
) -> Option<CelResult<'b, 'v>> {
    let left = double(left)?;
    let right = double(right)?;
    let result = match operator {
        Operator::Add => left + right,
        Operator::Subtract => left - right,
        Operator::Multiply => left * right,
        Operator::Divide => left / right,
        Operator::Remainder => {
            return Some(Err(ExecutionError::function_error("%", "it needs whole numbers")));
        }
    };
    Some(Ok(CowVal::owned(CelDouble::from(result))))
}
