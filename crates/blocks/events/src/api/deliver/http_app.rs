//! Deliveries to an app that speaks HTTP: one POST per event, the envelope as its body; or one per bulk.
//!
//! | response | verdict |
//! |---|---|
//! | 2xx without a body, or with one that is not a JSON object | ack |
//! | 2xx with `status` absent, empty or `SUCCESS` | ack |
//! | 2xx with `status` `DROP` | drop |
//! | 2xx with `status` `RETRY` or any other word | retry |
//! | 404 | drop: the app will never listen there |
//! | anything else | retry, unless the policy's status list leaves it out: then drop |
//!
//! In a bulk a missing or empty status means retry: the app has not confirmed that message.

use super::{
    delivery::{Context, NotSent, Transport, is_unreachable, without_response},
    event::{Event, ids},
};
use crate::{
    Verdict,
    envelope::{BulkEntry, bulk},
};
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method, Request, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use outrigger_calls::{AppChannel, body};
use outrigger_kernel::{Deadline, whole_millis};
use outrigger_resilience::{Class, Matching, header as context};
use outrigger_server::{fresh_id, metrics::Served, names, trace::Trace};
use serde_json::{Map, Value};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Largest response to one event; a longer body is treated as empty.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Largest response to a bulk.
pub(super) const BULK_RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;

const SUCCESS: &str = "SUCCESS";
const RETRY: &str = "RETRY";
const DROP: &str = "DROP";
/// What client libraries answer, which need not be parsed.
const USUAL_ACKS: [&[u8]; 3] = [b"", br#"{"status":"SUCCESS"}"#, br#"{"status": "SUCCESS"}"#];

/// The metric label of deliveries, in place of the app's paths, of which there may be any number.
const ROUTE: &str = "subscription";

/// The header with the time that the app has for an event.
const TIMEOUT_MS: HeaderName = HeaderName::from_static(context::TIMEOUT_MS);

/// An app that takes events by HTTP.
#[derive(Debug)]
pub(super) struct HttpApp(pub(super) Arc<AppChannel>);

impl Transport for HttpApp {
    fn channel(&self) -> Option<&AppChannel> {
        Some(&self.0)
    }

    async fn send(
        &self,
        context: &Context,
        events: &[Event],
        trace: &Trace,
        due: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        let Some(first) = events.first() else { return Ok(Vec::new()) };
        let (content_type, content, response_max) = if context.bulk {
            // Not the CloudEvents type: client libraries would try to unwrap the bulk.
            (names::JSON, bulk_body(context, events), BULK_RESPONSE_BYTES_MAX)
        } else {
            (names::CLOUD_EVENT_JSON, first.json.clone(), RESPONSE_BYTES_MAX)
        };
        let world = context.world();
        let length = content.len();
        let started = world.mono();
        let mut request = Request::new(body::full(content));
        *request.method_mut() = Method::POST;

        *request.uri_mut() = context.uri_of(first);
        *request.headers_mut() = context.headers(trace, events);
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        if let Some(left) = context.left(due) {
            headers.insert(TIMEOUT_MS, HeaderValue::from(whole_millis(left)));
        }

        let failed = |reason: String| Ok(vec![Verdict::retry(reason); events.len()]);
        let response = match self.0.send_admitted(request, due).await {
            Ok(response) => response,
            Err(error) if is_unreachable(&error) => return Err(NotSent(error.to_string())),
            Err(error) => return Ok(vec![without_response(&error); events.len()]),
        };
        let status = response.status();
        let content = match body::collect(response.into_body(), response_max).await {
            Ok(content) => content,
            // A body this long is not a status: treat it as empty.
            Err(body::CollectError::TooLong { .. }) => Bytes::new(),
            Err(error @ body::CollectError::Broken(_)) => return failed(error.to_string()),
        };

        context.target.metrics.app_called(&Served {
            method: &Method::POST,
            path: ROUTE,
            status,
            request_bytes: u64::try_from(length).ok(),
            response_bytes: u64::try_from(content.len()).ok(),
            took: world.mono().since(started),
        });
        Ok(if context.bulk {
            of_http_bulk(status, &content, &ids(events), context.retried())
        } else {
            vec![of_http(status, &content, context.retried())]
        })
    }
}

/// The body of a bulk request.
fn bulk_body(context: &Context, events: &[Event]) -> Bytes {
    let entry = |event: &Event| {
        let (bytes, content_type) = event.published();
        BulkEntry {
            entry_id: event.delivery.id.clone(),
            event: bytes.clone(),
            content_type: content_type.to_owned(),
            metadata: event.delivery.metadata.clone(),
        }
    };

    let entries: Vec<BulkEntry> = events.iter().map(entry).collect();
    let id = fresh_id(context.world());
    let metadata = bulk_metadata(&context.pubsub);
    bulk(&id, names::BULK_EVENT_TYPE, &context.topic, &context.pubsub, &metadata, &entries)
}

/// The metadata of a bulk as a whole.
pub(super) fn bulk_metadata(pubsub: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("pubsubName".to_owned(), pubsub.to_owned())])
}

