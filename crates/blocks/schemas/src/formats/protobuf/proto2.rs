//! The rules that only proto2 has: required fields, closed enums and extensions.

use super::{kind, within_file};
use crate::formats::{Incompatibility, InvalidValue};
use prost_reflect::{
    Cardinality, DynamicMessage, Kind, MessageDescriptor, ReflectMessage, Syntax, Value,
};

/// Checks that `message` has its required fields, and only known values of closed enums. The library checks neither.
pub(super) fn check(message: &DynamicMessage) -> Result<(), InvalidValue> {
    for field in message.descriptor().fields() {
        if message.has_field(&field) {
            let checked = check_value(&field.kind(), &message.get_field(&field));
            checked.map_err(|cause| InvalidValue::InField {
                field: field.name().to_owned(),
                cause: Box::new(cause),
            })?;
        } else if field.cardinality() == Cardinality::Required {
            return Err(InvalidValue::MissingRequiredField(field.name().to_owned()));
        }
    }
    Ok(())
}

fn check_value(kind: &Kind, value: &Value) -> Result<(), InvalidValue> {
    match (kind, value) {
        (_, Value::Message(message)) => check(message),
        (_, Value::List(items)) => items.iter().try_for_each(|item| check_value(kind, item)),
        (Kind::Message(entry), Value::Map(entries)) => {
            let kind = entry.map_entry_value_field().kind();
            entries.values().try_for_each(|value| check_value(&kind, value))
        }
        (Kind::Enum(known), Value::EnumNumber(number))
            if known.parent_file().syntax() == Syntax::Proto2
                && known.get_value(*number).is_none() =>
        {
            Err(InvalidValue::UnknownNumber {
                enumeration: known.name().to_owned(),
                number: *number,
            })
        }
        _ => Ok(()),
    }
}

/// Checks that a number keeps its type where it is an extension in one of the two messages.
pub(super) fn compare_extensions(
    new: &MessageDescriptor,
    old: &MessageDescriptor,
) -> Result<(), Incompatibility> {
    let kind_in = |message: &MessageDescriptor, number| {
        let field = message.get_field(number).map(|field| field.kind());
        field.or_else(|| Some(message.get_extension(number)?.kind())).map(kind)
    };
    for extension in old.extensions().chain(new.extensions()) {
        let number = extension.number();
        if kind_in(new, number).zip(kind_in(old, number)).is_some_and(|(is, was)| is != was) {
            return Err(Incompatibility::Extension {
                message: within_file(old),
                extension: extension.name().to_owned(),
            });
        }
    }
    Ok(())
}
