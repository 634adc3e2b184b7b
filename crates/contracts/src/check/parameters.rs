//! Reads parameters in their styles, and gives their texts the types that their schemas ask for.

use super::{
    Violation,
    routes::{Pairs, decoded},
    values::Values,
};
use crate::{
    document::Parameter,
    media,
    schemas::{Id, Schemas, list},
};
use http::HeaderMap;
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The parameters of a request.
pub(super) struct Sent<'a> {
    path: Pairs<'a>,
    query: &'a str,
    headers: &'a HeaderMap,
}

/// All schemas that can apply to a value.
struct Shape<'a> {
    schemas: &'a Schemas,
    parts: Vec<&'a Value>,
}

impl<'a> Sent<'a> {
    pub(super) fn new(path: Pairs<'a>, query: &'a str, headers: &'a HeaderMap) -> Self {
        Self { path, query, headers }
    }

    /// What was sent where `parameter` is, and has a name that `is_wanted`. Values are not decoded yet.
    fn pairs(
        &self,
        parameter: &Parameter,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(String, String)> {
        let lines = |name: &str| -> Vec<_> {
            self.headers
                .get_all(name)
                .iter()
                .map(|line| String::from_utf8_lossy(line.as_bytes()))
                .collect()
        };

        let pair = |text: &str| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            let name = decoded(name);
            is_wanted(&name).then(|| (name.into_owned(), value.to_owned()))
        };
        match parameter.location.as_str() {
            "query" | "querystring" => {
                self.query.replace('+', " ").split('&').filter_map(pair).collect()
            }
            "cookie" => lines("cookie")
                .join(";")
                .replace('"', "")
                .split(';')
                .map(str::trim)
                .filter_map(pair)
                .collect(),
            "header" => lines(&parameter.name)
                .into_iter()
                .map(|line| (parameter.name.clone(), line.into()))
                .collect(),
            _ => self
                .path
                .iter()
                .filter(|(name, _)| is_wanted(name))
                .map(|(name, value)| ((*name).to_owned(), value.clone()))
                .collect(),
        }
    }

    pub(super) fn check(&self, parameter: &Parameter, values: &Values) -> Result<(), Violation> {
        let Parameter { location, name, style, .. } = parameter;
        // OpenAPI describes these headers elsewhere, and says to ignore them here.
        if location == "header"
            && ["accept", "content-type", "authorization"].contains(&name.as_str())
        {
            return Ok(());
        }

        let schemas = &values.schemas;
        let parts = parameter.schema.map(|id| schemas.parts(&schemas.all[id])).unwrap_or_default();
        let shape = Shape { schemas, parts };
        if location == "querystring" {
            return self.check_whole_query(parameter, &shape, values);
        }

        let is_spread = matches!(style.as_str(), "form" | "cookie")
            && parameter.explodes
            && shape.allows("object");
        let bracketed = |key: &str| {
            let inner = key.strip_prefix(name)?.strip_prefix('[')?.strip_suffix(']')?;
            (style == "deepObject" || is_spread).then(|| inner.to_owned())
        };
        let is_member = |key: &str| bracketed(key).is_some() || (is_spread && shape.names(key));
        let pairs = self.pairs(parameter, |key| key == name || is_member(key));
        if pairs.is_empty() {
            // The members of a free-form object can have any name, so it is never known to be missing.
            let is_free =
                is_spread && shape.parts.iter().all(|schema| schema["properties"].is_null());
            let is_missing = parameter.is_required && location != "path" && !is_free;
            return if is_missing {
                Err(Violation::bad(&parameter.place(), "it is required"))
            } else {
                Ok(())
            };
        }

        let (Some(id), place) = (parameter.schema, parameter.place()) else { return Ok(()) };
        let (own, members): (Vec<_>, Vec<_>) =
            pairs.iter().partition(|(key, _)| key == name && !is_member(name));
        let mut texts = own
            .iter()
            .map(|(_, text)| text.as_str())
            .filter(|text| !(text.is_empty() && parameter.may_be_empty));
        if style.contains('/') {
            let check = |text| check_content(parameter, id, &plain(parameter, text), values);
            return texts.try_for_each(check);
        }

        let members: Vec<_> = members
            .iter()
            .map(|(key, text)| {
                (bracketed(key).unwrap_or_else(|| key.clone()), plain(parameter, text))
            })
            .collect();

        // No standard says how deeper levels are written.
        if !members.is_empty() && !members.iter().any(|(key, _)| key.contains('[')) {
            let is_list = shape.allows("array") && !shape.allows("object");
            let items: Vec<_> = members.iter().map(|(_, text)| text.clone()).collect();
            any_fits(values, id, &place, |typed| {
                vec![if is_list {
                    shape.array(&items, typed)
                } else {
                    shape.object(&members, typed)
                }]
            })?;
        }

        let texts: Vec<_> = texts.collect();
        // Apps differ in which of several values they take, so each has to fit.
        let together = if shape.allows("array") { texts.len().max(1) } else { 1 };
        texts.chunks(together).try_for_each(|texts| {
            any_fits(values, id, &place, |typed| {
                shape.readings(parameter, texts, typed).unwrap_or_default()
            })
        })
    }

