//! Checks JSON against an Avro type: payloads, and the defaults of fields. The value of a union is bare, or on
//! request wrapped in an object that names its branch.

use super::{Avro, Decimal, Named, Shape, Type};
use crate::formats::{InvalidSchema, InvalidValue};
use serde_json::Value;
use std::{collections::BTreeMap, ptr};

/// How JSON spells the floating-point values that it has no number for.
const NOT_FINITE: [&str; 5] = ["NaN", "Infinity", "-Infinity", "INF", "-INF"];

/// How the value of a union is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unions {
    Bare,
    /// In an object that names its branch.
    Wrapped,
}

pub(super) fn payload(schema: &Avro, value: &Value, unions: Unions) -> Result<(), InvalidValue> {
    let mut validation = Validation { unions, ..Validation::new(schema) };
    validation.kind(&schema.root, value).map_err(|Refusal { why, place }| why.at(place))
}

pub(super) fn defaults(schema: &Avro) -> Result<(), InvalidSchema> {
    let mut validation = Validation { is_default: true, ..Validation::new(schema) };
    for Named { name, shape, .. } in &schema.named {
        let Shape::Record(fields) = shape else { continue };
        for field in fields {
            if let Some(default) = &field.default
                && let Err(Refusal { why, .. }) = validation.kind(&field.kind, default)
            {
                return Err(InvalidSchema::Default {
                    record: name.clone(),
                    field: field.name.clone(),
                    cause: why,
                });
            }
        }
    }
    Ok(())
}

/// Quotes no value, since payloads may be confidential.
#[derive(Clone)]
struct Refusal {
    why: InvalidValue,
    /// A JSON pointer.
    place: String,
}

impl Refusal {
    fn new(why: InvalidValue) -> Self {
        Self { why, place: String::new() }
    }

    fn within(self, member: &dyn std::fmt::Display) -> Self {
        Self { place: format!("/{member}{}", self.place), ..self }
    }
}

struct Validation<'a> {
    named: &'a [Named],
    /// Defaults are placeholders such as `""`: as in Apache's parser, any string will do for a UUID or a `fixed`.
    is_default: bool,
    unions: Unions,
    /// The verdicts of unions that had to try several branches. Nested ones would take exponential time otherwise.
    tried: BTreeMap<(*const Type, *const Value), Result<(), Refusal>>,
}

impl<'a> Validation<'a> {
    fn new(schema: &'a Avro) -> Self {
        Self {
            named: &schema.named,
            is_default: false,
            unions: Unions::Bare,
            tried: BTreeMap::new(),
        }
    }

    fn kind(&mut self, kind: &Type, value: &Value) -> Result<(), Refusal> {
        let named = self.named;
        match (kind, value) {
            (Type::Union(branches), _) if self.unions == Unions::Wrapped && !value.is_null() => {
                let only = value.as_object().filter(|members| members.len() == 1);
                let inner = |branch| {
                    let name = Type::name(branch, named);
                    let (key, inner) = only?.iter().next()?;
                    // Some encoders add the logical type, as in `long.timestamp-millis`.
                    let is_logical = matches!(name, "int" | "long" | "bytes")
                        && key.split('.').next() == Some(name);
                    (key == name || is_logical).then_some((branch, inner))
                };
                if let Some((branch, inner)) = branches.iter().find_map(inner) {
                    return self.kind(branch, inner);
                }
            }
            (Type::Union(branches), Value::Array(_) | Value::Object(_)) => {
                let mut fitting = branches.iter().filter(|branch| fits(branch, value, named));
                match (fitting.next(), fitting.next()) {
                    (Some(only), None) => return self.kind(only, value),
                    (Some(_), Some(_)) => return self.any(kind, branches, value),
                    (None, _) => {}
                }
            }
            (Type::Array(item), Value::Array(items)) => {
                return items.iter().enumerate().try_for_each(|(index, one)| {
                    self.kind(item, one).map_err(|refusal| refusal.within(&index))
                });
            }
            (Type::Map(item), Value::Object(members)) => {
                return members.iter().try_for_each(|(name, one)| {
                    self.kind(item, one).map_err(|refusal| refusal.within(name))
                });
            }
            (Type::Named(index), Value::Object(members)) => {
                if let Shape::Record(fields) = &named[*index].shape {
                    return fields.iter().try_for_each(|field| match members.get(&field.name) {
                        Some(one) => self
                            .kind(&field.kind, one)
                            .map_err(|refusal| refusal.within(&field.name)),
                        None if field.default.is_some() => Ok(()),
                        None => Err(Refusal::new(InvalidValue::MissingField(field.name.clone()))),
                    });
                }
            }
            _ if self.is_simple(kind, value) => return Ok(()),
            _ => {}
        }

        let wanted = match kind {
            Type::String { is_uuid: true } => "uuid".to_owned(),
            _ => kind.describe(named),
        };
        Err(Refusal::new(InvalidValue::Type(wanted)))
    }