/// The verdict in the response to one event.
pub(super) fn of_http(status: StatusCode, body: &[u8], matching: Option<&Matching>) -> Verdict {
    if !status.is_success() {
        return of_error_status(status, body, matching);
    }
    if USUAL_ACKS.contains(&body.trim_ascii_end()) {
        return Verdict::Ack;
    }
    let Ok(Value::Object(response)) = serde_json::from_slice(body) else { return Verdict::Ack };
    match field(&response, "status") {
        None | Some(Value::Null) => Verdict::Ack,
        Some(Value::String(word)) => of_status_text(word),
        // Not one of our statuses: the body is the app's ordinary response.
        Some(_) => Verdict::Ack,
    }
}

/// The verdict for an HTTP status other than 2xx.
fn of_error_status(status: StatusCode, body: &[u8], matching: Option<&Matching>) -> Verdict {
    if status == StatusCode::NOT_FOUND {
        return Verdict::drop("the app answered 404: it has no such path");
    }
    let reported = summarize(body);
    let colon = if reported.is_empty() { "" } else { ": " };
    let reason = format!("the app answered {status}{colon}{reported}");
    retry_if_allowed(matching, Class::Http(status.as_u16()), reason)
}

fn of_status_text(word: &str) -> Verdict {
    match word {
        "" | SUCCESS => Verdict::Ack,
        RETRY => Verdict::retry("the app answered RETRY"),
        DROP => Verdict::drop("the app answered DROP"),
        other => {
            Verdict::retry(format!("the app answered with the unknown status {:?}", clip(other)))
        }
    }
}

/// The verdicts in the response to a bulk, one for each of `ids`.
pub(super) fn of_http_bulk(
    status: StatusCode,
    body: &[u8],
    ids: &[String],
    matching: Option<&Matching>,
) -> Vec<Verdict> {
    if !status.is_success() {
        return vec![of_error_status(status, body, matching); ids.len()];
    }

    let statuses = match serde_json::from_slice(body) {
        Ok(Value::Object(response)) => {
            field(&response, "statuses").and_then(Value::as_array).cloned()
        }
        _ => None,
    };
    let Some(statuses) = statuses else {
        return vec![Verdict::retry("the app's answer has no list of statuses"); ids.len()];
    };
    let entry = |entry: &Value| {
        let entry = entry.as_object()?;
        let id = field(entry, "entryId")?.as_str()?.to_owned();
        Some((id, field(entry, "status").and_then(Value::as_str).unwrap_or_default().to_owned()))
    };
    let reported: HashMap<String, String> = statuses.iter().filter_map(entry).collect();
    let verdict = |id: &String| match reported.get(id).map(String::as_str) {
        None | Some("") => Verdict::retry("the app's answer has no status for this event"),
        Some(word) => of_status_text(word),
    };
    ids.iter().map(verdict).collect()
}

/// A member of a JSON object, ignoring letter case as the client libraries do.
pub(super) fn field<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    object.get(name).or_else(|| {
        object.iter().find(|(member, _)| member.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    })
}

/// The first 200 characters of `text`, for an error reason.
pub(super) fn clip(text: &str) -> &str {
    let end = text.char_indices().nth(200).map_or(text.len(), |(at, _)| at);
    &text[..end]
}

/// The beginning of a response body as one line of text, without HTML tags.
pub(super) fn summarize(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    // Python's errors begin with `<` too, but close no tag.
    let start = text.trim_start();
    let is_page = start.starts_with("<!") || start.starts_with('<') && text.contains("</");
    let mut plain = String::new();
    let mut in_tag = false;
    for character in text.chars() {
        match character {
            '<' if is_page => in_tag = true,
            '>' if is_page => {
                in_tag = false;
                plain.push(' ');
            }
            _ if !in_tag => plain.push(character),
            _ => {}
        }
    }

    let line = plain.split(|c: char| c.is_whitespace() || c.is_control());
    let line: Vec<&str> = line.filter(|word| !word.is_empty()).collect();
    clip(&line.join(" ")).to_owned()
}