    /// Checks a parameter that stands for the whole query, which is a form or JSON.
    fn check_whole_query(
        &self,
        parameter: &Parameter,
        shape: &Shape<'_>,
        values: &Values,
    ) -> Result<(), Violation> {
        const PLACE: &str = "query";
        match parameter.schema {
            _ if self.query.is_empty() && parameter.is_required => {
                Err(Violation::bad(PLACE, "it is required"))
            }
            _ if self.query.is_empty() => Ok(()),
            Some(id) if media::is_json(&parameter.style) => {
                values.check(id, super::body::parse(decoded(self.query).as_bytes(), PLACE)?, PLACE)
            }
            Some(id) if parameter.style.starts_with(media::FORM) => {
                let pairs = self.pairs(parameter, |name| !name.is_empty());
                let members: Vec<_> =
                    pairs.iter().map(|(name, text)| (name.clone(), decoded(text))).collect();
                any_fits(values, id, PLACE, |typed| vec![shape.object(&members, typed)])
            }
            _ => Ok(()),
        }
    }
}

/// Checks the value of a parameter that has a media type in place of a style. Only JSON can be checked.
fn check_content(
    parameter: &Parameter,
    id: Id,
    text: &str,
    values: &Values,
) -> Result<(), Violation> {
    if !media::is_json(&parameter.style) {
        return Ok(());
    }
    let place = parameter.place();
    values.check(id, super::body::parse(text.as_bytes(), &place)?, &place)
}

/// What `text` stands for. Headers and the style `cookie` have no percent-encoding.
fn plain<'a>(parameter: &Parameter, text: &'a str) -> Cow<'a, str> {
    if parameter.location == "header" || parameter.style == "cookie" {
        text.into()
    } else {
        decoded(text)
    }
}

/// The ways to split `texts` into decoded items.
///
/// A separator within an item is encoded (RFC 6570). But many clients encode a whole value, with its separators. So where no separator
/// is plain, the encoded ones may be either.
fn splittings<'a>(
    parameter: &Parameter,
    texts: &[&'a str],
    separator: &str,
) -> Vec<Vec<Cow<'a, str>>> {
    let texts = || texts.iter().copied().filter(|text| !text.is_empty());
    let item = |text: &'a str| {
        plain(parameter, if parameter.location == "header" { text.trim() } else { text })
    };
    let mut splittings = Vec::new();

    // A space cannot be sent plain.
    let is_space = separator == " ";
    if is_space || !texts().any(|text| text.contains(separator)) {
        let mut items = Vec::new();
        for text in texts() {
            items.extend(item(text).split(separator).map(|piece| Cow::Owned(piece.to_owned())));
        }
        splittings.push(items);
    }

    if !is_space {
        splittings.push(texts().flat_map(|text| text.split(separator)).map(item).collect());
    }
    splittings.dedup();
    splittings
}

/// A text such as `7` can be a number, a string or a list of either. It is enough that one reading fits, with types or without.
fn any_fits(
    values: &Values,
    id: Id,
    place: &str,
    read: impl Fn(bool) -> Vec<Value>,
) -> Result<(), Violation> {
    let mut first = None;
    for value in [true, false].into_iter().flat_map(read) {
        let Err(violation) = values.check(id, value, place) else { return Ok(()) };
        first.get_or_insert(violation);
    }
    Err(first.unwrap_or_else(|| Violation::bad(place, "it is not written in its style")))
}

