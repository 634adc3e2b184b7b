//! Reads the body of the usual save, in half the instructions that a list of [`StateItem`](super::messages::StateItem) takes.

use outrigger_resources::json::scan::Scanner;

/// An item with a key and a value, and without metadata and options. Its key and etag have no escapes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlainItem<'a> {
    pub(super) key: &'a str,
    /// Its JSON.
    pub(super) value: &'a str,
    pub(super) etag: Option<&'a str>,
}

impl<'a> PlainItem<'a> {
    /// `None` unless `body` is a valid list of exactly one such item.
    pub(super) fn only_in(body: &'a [u8]) -> Option<Self> {
        let mut json = Scanner::new(body)?;
        json.expect(b'[')?;
        json.expect(b'{')?;

        let mut item = Self { key: "", value: "", etag: None };
        loop {
            let name = json.plain_string()?;
            json.expect(b':')?;
            match name {
                "key" => item.key = json.plain_string()?,
                "value" => item.value = json.value()?,
                "etag" => item.etag = Some(json.plain_string()?),
                _ => return None,
            }
            if json.expect(b',').is_none() {
                break;
            }
        }

        json.expect(b'}')?;
        json.expect(b']')?;
        (json.is_at_end() && !item.key.is_empty() && !item.value.is_empty()).then_some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::PlainItem;
    use crate::api::messages::StateItem;
    use proptest::{collection::vec, prelude::*, sample::select};

    const MEMBERS: &[&str] = &[
        r#""key":"a""#,
        r#" "key" : "b c" "#,
        r#""key":"""#,
        r#""key":"\u0061""#,
        r#""key":null"#,
        r#""Key":"d""#,
        r#""value":"text""#,
        r#""value": {"a": [1.0, "\n"]} "#,
        r#""value":null"#,
        r#""value":12"#,
        r#""value":{"#,
        r#""etag":"7""#,
        r#""etag":7"#,
        r#""metadata":{"ttlInSeconds":"1"}"#,
        "",
    ];

    /// Without these two, hardly any item would be plain.
    fn with_key_and_value(others: Vec<&'static str>) -> impl Strategy<Value = Vec<&'static str>> {
        Just([&[r#""key":"k""#, r#""value":[]"#], &others[..]].concat()).prop_shuffle()
    }

    #[test]
    fn the_usual_forms_are_read() {
        let expected = PlainItem { key: "a", value: r#"{"n": 1}"#, etag: Some("7") };
        for body in [
            r#"[{"key":"a","value":{"n": 1},"etag":"7"}]"#,
            "[{\"etag\": \"7\", \"key\": \"a\", \"value\": {\"n\": 1}}]\n",
        ] {
            assert_eq!(PlainItem::only_in(body.as_bytes()).as_ref(), Some(&expected), "{body}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]

        #[test]
        fn what_is_read_is_what_serde_reads(
            members in vec(select(MEMBERS), 0..3).prop_flat_map(with_key_and_value),
            end in select(&["}]", "}]", " } ] ", "}", "},{}]", "}]]"][..]),
        ) {
            let body = format!("[{{{}{end}", members.join(","));
            let Some(plain) = PlainItem::only_in(body.as_bytes()) else { return Ok(()) };
            let [item]: [StateItem<'_>; 1] = serde_json::from_str(&body).unwrap();
            prop_assert_eq!(item.key.as_deref(), Some(plain.key));
            prop_assert_eq!(item.value.map_or("null", |value| value.get()), plain.value);
            prop_assert_eq!(item.etag.as_deref(), plain.etag);
            prop_assert!(item.metadata.is_none() && item.options.is_none());
        }
    }
}