pub(super) fn retry_if_allowed(
    matching: Option<&Matching>,
    class: Class,
    reason: String,
) -> Verdict {
    if matching.is_none_or(|matching| matching.has(class)) {
        return Verdict::retry(reason);
    }
    Verdict::drop(format!("{reason}, which the policy does not retry"))
}

#[cfg(test)]
mod tests {
    use super::{of_http, of_http_bulk, summarize};
    use crate::api::deliver::tests::word;
    use http::StatusCode;
    use outrigger_resilience::Matching;

    #[test]
    fn http_responses() {
        for (status, body, expected) in [
            (200, "", "done"),
            (204, "", "done"),
            (299, "OK", "done"),
            (200, "[1]", "done"),
            (200, "{\"status\":", "done"),
            (200, "{}", "done"),
            (200, r#"{"status":""}"#, "done"),
            (200, r#"{"status":null}"#, "done"),
            (200, r#"{"status":7}"#, "done"),
            (200, r#"{"status":"SUCCESS"}"#, "done"),
            (200, "{\"status\": \"SUCCESS\"}\n", "done"),
            (200, r#"{"Status":"RETRY"}"#, "again"),
            (200, r#"{"status":"DROP"}"#, "given up"),
            (200, r#"{"status":"drop"}"#, "again"),
            (200, r#"{"status":"WHAT"}"#, "again"),
            (404, "", "given up"),
            (302, "", "again"),
            (400, "", "again"),
            (500, r#"{"status":"SUCCESS"}"#, "again"),
        ] {
            let code = StatusCode::from_u16(status).unwrap();
            let verdict = of_http(code, body.as_bytes(), None);
            assert_eq!(word(&verdict), expected, "{status} {body}");
        }
    }

    #[test]
    fn the_policy_selects_the_statuses_to_retry() {
        let matching = Matching::parse("500-599", "14").unwrap();
        for (status, expected) in [(503, "again"), (400, "given up"), (404, "given up")] {
            let code = StatusCode::from_u16(status).unwrap();
            assert_eq!(word(&of_http(code, b"", Some(&matching))), expected, "{status}");
        }
    }

    #[test]
    fn the_reason_quotes_the_response_body() {
        let page =
            b"<!DOCTYPE html>\n<title>Error</title><pre>TypeError: no id\n  at /app.js</pre>";
        for (body, reported) in [
            (&b""[..], "500 Internal Server Error"),
            (b"no id\r\n", "500 Internal Server Error: no id"),
            (b"\xff\0a < b", "500 Internal Server Error: \u{fffd} a < b"),
            (b"<urlopen error x>", "500 Internal Server Error: <urlopen error x>"),
            (page, "500 Internal Server Error: Error TypeError: no id at /app.js"),
        ] {
            let verdict = of_http(StatusCode::INTERNAL_SERVER_ERROR, body, None);
            assert_eq!(verdict, crate::Verdict::retry(format!("the app answered {reported}")));
        }
        assert_eq!(summarize("\u{fc}".repeat(1_000).as_bytes()).chars().count(), 200);
    }

    #[test]
    fn bulk_responses() {
        let ids: Vec<String> = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let body = r#"{"statuses":[{"entryId":"a","status":"SUCCESS"},{"entryId":"b","status":"DROP"},
            {"entryId":"c","status":""},{"entryId":"e"},{"entryId":7},"x",{"entryId":"z","status":"DROP"}]}"#;
        let verdicts = of_http_bulk(StatusCode::OK, body.as_bytes(), &ids, None);
        let words: Vec<_> = verdicts.iter().map(word).collect();
        assert_eq!(words, ["done", "given up", "again", "again", "again"]);

        for (status, body, expected) in [
            (200, "", "again"),
            (200, "{}", "again"),
            (200, r#"{"statuses":{}}"#, "again"),
            (404, "", "given up"),
            (500, "", "again"),
        ] {
            let code = StatusCode::from_u16(status).unwrap();
            let verdicts = of_http_bulk(code, body.as_bytes(), &ids, None);
            assert!(verdicts.iter().all(|v| word(v) == expected), "{status} {body}");
        }
    }
}
