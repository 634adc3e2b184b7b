//! Fast path for the common subset of CEL, evaluated directly on the JSON.
//!
//! The subset: fields, literals, `size` and arithmetic; comparisons and `in`; `has`, `startsWith`, `endsWith`,
//! `contains` and `matches`; `exists` and `all` over lists; `!`, `&&` and `||`. Such a condition becomes a small tree,
//! which costs some ten nanoseconds per node and allocates only for concatenated strings. The `cel` crate has to
//! convert the document to its own types first, which takes most of its time. All other conditions are left to it, and
//! a property test checks that both give the same results.

use crate::{
    allowance::{Allowance, Resolved, Unresolved},
    budget,
    term::Term,
};
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators};
use regex::Regex;
use serde_json::Value;
use std::cmp::Ordering;

/// A condition in the fast-path subset.
pub(super) enum Plain {
    True(Term),
    Has(Term, String),
    Equal(Box<[Term; 2]>),
    Ordered(fn(Ordering) -> bool, Box<[Term; 2]>),
    /// The first term is an item of the second (a list), or the name of one of its fields (an object).
    In(Box<[Term; 2]>),
    Text(fn(&str, &str) -> bool, Box<[Term; 2]>),
    Matches(Term, Regex),
    Not(Box<Self>),
    /// `&&` or `||`. One side alone decides the result if it equals `decisive`: false for `&&`, true for `||`.
    Logical {
        decisive: bool,
        sides: Box<[Self; 2]>,
    },
    /// `all` or `exists` over a list, with `decisive` as above. `each` sees only the item, so a nested loop can only go
    /// over parts of that item.
    Each {
        decisive: bool,
        list: Term,
        each: Box<Self>,
    },
}

impl Plain {
    /// Converts `expression`; `None` if it is outside the subset.
    pub(super) fn new(expression: &IdedExpr, variable: &str) -> Option<Self> {
        let truth = || Some(Self::True(Term::new(expression, variable)?));
        match &expression.expr {
            Expr::Call(call) => Self::call(call, variable).or_else(truth),
            Expr::Comprehension(comprehension) => Self::each(comprehension, variable),
            Expr::Select(select) if select.test => {
                Some(Self::Has(Term::new(&select.operand, variable)?, select.field.clone()))
            }
            _ => truth(),
        }
    }

    fn call(call: &CallExpr, variable: &str) -> Option<Self> {
        let plain = |side| Self::new(side, variable);
        let term = |side| Term::new(side, variable);
        let terms = |left, right| Some(Box::new([term(left)?, term(right)?]));
        let not = |inner| Some(Self::Not(Box::new(inner)));
        let both = |decisive, left, right| {
            Some(Self::Logical { decisive, sides: Box::new([plain(left)?, plain(right)?]) })
        };
        let ordered = |is, left, right| Some(Self::Ordered(is, terms(left, right)?));
        let text = |is, text, other| Some(Self::Text(is, terms(text, other)?));
        match (call.func_name.as_str(), call.target.as_deref(), call.args.as_slice()) {
            (operators::LOGICAL_NOT, None, [inner]) => not(plain(inner)?),
            (operators::LOGICAL_AND, None, [left, right]) => both(false, left, right),
            (operators::LOGICAL_OR, None, [left, right]) => both(true, left, right),
            (operators::EQUALS, None, [left, right]) => Some(Self::Equal(terms(left, right)?)),
            (operators::NOT_EQUALS, None, [left, right]) => not(Self::Equal(terms(left, right)?)),
            (operators::LESS, None, [left, right]) => ordered(Ordering::is_lt, left, right),
            (operators::LESS_EQUALS, None, [left, right]) => ordered(Ordering::is_le, left, right),
            (operators::GREATER, None, [left, right]) => ordered(Ordering::is_gt, left, right),
            (operators::GREATER_EQUALS, None, [left, right]) => {
                ordered(Ordering::is_ge, left, right)
            }
            (operators::IN, None, [needle, container]) => {
                let container = Term::list(container).or_else(|| term(container))?;
                Some(Self::In(Box::new([term(needle)?, container])))
            }
            ("startsWith", Some(field), [start]) => {
                text(|t, start| t.starts_with(start), field, start)
            }
            ("endsWith", Some(field), [end]) => text(|t, end| t.ends_with(end), field, end),
            ("contains", Some(field), [part]) => text(|t, part| t.contains(part), field, part),
            ("matches", Some(field), [pattern]) | ("matches", None, [field, pattern]) => {
                let Expr::Literal(LiteralValue::String(pattern)) = &pattern.expr else {
                    return None;
                };
                Some(Self::Matches(term(field)?, budget::compile_regex(pattern.inner()).ok()?))
            }
            _ => None,
        }
    }

