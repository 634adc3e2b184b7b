//! What the metadata and the attributes of a published event ask for.

use crate::envelope::Envelope;
use outrigger_kernel::Wall;
use outrigger_resilience::header;
use outrigger_resources::spellings;
use outrigger_server::{clock, names};
use std::{collections::BTreeMap, time::Duration};

/// The longest delay.
const DELAY_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// Why the metadata of a published event is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MetadataError {
    #[error("rawPayload is true or false, not {0:?}")]
    RawPayload(String),
    /// What is wrong with the time to live.
    #[error("{0}")]
    Lifetime(clock::BadLifetime),
    #[error("deliverAt is a time such as 2026-01-31T08:00:00Z, not {0:?}")]
    DeliverAt(String),
    #[error("deliverAfter is a duration such as 90s or 1h30m, not {0:?}")]
    DeliverAfter(String),
    #[error("give deliverAt or deliverAfter, not both")]
    TwoDelays,
    #[error("an event can be delayed for a year at most")]
    DelayTooLong,
}

/// Whether the payload is published without an envelope.
pub(super) fn is_raw(metadata: &BTreeMap<String, String>) -> Result<bool, MetadataError> {
    match find_entry(metadata, names::RAW_PAYLOAD) {
        None | Some("") => Ok(false),
        Some("true" | "True" | "TRUE" | "t" | "T" | "1") => Ok(true),
        Some("false" | "False" | "FALSE" | "f" | "F" | "0") => Ok(false),
        Some(other) => Err(MetadataError::RawPayload(other.to_owned())),
    }
}

pub(super) fn expiry(
    metadata: &BTreeMap<String, String>,
    now: Wall,
) -> Result<Option<Wall>, MetadataError> {
    let lifetime = find_entry(metadata, names::TTL_IN_SECONDS).map(clock::lifetime).transpose();
    let lifetime = lifetime.map_err(MetadataError::Lifetime)?;
    Ok(lifetime.flatten().map(|lifetime| now.plus(lifetime)))
}

/// The time to live in an event's attribute. An invalid value is ignored, since the event belongs to the app.
pub(super) fn lifetime(event: &Envelope) -> Option<Duration> {
    // A number or a string, depending on the publisher.
    let millis = event.raw(header::EVENT_TIMEOUT_MS)?.trim_matches('"').parse().ok()?;
    // An event that has expired already is published all the same, and expires when it is read.
    Some(Duration::from_millis(millis))
}

/// Whether the priority is `high`, or a number above 0 as other brokers take it. Any other value is left to the app.
pub(super) fn is_urgent(metadata: &BTreeMap<String, String>) -> bool {
    let priority = find_entry(metadata, names::PRIORITY).map(str::trim).unwrap_or_default();
    priority.eq_ignore_ascii_case("high") || priority.parse().is_ok_and(|number: i64| number > 0)
}

/// The earliest delivery time of a delayed event.
pub(super) fn delivery_time(
    metadata: &BTreeMap<String, String>,
    now: Wall,
) -> Result<Option<Wall>, MetadataError> {
    let entry = |name| find_entry(metadata, name).filter(|text| !text.is_empty());
    let time = match (entry(names::DELIVER_AT), entry(names::DELIVER_AFTER)) {
        (None, None) => return Ok(None),
        (Some(at), None) => {
            clock::instant(at).ok_or_else(|| MetadataError::DeliverAt(at.to_owned()))?
        }
        (None, Some(after)) => now.plus(
            spellings::duration(after.trim())
                .map_err(|_| MetadataError::DeliverAfter(after.to_owned()))?,
        ),
        (Some(_), Some(_)) => return Err(MetadataError::TwoDelays),
    };
    if time.since(now) > DELAY_MAX {
        return Err(MetadataError::DelayTooLong);
    }
    Ok(Some(time))
}

/// The ordering key of an event: from its metadata, or else from its attribute.
pub(super) fn key(metadata: &BTreeMap<String, String>, event: Option<&Envelope>) -> String {
    if let Some(key) = names::PARTITION_KEYS.iter().find_map(|name| find_entry(metadata, name)) {
        return key.to_owned();
    }
    if let Some(event) = event {
        return event.text(names::PARTITION_KEY_ATTRIBUTE).unwrap_or_default();
    }
    if metadata.is_empty() {
        return String::new();
    }
    let attribute = [names::CLOUD_EVENT_METADATA, names::PARTITION_KEY_ATTRIBUTE].concat();
    find_entry(metadata, &attribute).unwrap_or_default().to_owned()
}

