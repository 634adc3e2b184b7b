//! How a payload is encoded in its CloudEvents envelope, as its content type decides.

/// How a payload stands in its envelope. Its content type decides, never its bytes, so that a consumer finds all payloads of a
/// type in the same place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `data`, as the JSON it is: `application/json` and types that end in `+json`.
    Json,
    /// `data`, a string: `text/*`, XML, forms and other types that are text, whatever names a `charset`, and payloads without a
    /// type. What is no UTF-8 nevertheless is kept like [`Form::Base64`].
    Text,
    /// `data_base64`: everything else.
    Base64,
}

impl Form {
    /// The form of payloads of this type.
    #[must_use]
    pub fn of(content_type: &str) -> Self {
        const TEXT: [&str; 10] = [
            "",
            "application/xml",
            "application/x-www-form-urlencoded",
            "application/javascript",
            "application/yaml",
            "application/x-yaml",
            "application/toml",
            "application/graphql",
            "application/sql",
            "application/x-ndjson",
        ];
        let lower = content_type.to_ascii_lowercase();
        let (media_type, parameters) = lower.split_once(';').unwrap_or((&lower, ""));
        let media_type = media_type.trim();
        if media_type == "application/json" || media_type.ends_with("+json") {
            Self::Json
        } else if media_type.starts_with("text/")
            || media_type.ends_with("+xml")
            || TEXT.contains(&media_type)
            || parameters.contains("charset=")
        {
            Self::Text
        } else {
            Self::Base64
        }
    }
}

/// `json` without the byte order mark that some editors and shells put before it.
#[must_use]
pub fn without_mark(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

#[cfg(test)]
mod tests {
    use super::Form;

    #[test]
    fn the_content_type_alone_decides() {
        for (content_type, form) in [
            ("application/json", Form::Json),
            ("Application/JSON; charset=utf-8", Form::Json),
            ("application/vnd.api+json", Form::Json),
            ("application/cloudevents+json", Form::Json),
            ("", Form::Text),
            ("text/plain", Form::Text),
            ("TEXT/CSV", Form::Text),
            ("image/svg+xml", Form::Text),
            ("application/x-www-form-urlencoded", Form::Text),
            ("application/vnd.mine; charset=utf-8", Form::Text),
            ("application/octet-stream", Form::Base64),
            ("application/cloudevents+protobuf", Form::Base64),
            ("application/x-protobuf", Form::Base64),
            ("image/png", Form::Base64),
            ("json", Form::Base64),
        ] {
            assert_eq!(Form::of(content_type), form, "{content_type}");
        }
    }
}