    /// Recognises the expansion of the macros `exists` and `all`: a loop that combines its accumulator with each item's
    /// result.
    fn each(comprehension: &ComprehensionExpr, variable: &str) -> Option<Self> {
        let (Expr::Literal(LiteralValue::Boolean(initial)), Expr::Call(step), None) = (
            &comprehension.accu_init.expr,
            &comprehension.loop_step.expr,
            &comprehension.iter_var2,
        ) else {
            return None;
        };

        let decisive = !initial.inner();
        let joins = if decisive { operators::LOGICAL_OR } else { operators::LOGICAL_AND };
        let [_, each] = step.args.as_slice() else { return None };
        let each = Box::new(Self::new(each, &comprehension.iter_var)?);
        let list = Term::new(&comprehension.iter_range, variable)?;
        (step.func_name == joins).then_some(Self::Each { decisive, list, each })
    }

    /// Whether the condition is true for `document`.
    pub(super) fn holds(&self, document: &Value) -> Resolved<bool> {
        self.evaluate(document, &Allowance::new())
    }

    fn evaluate(&self, document: &Value, allowance: &Allowance) -> Resolved<bool> {
        allowance.take(1)?;
        match self {
            Self::True(term) => term.value(document, allowance)?.as_bool().ok_or(Unresolved::Error),
            Self::Has(term, name) => {
                let value = term.value(document, allowance)?;
                Ok(value.as_object().ok_or(Unresolved::Error)?.contains_key(name))
            }
            Self::Equal(terms) => with_values(terms, document, allowance, equal),
            Self::Ordered(is, terms) => with_values(terms, document, allowance, |left, right| {
                order(left, right).map(is).ok_or(Unresolved::Error)
            }),
            Self::In(terms) => with_values(terms, document, allowance, |needle, container| {
                within(needle, container, allowance)
            }),
            Self::Text(is, terms) => with_values(terms, document, allowance, |text, other| {
                let text = text.as_str().ok_or(Unresolved::Error)?;
                allowance.read(text)?;
                Ok(is(text, other.as_str().ok_or(Unresolved::Error)?))
            }),
            Self::Matches(term, pattern) => {
                let value = term.value(document, allowance)?;
                let text = value.as_str().ok_or(Unresolved::Error)?;
                allowance.read(text)?;
                Ok(pattern.is_match(text))
            }
            Self::Not(inner) => inner.evaluate(document, allowance).map(|holds| !holds),
            Self::Logical { decisive, sides } => {
                let left = sides[0].evaluate(document, allowance);
                if left == Ok(*decisive) {
                    return left;
                }
                match (left, sides[1].evaluate(document, allowance)) {
                    (_, right) if right == Ok(*decisive) => right,
                    (_, Err(Unresolved::NeedsCel)) => Err(Unresolved::NeedsCel),
                    (left, right) => left.and(right),
                }
            }
            Self::Each { decisive, list, each } => {
                let list = list.value(document, allowance)?;
                for item in list.as_array().ok_or(Unresolved::NeedsCel)? {
                    // The effect of an error depends on the other items.
                    if each.evaluate(item, allowance).map_err(|_| Unresolved::NeedsCel)?
                        == *decisive
                    {
                        return Ok(*decisive);
                    }
                }
                Ok(!decisive)
            }
        }
    }
}

/// Evaluates both terms and passes their values to `test`.
#[inline]
fn with_values(
    terms: &[Term; 2],
    document: &Value,
    allowance: &Allowance,
    test: impl FnOnce(&Value, &Value) -> Resolved<bool>,
) -> Resolved<bool> {
    // Usually both values can be borrowed, and nothing has to be computed.
    if let (Some(left), Some(right)) = (terms[0].borrowed(document)?, terms[1].borrowed(document)?)
    {
        return test(left, right);
    }
    test(&*terms[0].value(document, allowance)?, &*terms[1].value(document, allowance)?)
}

fn within(needle: &Value, container: &Value, allowance: &Allowance) -> Resolved<bool> {
    match (container, needle) {
        (Value::Array(items), _) => {
            allowance.take(items.len())?;
            for item in items {
                if equal(item, needle)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        (Value::Object(fields), Value::String(name)) => Ok(fields.contains_key(name)),
        _ => Err(Unresolved::NeedsCel),
    }
}

/// Values of different types are unequal; that is not an error.
fn equal(left: &Value, right: &Value) -> Resolved<bool> {
    match (left, right) {
        (Value::Null, Value::Null) => Ok(true),
        (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => {
            Err(Unresolved::NeedsCel)
        }
        _ => Ok(order(left, right) == Some(Ordering::Equal)),
    }
}

fn order(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => {
            let whole = |n: &serde_json::Number| {
                n.as_i64().map(i128::from).or_else(|| n.as_u64().map(i128::from))
            };
            match (whole(left), whole(right)) {
                (Some(left), Some(right)) => Some(left.cmp(&right)),
                _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
            }
        }
        _ => None,
    }
}
