//! Correlation and causation ids. The delivery of an event that has a `correlationid` puts it and the event's id into the baggage
//! of the trace. An event that is published with that baggage gets them as `correlationid` and `causationid`.

use crate::envelope::Envelope;
use bytes::Bytes;
use outrigger_server::names::{BAGGAGE, CAUSATION_ID, CORRELATION_ID};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The prefix of the two entries of the baggage.
const PREFIX: &str = "outrigger.";
/// The longest id that is passed on, since servers limit the size of headers.
const ID_BYTES_MAX: usize = 1_400;

/// The attribute and the encoded value in an entry of the baggage, if it is one of the two.
fn own(entry: &str) -> Option<(&str, &str)> {
    let (name, value) = entry.trim().strip_prefix(PREFIX)?.split_once('=')?;
    [CORRELATION_ID, CAUSATION_ID].contains(&name).then_some((name, value))
}

/// The baggage with which `event` is delivered.
pub(super) fn baggage_of(event: &Envelope) -> Option<String> {
    const UNSAFE: &percent_encoding::AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':').remove(b'@');
    let baggage = event.text(BAGGAGE);
    let Some(correlation) = event.text(CORRELATION_ID) else { return baggage };

    let others =
        baggage.iter().flat_map(|header| header.split(',')).filter(|entry| own(entry).is_none());
    let mut entries: Vec<_> = others.filter(|entry| !entry.is_empty()).map(str::to_owned).collect();
    for (name, id) in [(CORRELATION_ID, correlation), (CAUSATION_ID, event.id())] {
        if (1..=ID_BYTES_MAX).contains(&id.len()) {
            entries.push(format!("{PREFIX}{name}={}", utf8_percent_encode(&id, UNSAFE)));
        }
    }
    Some(entries.join(","))
}

/// Gives the envelope `json` the ids in `baggage` that it lacks.
pub(super) fn apply(baggage: Option<&str>, json: Bytes) -> Bytes {
    let Some(baggage) = baggage else { return json };
    let mut ids = baggage.split(',').filter_map(own).peekable();
    let Some(Ok(mut event)) = ids.peek().map(|_| Envelope::parse(&json)) else { return json };
    for (name, id) in ids {
        if event.raw(name).is_none() {
            event.set_text(name, &percent_decode_str(id).decode_utf8_lossy());
        }
    }
    event.to_json()
}

#[cfg(test)]
#[test]
fn an_event_names_the_one_that_it_answers() {
    let parse = |json: &[u8]| Envelope::parse(json).unwrap();
    let first =
        br#"{"id": "a,1", "correlationid": "order 7", "baggage": "x=1,outrigger.causationid=0"}"#;
    let baggage = baggage_of(&parse(first)).unwrap();
    assert_eq!(baggage, "x=1,outrigger.correlationid=order%207,outrigger.causationid=a%2C1");
    let ids = |json: &'static str| {
        let event = parse(&apply(Some(&baggage), json.into()));
        [CORRELATION_ID, CAUSATION_ID].map(|name| event.text(name).unwrap())
    };
    assert_eq!(ids("{}"), ["order 7", "a,1"]);
    assert_eq!(ids(r#"{"correlationid": "own"}"#), ["own", "a,1"]);
    assert_eq!(baggage_of(&parse(br#"{"id": "a"}"#)), None);
}
