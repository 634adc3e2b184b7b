//! [`header_value`]: text as the value of an HTTP header.

use bytes::Bytes;
use http::{HeaderValue, header::InvalidHeaderValue};
use std::borrow::Cow;

/// `text` as the value of a header, in UTF-8. Apps have names with any letters in their metadata, and expect to get them back.
/// The conversions of the crate `http` take only ASCII.
///
/// # Errors
/// If it has a control character other than a tab.
#[inline]
pub fn header_value<'a>(text: impl Into<Cow<'a, str>>) -> Result<HeaderValue, InvalidHeaderValue> {
    match text.into() {
        Cow::Borrowed(text) => HeaderValue::from_bytes(text.as_bytes()),
        Cow::Owned(text) => HeaderValue::from_maybe_shared(Bytes::from(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::header_value;

    #[test]
    fn letters_of_all_scripts_pass_and_line_breaks_do_not() {
        assert_eq!(
            header_value("M\u{fc}ller \u{6771}\u{4eac}").unwrap().as_bytes(),
            "M\u{fc}ller \u{6771}\u{4eac}".as_bytes()
        );
        assert_eq!(
            header_value("M\u{fc}ller".to_owned()).unwrap().as_bytes(),
            "M\u{fc}ller".as_bytes()
        );
        assert!(header_value("a\r\nx-admin: 1").is_err());
        assert!(header_value("a\n".to_owned()).is_err());
    }
}
