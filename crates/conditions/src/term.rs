//! The operands of fast-path CEL conditions: fields, literals, and values computed from them.

use crate::allowance::{Allowance, Resolved, Unresolved};
use cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue, operators};
use serde_json::{Number, Value};
use std::borrow::Cow;

pub(super) enum Term {
    /// The path of a field in the document; empty for the document itself.
    Field(Vec<String>),
    Literal(Value),
    Computed(Box<Computed>),
}

/// A term that is computed from other terms.
pub(super) enum Computed {
    Size(Term),
    Arithmetic(Operator, Term, Term),
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Term {
    /// Converts `expression`; `None` if it is outside the subset.
    pub(super) fn new(expression: &IdedExpr, variable: &str) -> Option<Self> {
        match &expression.expr {
            Expr::Literal(value) => literal(value).map(Self::Literal),
            Expr::Call(call) if call.func_name != operators::INDEX => Self::call(call, variable),
            _ => path(expression, variable).map(Self::Field),
        }
    }

    /// A list of literals.
    pub(super) fn list(expression: &IdedExpr) -> Option<Self> {
        let Expr::List(list) = &expression.expr else { return None };
        let literals = list.elements.iter().map(|element| match &element.expr {
            Expr::Literal(value) => literal(value),
            _ => None,
        });
        let literals = literals.collect::<Option<_>>()?;
        list.optional_indices.is_empty().then_some(Self::Literal(Value::Array(literals)))
    }

    fn call(call: &CallExpr, variable: &str) -> Option<Self> {
        let (left, right) = match (call.func_name.as_str(), call.target.as_deref(), &call.args[..])
        {
            ("size", Some(of), []) | ("size", None, [of]) => {
                return Some(Self::Computed(Box::new(Computed::Size(Self::new(of, variable)?))));
            }
            (_, None, [left, right]) => (left, right),
            _ => return None,
        };

        // JSON has no separate type for unsigned numbers, whose arithmetic has another range.
        let unsigned = |side: &IdedExpr| matches!(side.expr, Expr::Literal(LiteralValue::UInt(_)));
        if unsigned(left) || unsigned(right) {
            return None;
        }
        let operator = Operator::of(&call.func_name)?;
        let left = Self::new(left, variable)?;
        let right = Self::new(right, variable)?;
        Some(Self::Computed(Box::new(Computed::Arithmetic(operator, left, right))))
    }

    /// The value, if it can be borrowed from `document` or from the rule.
    #[inline]
    pub(super) fn borrowed<'a>(&'a self, document: &'a Value) -> Resolved<Option<&'a Value>> {
        match self {
            Self::Field(path) => lookup(path, document).map(Some),
            Self::Literal(value) => Ok(Some(value)),
            Self::Computed(_) => Ok(None),
        }
    }

    /// Evaluates the term on `document`.
    pub(super) fn value<'a>(
        &'a self,
        document: &'a Value,
        allowance: &Allowance,
    ) -> Resolved<Cow<'a, Value>> {
        match self {
            Self::Field(path) => lookup(path, document).map(Cow::Borrowed),
            Self::Literal(value) => Ok(Cow::Borrowed(value)),
            Self::Computed(computed) => computed.value(document, allowance).map(Cow::Owned),
        }
    }
}

#[inline]
fn lookup<'a>(path: &[String], document: &'a Value) -> Resolved<&'a Value> {
    let mut value = document;
    for name in path {
        let field = value.as_object().and_then(|fields| fields.get(name));
        value = field.ok_or(Unresolved::Error)?;
    }
    Ok(value)
}

impl Computed {
    fn value(&self, document: &Value, allowance: &Allowance) -> Resolved<Value> {
        allowance.take(1)?;
        match self {
            Self::Size(of) => match &*of.value(document, allowance)? {
                Value::String(text) => {
                    allowance.read(text)?;
                    Ok(text.chars().count().into())
                }
                Value::Array(items) => Ok(items.len().into()),
                Value::Object(fields) => Ok(fields.len().into()),
                _ => Err(Unresolved::Error),
            },
            Self::Arithmetic(operator, left, right) => {
                let left = left.value(document, allowance)?;
                let right = right.value(document, allowance)?;
                let value = match (&*left, &*right) {
                    (Value::String(left), Value::String(right)) => {
                        // A concatenation takes memory, and may be concatenated again.
                        allowance.take(left.len() + right.len())?;
                        operator.strings(left, right).map(Value::String)
                    }
                    (Value::Number(left), Value::Number(right)) => {
                        operator.numbers(left, right).map(Value::Number)
                    }
                    _ => None,
                };
                value.ok_or(Unresolved::NeedsCel)
            }
        }
    }
}

impl Operator {
    pub(super) fn sign(self) -> &'static str {
        match self {
            Self::Add => "+",
            Self::Subtract => "-",
            Self::Multiply => "*",
            Self::Divide => "/",
            Self::Remainder => "%",
        }
    }

    pub(super) fn of(name: &str) -> Option<Self> {
        match name {
            operators::ADD => Some(Self::Add),
            operators::SUBSTRACT => Some(Self::Subtract),
            operators::MULTIPLY => Some(Self::Multiply),
            operators::DIVIDE => Some(Self::Divide),
            operators::MODULO => Some(Self::Remainder),
            _ => None,
        }
    }

    fn strings(self, left: &str, right: &str) -> Option<String> {
        matches!(self, Self::Add).then(|| [left, right].concat())
    }

    /// `None` also on overflow, and for numbers of different types.
    fn numbers(self, left: &Number, right: &Number) -> Option<Number> {
        if let (Some(left), Some(right)) = (left.as_i64(), right.as_i64()) {
            let number = match self {
                Self::Add => left.checked_add(right),
                Self::Subtract => left.checked_sub(right),
                Self::Multiply => left.checked_mul(right),
                Self::Divide => left.checked_div(right),
                Self::Remainder => left.checked_rem(right),
            };
            return number.map(Number::from);
        }

        let float = |number: &Number| if number.is_f64() { number.as_f64() } else { None };
        let left = float(left)?;
        let right = float(right)?;
        match self {
            Self::Add => Number::from_f64(left + right),
            Self::Subtract => Number::from_f64(left - right),
            Self::Multiply => Number::from_f64(left * right),
            Self::Divide => Number::from_f64(left / right),
            Self::Remainder => None,
        }
    }
}

fn path(expression: &IdedExpr, variable: &str) -> Option<Vec<String>> {
    let (outer, name) = match &expression.expr {
        Expr::Ident(name) => return (name == variable).then(Vec::new),
        Expr::Select(select) if !select.test => (&*select.operand, select.field.clone()),
        Expr::Call(call) if call.func_name == operators::INDEX => match call.args.as_slice() {
            [outer, IdedExpr { expr: Expr::Literal(LiteralValue::String(name)), .. }] => {
                (outer, name.inner().to_owned())
            }
            _ => return None,
        },
        _ => return None,
    };

    let mut path = path(outer, variable)?;
    path.push(name);
    Some(path)
}

fn literal(literal: &LiteralValue) -> Option<Value> {
    match literal {
        LiteralValue::Boolean(bool) => Some(Value::Bool(*bool.inner())),
        LiteralValue::Double(double) => Number::from_f64(*double.inner()).map(Value::Number),
        LiteralValue::Int(integer) => Some((*integer.inner()).into()),
        LiteralValue::Null => Some(Value::Null),
        LiteralValue::String(text) => Some(text.inner().into()),
        LiteralValue::UInt(integer) => Some((*integer.inner()).into()),
        LiteralValue::Bytes(_) => None,
    }
}
