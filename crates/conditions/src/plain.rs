//! Fast path for the common subset of CEL, evaluated directly on the JSON.
//!
//! Fields, literals and what comes of them by `size` and arithmetic are compared or looked for in one another, asked for with `has`,
//! `startsWith`, `endsWith`, `contains` and `matches`, for each item of a list with `exists` and `all`, and all this under `!`, `&&`
//! and `||`. Such a condition becomes a small tree here, which costs some ten nanoseconds for each part and allocates nothing
//! but texts that are joined. The `cel` crate wants the document in a shape of its own first, which is what takes most of
//! its time. Everything else is left to it, and a property in the tests holds the two to the same answers.

use crate::{meter, term::Term};
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators};
use regex::Regex;
use serde_json::Value;
use std::{cell::Cell, cmp::Ordering};

/// Bytes of text that are read for a unit.
const BYTES_PER_UNIT: usize = 16;

/// Why there is no answer here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unresolved {
    /// CEL's error: a field that is not there, or something of the wrong type. It goes through every operator except where the
    /// other side of an `&&` is false, or that of an `||` true.
    Error,
    /// The `cel` crate has to evaluate it.
    NeedsCel,
}

pub(super) type Resolved<T> = Result<T, Unresolved>;

/// What an evaluation here can still pay with. When it is used up, the document is so large that the `cel` crate, which is metered more
/// finely, decides whether it is too much work.
pub(super) struct Allowance(Cell<usize>);

impl Allowance {
    /// A part, an item of a list and [`BYTES_PER_UNIT`] bytes of text cost one each: a millisecond or two in all.
    const UNITS: usize = 100_000;

    pub(super) fn take(&self, units: usize) -> Resolved<()> {
        self.0.set(self.0.get().checked_sub(units).ok_or(Unresolved::NeedsCel)?);
        Ok(())
    }

    pub(super) fn read(&self, text: &str) -> Resolved<()> {
        self.take(text.len() / BYTES_PER_UNIT)
    }
}

/// A condition of the plain part.
pub(super) enum Plain {
    True(Term),
    Has(Term, String),
    Equal(Box<[Term; 2]>),
    Ordered(fn(Ordering) -> bool, Box<[Term; 2]>),
    /// The first is an item of the second, a list, or the name of one of its fields.
    Within(Box<[Term; 2]>),
    Text(fn(&str, &str) -> bool, Box<[Term; 2]>),
    Matches(Term, Regex),
    Not(Box<Self>),
    /// Two sides, of which one alone decides if it is `decisive`: false for `&&`, true for `||`.
    Both {
        decisive: bool,
        sides: Box<[Self; 2]>,
    },
    /// The same for all items of a list: `all` and `exists`. `each` knows nothing but the item, so that a loop within it goes over
    /// parts of that.
    Each {
        decisive: bool,
        list: Term,
        each: Box<Self>,
    },
}

impl Plain {
    /// `expression` as a plain condition, if it is one.
    pub(super) fn new(expression: &IdedExpr, variable: &str) -> Option<Self> {
        let truth = || Some(Self::True(Term::new(expression, variable)?));
        match &expression.expr {
            Expr::Call(call) => Self::call(call, variable).or_else(truth),
            Expr::Comprehension(over) => Self::each(over, variable),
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
            Some(Self::Both { decisive, sides: Box::new([plain(left)?, plain(right)?]) })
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
            (operators::IN, None, [sought, place]) => {
                let place = Term::list(place).or_else(|| term(place))?;
                Some(Self::Within(Box::new([term(sought)?, place])))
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
                Some(Self::Matches(term(field)?, meter::compile(pattern.inner()).ok()?))
            }
            _ => None,
        }
    }

    /// What the macros `exists` and `all` become: a loop that joins what it found so far and what the item says.
    fn each(over: &ComprehensionExpr, variable: &str) -> Option<Self> {
        let (Expr::Literal(LiteralValue::Boolean(begun)), Expr::Call(step), None) =
            (&over.accu_init.expr, &over.loop_step.expr, &over.iter_var2)
        else {
            return None;
        };
        let decisive = !begun.inner();
        let joins = if decisive { operators::LOGICAL_OR } else { operators::LOGICAL_AND };
        let [_, each] = step.args.as_slice() else { return None };
        let each = Box::new(Self::new(each, &over.iter_var)?);
        let list = Term::new(&over.iter_range, variable)?;
        (step.func_name == joins).then_some(Self::Each { decisive, list, each })
    }

    /// Whether it holds for `document`.
    pub(super) fn holds(&self, document: &Value) -> Resolved<bool> {
        self.look(document, &Allowance(Cell::new(Allowance::UNITS)))
    }

    fn look(&self, document: &Value, allowance: &Allowance) -> Resolved<bool> {
        allowance.take(1)?;
        match self {
            Self::True(term) => term.value(document, allowance)?.as_bool().ok_or(Unresolved::Error),
            Self::Has(term, name) => {
                let value = term.value(document, allowance)?;
                Ok(value.as_object().ok_or(Unresolved::Error)?.contains_key(name))
            }
            Self::Equal(terms) => seen(terms, document, allowance, equal),
            Self::Ordered(is, terms) => seen(terms, document, allowance, |left, right| {
                order(left, right).map(is).ok_or(Unresolved::Error)
            }),
            Self::Within(terms) => {
                seen(terms, document, allowance, |sought, place| within(sought, place, allowance))
            }
            Self::Text(is, terms) => seen(terms, document, allowance, |text, other| {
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
            Self::Not(inner) => inner.look(document, allowance).map(|holds| !holds),
            Self::Both { decisive, sides } => {
                let left = sides[0].look(document, allowance);
                if left == Ok(*decisive) {
                    return left;
                }
                match (left, sides[1].look(document, allowance)) {
                    (_, right) if right == Ok(*decisive) => right,
                    (_, Err(Unresolved::NeedsCel)) => Err(Unresolved::NeedsCel),
                    (left, right) => left.and(right),
                }
            }
            Self::Each { decisive, list, each } => {
                let list = list.value(document, allowance)?;
                for item in list.as_array().ok_or(Unresolved::NeedsCel)? {
                    // What an error comes to depends on the other items.
                    if each.look(item, allowance).map_err(|_| Unresolved::NeedsCel)? == *decisive {
                        return Ok(*decisive);
                    }
                }
                Ok(!decisive)
            }
        }
    }
}

/// What `look` sees in both terms.
#[inline]
fn seen(
    terms: &[Term; 2],
    document: &Value,
    allowance: &Allowance,
    look: impl FnOnce(&Value, &Value) -> Resolved<bool>,
) -> Resolved<bool> {
    // Mostly both are there, and nothing has to be made.
    if let (Some(left), Some(right)) = (terms[0].found(document)?, terms[1].found(document)?) {
        return look(left, right);
    }
    look(&*terms[0].value(document, allowance)?, &*terms[1].value(document, allowance)?)
}

fn within(sought: &Value, place: &Value, allowance: &Allowance) -> Resolved<bool> {
    match (place, sought) {
        (Value::Array(items), _) => {
            allowance.take(items.len())?;
            for item in items {
                if equal(item, sought)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        (Value::Object(fields), Value::String(name)) => Ok(fields.contains_key(name)),
        _ => Err(Unresolved::NeedsCel),
    }
}

/// Things of different types are different, and no error.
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