/// Whether an event has no payload, which with a key makes it a tombstone.
pub(super) fn is_empty(data: &[u8], event: Option<&Envelope>) -> bool {
    let Some(event) = event else { return data.is_empty() };
    let payloads = ["data", "data_base64"].map(|name| event.raw(name));
    payloads.into_iter().flatten().all(|json| matches!(json, "null" | "\"\""))
}

/// The metadata of event number `index` of a request: the request's, plus its own. A message id of the request gets the
/// suffix `/index`, also if the client repeats the request's metadata in each event.
pub(super) fn metadata_of(
    request: &BTreeMap<String, String>,
    of_entry: impl IntoIterator<Item = (String, String)>,
    index: usize,
) -> BTreeMap<String, String> {
    let mut metadata = request.clone();
    metadata.extend(of_entry);
    if let Some(of_all) = find_entry(request, names::MESSAGE_ID).filter(|id| !id.is_empty()) {
        let ids = metadata
            .iter_mut()
            .filter(|(name, id)| name.eq_ignore_ascii_case(names::MESSAGE_ID) && *id == of_all);
        ids.for_each(|(_, id)| *id = format!("{id}/{index}"));
    }
    metadata
}

/// Keys of metadata are compared without regard to case: SDKs differ.
pub(super) fn find_entry<'a>(
    metadata: &'a BTreeMap<String, String>,
    name: &str,
) -> Option<&'a str> {
    metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use super::{delivery_time, is_empty, is_urgent, key, metadata_of};
    use crate::envelope::Envelope;
    use outrigger_kernel::Wall;
    use std::collections::BTreeMap;

    fn metadata(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn times_of_delivery() {
        let now = Wall(1_767_225_600_000);
        let time = |entries| delivery_time(&metadata(entries), now);
        assert_eq!(time(&[]), Ok(None));
        assert_eq!(time(&[("DeliverAfter", "1m30s")]), Ok(Some(Wall(now.0 + 90_000))));
        let at = [("deliverAt", "2026-01-01T01:00:00+01:00")];
        assert_eq!(time(&at), Ok(Some(now)));
        assert_eq!(time(&[("deliverAt", "1999-01-01T00:00:00Z")]), Ok(Some(Wall(915_148_800_000))));

        for bad in [
            &[("deliverAfter", "soon")][..],
            &[("deliverAfter", "-1s")],
            &[("deliverAfter", "9000h")],
            &[("deliverAt", "tomorrow")],
            &[("deliverAt", "2027-06-01T00:00:00Z")],
            &[("deliverAt", "2026-02-01T00:00:00Z"), ("deliverAfter", "1s")],
        ] {
            assert!(time(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn keys_of_events() {
        let event = Envelope::parse(b"\xEF\xBB\xBF{\"partitionkey\": \"inside\"}").unwrap();
        let in_metadata = metadata(&[("partitionkey", "beside")]);
        assert_eq!(key(&in_metadata, Some(&event)), "beside");
        assert_eq!(key(&metadata(&[]), Some(&event)), "inside");
        assert_eq!(key(&metadata(&[("cloudevent.partitionkey", "header")]), None), "header");
        assert_eq!(key(&metadata(&[]), None), "");
    }

    #[test]
    fn priorities() {
        for (text, expected) in [("High", true), ("9", true), ("normal", false), ("0", false)] {
            assert_eq!(is_urgent(&metadata(&[("Priority", text)])), expected, "{text}");
        }
        assert!(!is_urgent(&metadata(&[])));
    }

    #[test]
    fn events_without_a_payload() {
        for (event, expected) in [
            (r#"{"id": "1"}"#, true),
            (r#"{"data": null}"#, true),
            (r#"{"data": "", "data_base64": ""}"#, true),
            (r#"{"data": 0}"#, false),
            (r#"{"data_base64": "eA=="}"#, false),
        ] {
            let envelope = Envelope::parse(event.as_bytes()).unwrap();
            assert_eq!(is_empty(event.as_bytes(), Some(&envelope)), expected, "{event}");
        }
        assert!(is_empty(b"", None));
        assert!(!is_empty(b"0", None));
    }

    #[test]
    fn each_event_derives_its_id_from_the_request_id() {
        let request = metadata(&[("messageId", "r"), ("a", "b")]);
        let id =
            |own: &[(&str, &str)]| metadata_of(&request, metadata(own), 3)["messageId"].clone();
        assert_eq!(id(&[]), "r/3");
        assert_eq!(id(&[("messageId", "r")]), "r/3");
        assert_eq!(id(&[("messageId", "own")]), "own");
    }
}
