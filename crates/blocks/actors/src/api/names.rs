//! The names of actors and their types, and which of them are valid.

use super::codes;
use crate::TypeSettings;
use outrigger_server::errors::{Fault, catalogue};
use std::collections::BTreeMap;

/// The longest type, id, name or method, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 512;

pub(super) type Actor<'a> = (&'a str, &'a str);

/// Whether `name` is valid and the same in a URL. Most names are, and one pass over their bytes shows it.
pub(super) fn is_plain(name: &str) -> bool {
    let is_plain_byte =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    !matches!(name, "" | "." | "..")
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(is_plain_byte)
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), Fault> {
    if is_plain(name) { Ok(()) } else { check_any_name(what, name) }
}

fn check_any_name(what: &str, name: &str) -> Result<(), Fault> {
    let why = match name {
        "" => "it is empty".to_owned(),
        "." | ".." => format!("{name:?} is a path traversal sequence"),
        _ if name.len() > NAME_BYTES_MAX => format!("it has more than {NAME_BYTES_MAX} bytes"),
        _ => match name
            .chars()
            .find(|character| character.is_control() || "/\\#?".contains(*character))
        {
            Some(found) => format!("{name:?} contains the forbidden character {found:?}"),
            None => return Ok(()),
        },
    };
    Err(Fault::new(&catalogue::BAD_REQUEST, format!("invalid {what}: {why}")))
}

pub(super) fn check_type(name: &str) -> Result<(), Fault> {
    if name.starts_with("dapr.internal.") {
        let message = format!(
            "actor type {name:?} is reserved for the Dapr workflow runtime; direct actor API access is not permitted"
        );
        return Err(Fault::new(&codes::TYPE_RESERVED, message));
    }
    check_name("actorType", name)
}

pub(super) fn check((actor_type, id): Actor<'_>) -> Result<(), Fault> {
    check_type(actor_type).and_then(|()| check_name("actorId", id))
}

pub(super) type Types = BTreeMap<String, TypeSettings>;

#[cfg(test)]
#[test]
fn plain_names_are_valid_and_need_no_escape() {
    let single = ('\0'..='\u{ff}').map(String::from);
    let long = [NAME_BYTES_MAX, NAME_BYTES_MAX + 1].map(|length| "a".repeat(length));
    let others = ["", "..", "...", "a.b", "a/b", "cart-7_b"].map(str::to_owned);
    for name in single.chain(long).chain(others).filter(|name| is_plain(name)) {
        assert!(check_any_name("name", &name).is_ok(), "{name:?}");
        assert_eq!(outrigger_resources::spellings::url::segment(&name), name);
    }
    assert!(is_plain("cart-7_b"));
}