impl Shape<'_> {
    fn allows(&self, kind: &str) -> bool {
        self.parts.iter().any(|schema| list(&schema["type"]).iter().any(|name| name == kind))
    }

    fn names(&self, member: &str) -> bool {
        self.parts.iter().any(|schema| schema["properties"].get(member).is_some())
    }

    fn inner(&self, pick: impl Fn(&Value) -> &Value) -> Self {
        let parts = self.parts.iter().flat_map(|schema| self.schemas.parts(pick(schema)));
        Self { schemas: self.schemas, parts: parts.collect() }
    }

    fn scalar(&self, text: &str, typed: bool) -> Value {
        let is_open = self.parts.iter().all(|schema| schema["type"].is_null());
        let allows = |kind| typed && (is_open || self.allows(kind));
        let number = || {
            let whole = text.parse::<i128>().ok().and_then(serde_json::Number::from_i128);
            whole.or_else(|| serde_json::Number::from_f64(text.parse().ok()?))
        };
        match text {
            "true" | "false" if allows("boolean") => (text == "true").into(),
            "" | "null" if typed && self.allows("null") => Value::Null,
            _ if allows("integer") || allows("number") => {
                number().map_or_else(|| text.into(), Value::Number)
            }
            _ => text.into(),
        }
    }

    fn array(&self, texts: &[impl AsRef<str>], typed: bool) -> Value {
        let items = self
            .inner(|schema| schema.get("prefixItems").map_or(&schema["items"], |_| &Value::Null));
        texts.iter().map(|text| items.scalar(text.as_ref(), typed)).collect()
    }

    fn object(&self, members: &[(String, impl AsRef<str>)], typed: bool) -> Value {
        let mut grouped = std::collections::BTreeMap::<_, Vec<_>>::new();
        members
            .iter()
            .for_each(|(name, text)| grouped.entry(name).or_default().push(text.as_ref()));

        let members = grouped.into_iter().map(|(name, texts)| {
            let shape = self.inner(|schema| {
                schema["properties"].get(name).unwrap_or(&schema["additionalProperties"])
            });
            let is_list = texts.len() > 1 || shape.allows("array");
            (
                name.clone(),
                if is_list { shape.array(&texts, typed) } else { shape.scalar(texts[0], typed) },
            )
        });
        members.collect::<Map<_, _>>().into()
    }

    /// What `texts` can mean, or nothing if they are not in the parameter's style.
    fn readings(&self, parameter: &Parameter, texts: &[&str], typed: bool) -> Option<Vec<Value>> {
        let own = format!(";{}=", parameter.name);
        let explodes = parameter.explodes;
        let (start, separator) = match parameter.style.as_str() {
            "label" => (".", if explodes { "." } else { "," }),
            "matrix" if explodes && self.allows("object") => (";", ";"),
            "matrix" => (own.as_str(), if explodes { own.as_str() } else { "," }),
            "spaceDelimited" => ("", " "),
            "pipeDelimited" => ("", "|"),
            _ => ("", ","),
        };

        let is_encoded_whole = |text: &&str| !text.starts_with(start);
        // A client that encodes a whole value also encodes the `;` and `=` before it.
        let texts: Vec<Cow<'_, str>> = texts
            .iter()
            .map(|text| {
                if is_encoded_whole(text) {
                    decoded(text).replace('%', "%25").into()
                } else {
                    (*text).into()
                }
            })
            .collect();

        let texts: Vec<_> =
            texts.iter().map(|text| text.strip_prefix(start)).collect::<Option<_>>()?;
        let splittings = if !explodes || matches!(parameter.location.as_str(), "path" | "header") {
            let mut all = splittings(parameter, &texts, separator);
            // Until versions 3.0.4 and 3.1.1, OpenAPI showed dots here, and clients were built by that.
            if parameter.style == "label" && !explodes {
                all.extend(splittings(parameter, &texts, "."));
            }
            all
        } else {
            vec![texts.iter().map(|text| plain(parameter, text)).collect()]
        };

        let mut readings = Vec::new();
        for pieces in splittings {
            if self.allows("array") {
                readings.push(self.array(&pieces, typed));
            }
            if self.allows("object") {
                let members: Option<Vec<(String, &str)>> = if explodes {
                    pieces
                        .iter()
                        .map(|piece| piece.split_once('=').map(|(name, text)| (name.into(), text)))
                        .collect()
                } else {
                    pieces
                        .chunks(2)
                        .map(|pair| Some((pair[0].to_string(), &**pair.get(1)?)))
                        .collect()
                };
                readings.extend(members.map(|members| self.object(&members, typed)));
            }
        }

        if let [only] = texts[..] {
            readings.push(self.scalar(&plain(parameter, only), typed));
        }
        Some(readings)
    }
}