    /// Whether one of the `branches` of `union` allows `value`; else the refusal that got furthest.
    fn any(&mut self, union: &Type, branches: &[Type], value: &Value) -> Result<(), Refusal> {
        let key = (ptr::from_ref(union), ptr::from_ref(value));
        let named = self.named;
        if let Some(known) = self.tried.get(&key) {
            return known.clone();
        }

        let mut verdict: Option<Result<(), Refusal>> = None;
        for branch in branches.iter().filter(|branch| fits(branch, value, named)) {
            match (self.kind(branch, value), &verdict) {
                (Ok(()), _) => {
                    verdict = Some(Ok(()));
                    break;
                }
                (Err(new), Some(Err(old))) if new.place.len() <= old.place.len() => {}
                (refused, _) => verdict = Some(refused),
            }
        }

        let verdict = verdict.unwrap_or_else(|| Err(Refusal::new(InvalidValue::NoBranch)));
        self.tried.insert(key, verdict.clone());
        verdict
    }

    /// Whether `value` is a decimal that is written as its amount instead of its bytes.
    fn is_amount(&self, kind: &Type, value: &Value) -> bool {
        let decimal = match kind {
            Type::Bytes(decimal) => *decimal,
            Type::Named(index) => match self.named[*index].shape {
                Shape::Fixed { decimal, .. } => decimal,
                _ => None,
            },
            _ => None,
        };
        !self.is_default && decimal.is_some_and(|decimal| fits_decimal(decimal, value))
    }

    /// Whether `kind` allows `value`, for the types that contain no other values.
    fn is_simple(&self, kind: &Type, value: &Value) -> bool {
        let at_most = |max: u64, item: &Value| item.as_u64().is_some_and(|number| number <= max);
        match (kind, value) {
            (Type::Union(branches), _) => branches.iter().any(|one| self.is_simple(one, value)),
            _ if self.is_amount(kind, value) => true,
            (Type::Int(_), _) => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
            (Type::Long(_), _) => value.is_i64(),
            (Type::Float | Type::Double, Value::String(text)) => NOT_FINITE.contains(&&**text),
            (Type::Bytes(_), Value::Array(items)) => items.iter().all(|item| at_most(255, item)),
            (Type::String { is_uuid }, Value::String(text)) => {
                !is_uuid || self.is_default || uuid::Uuid::try_parse(text).is_ok()
            }
            (Type::Named(index), Value::String(text)) => match &self.named[*index].shape {
                Shape::Enum { symbols, has_default } => *has_default || symbols.contains(text),
                Shape::Fixed { size, .. } => {
                    let are_bytes = text.chars().all(|one| u8::try_from(one).is_ok());
                    self.is_default || are_bytes && text.chars().count() as u64 == *size
                }
                Shape::Record(_) => false,
            },
            (Type::Null, Value::Null)
            | (Type::Boolean, Value::Bool(_))
            | (Type::Float | Type::Double, Value::Number(_))
            | (Type::Bytes(_), Value::String(_)) => true,
            _ => false,
        }
    }
}

/// Whether `kind` allows any arrays, or any objects, whichever `value` is.
fn fits(kind: &Type, value: &Value, named: &[Named]) -> bool {
    match kind {
        Type::Array(_) | Type::Bytes(_) => value.is_array(),
        Type::Map(_) => value.is_object(),
        Type::Named(index) => value.is_object() && matches!(named[*index].shape, Shape::Record(_)),
        _ => false,
    }
}

/// Whether `amount` is within the scale and the precision of a decimal.
fn fits_decimal(Decimal { precision, scale }: Decimal, amount: &Value) -> bool {
    let text = match amount {
        Value::String(text) => text.clone(),
        // Unlike JSON, Rust writes a double without an exponent.
        _ if amount.is_f64() => amount.as_f64().unwrap_or_default().to_string(),
        Value::Number(number) => number.to_string(),
        _ => return false,
    };

    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let are_digits =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    are_digits(whole)
        && are_digits(fraction)
        && whole.trim_start_matches('0').len() as u64 <= precision - scale
        && fraction.trim_end_matches('0').len() as u64 <= scale
}

#[cfg(test)]
#[test]
fn an_amount_must_fit_its_decimal() {
    let fits =
        |json: &str| fits_decimal(Decimal { precision: 4, scale: 2 }, &json.parse().unwrap());
    assert_eq!(["12", "-12.340", "1e-2", r#""012.30""#].map(fits), [true; 4]);
    assert_eq!(["123", "12.345", "1e-9", r#""1,5""#].map(fits), [false; 4]);
}
