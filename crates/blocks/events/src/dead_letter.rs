//! Dead-lettering: a message that is given up is published to the dead-letter topic, with its origin and cause in its
//! metadata, in the same commit that settles it for its group.
//!
//! A message that moves from one dead-letter topic to the next keeps only the notes of the last move.

use crate::{
    envelope::Envelope,
    limits::{MESSAGE_BYTES_MAX, REASON_BYTES_MAX},
    tables::Message,
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::Record;
use outrigger_work::planted::Bug;
use std::collections::BTreeMap;

/// Metadata of a dead letter: why it was given up, in one word of [`Cause`].
pub const CAUSE: &str = "dead-letter.cause";
/// Metadata of a dead letter: the consumer's reason for the last failure.
pub const REASON: &str = "dead-letter.reason";
/// Metadata of a dead letter: the topic it was published to first.
pub const TOPIC: &str = "dead-letter.topic";
/// Metadata of a dead letter: the group that gave it up.
pub const GROUP: &str = "dead-letter.group";
/// Metadata of a dead letter: its id in the topic it comes from.
pub const ID: &str = "dead-letter.id";
/// Metadata of a dead letter: how many attempts were made.
pub const ATTEMPTS: &str = "dead-letter.attempts";
/// Metadata of a dead letter: when it was given up, in milliseconds since 1970.
pub const TIME: &str = "dead-letter.time-ms";

/// Metadata of a dead letter: why the first attempt failed.
pub const FIRST_REASON: &str = "dead-letter.first-reason";
/// Metadata of a dead letter: when the first attempt failed, in milliseconds since 1970.
pub const FIRST_TIME: &str = "dead-letter.first-time-ms";
/// Metadata of a dead letter of an external broker, and of its redrive: [`Received::original`](crate::Received::original).
/// It is for the connector, which does not publish it.
pub const ORIGINAL: &str = "dead-letter.original";
/// Metadata of a message that was redriven on an external broker: the only group that handles it.
pub const REDRIVE_GROUP: &str = "dead-letter.redrive-group";
/// Metadata of the copy of an external broker's dead letter: the namespace of the app that gave it up.
pub(crate) const NAMESPACE: &str = "dead-letter.namespace";
/// Metadata of an event that a broker has refused: its ordering key, which may be too long for a key of our store.
pub(crate) const KEY: &str = "dead-letter.key";
/// Metadata of a failed message that may become a dead letter: when and why it failed first. Consumers do not see it.
pub(crate) const FIRST_FAILURE: &str = "failed.first";

/// The origin and cause of a dead letter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Why it was given up, in one word of [`Cause`].
    pub cause: String,
    /// Why the last attempt failed.
    pub reason: String,
    /// Why the first attempt failed.
    pub first_reason: String,
    /// When the first attempt failed, if there was more than one.
    pub first_at: Option<Wall>,
    /// The topic it was published to.
    pub topic: String,
    /// The group that gave it up.
    pub group: String,
    /// Its id in that topic.
    pub event: String,
    /// How many attempts were made.
    pub attempts: u32,
    /// When it was given up.
    pub at: Wall,
}

impl Notes {
    /// Removes the notes from `metadata` and returns them; `None` if there are none.
    pub(crate) fn take(metadata: &mut BTreeMap<String, String>) -> Option<Self> {
        let mut text = |name| metadata.remove(name);
        let topic = text(TOPIC)?;
        let group = text(GROUP)?;
        let event = text(ID)?;
        let cause = text(CAUSE)?;
        let reason = text(REASON).unwrap_or_default();
        let mut number = |name| text(name).and_then(|text| text.parse().ok());
        let at = number(TIME).unwrap_or_default();
        let first_at = number(FIRST_TIME);
        let attempts = number(ATTEMPTS).unwrap_or_default();
        let first_reason = text(FIRST_REASON).unwrap_or_else(|| reason.clone());
        let attempts = u32::try_from(attempts).unwrap_or(u32::MAX);
        let at = Wall(at);
        let first_at = first_at.map(Wall);
        Some(Self { cause, reason, first_reason, first_at, topic, group, event, attempts, at })
    }
}

/// Adds a note of its first failure, `now` and for `reason`, to the stored message `value`.
pub(crate) fn note_first_failure(value: &Bytes, reason: &str, now: Wall) -> Bytes {
    let Ok(mut message) = Message::decode_record(value.clone()) else { return value.clone() };
    let note = format!("{} {}", now.0, clipped(reason));
    message.metadata.insert(FIRST_FAILURE.to_owned(), note);
    message.encode_record()
}

/// Why a message was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The consumer rejected it.
    Dropped,
    /// Every retry failed.
    Exhausted,
    /// The consumer crashed on it several times.
    Crashed,
    /// It expired before it was delivered.
    Expired,
    /// Its stored bytes are not a message.
    Damaged,
}

impl Cause {
    /// How many attempts a message has had that is given up for this cause, after `failed` earlier ones.
    pub(crate) fn attempts(self, failed: u32) -> u32 {
        match self {
            Self::Dropped | Self::Exhausted | Self::Crashed => failed.saturating_add(1),
            Self::Expired | Self::Damaged => failed,
        }
    }

    /// Its value in the metadata entry [`CAUSE`].
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Dropped => "dropped",
            Self::Exhausted => "exhausted",
            Self::Crashed => "crashed",
            Self::Expired => "expired",
            Self::Damaged => "damaged",
        }
    }
}

/// Where a dead letter comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provenance<'a> {
    pub(crate) cause: Cause,
    pub(crate) reason: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) group: &'a str,
    pub(crate) id: &'a str,
    pub(crate) attempts: u32,
}

impl Provenance<'_> {
    /// Logs that the message is given up without a dead letter.
    pub(crate) fn log_dropped(&self) {
        let Self { cause, reason, topic, group, id, attempts } = *self;
        tracing::warn!(
            topic,
            group,
            id,
            cause = cause.word(),
            reason,
            attempts,
            "message dropped for good"
        );
    }

    /// Writes it into the metadata of a dead letter.
    pub(crate) fn note(&self, metadata: &mut BTreeMap<String, String>, now: Wall) {
        let notes = [
            (CAUSE, self.cause.word().to_owned()),
            (REASON, clipped(self.reason).to_owned()),
            (TOPIC, self.topic.to_owned()),
            (GROUP, self.group.to_owned()),
            (ID, self.id.to_owned()),
            (ATTEMPTS, self.attempts.to_string()),
            (TIME, now.0.to_string()),
        ];
        metadata.extend(notes.map(|(name, text)| (name.to_owned(), text)));
        metadata.remove(FIRST_REASON);
        metadata.remove(FIRST_TIME);

        let first = metadata.remove(FIRST_FAILURE);
        if let Some((time, reason)) = first.as_deref().and_then(|first| first.split_once(' ')) {
            metadata.insert(FIRST_TIME.to_owned(), time.to_owned());
            metadata.insert(FIRST_REASON.to_owned(), reason.to_owned());
        }
    }
}

/// The stored form of the dead letter made of the stored message `value`.
pub(crate) fn write(value: &Bytes, provenance: Provenance<'_>, now: Wall) -> Bytes {
    let mut letter = Message::decode_record(value.clone()).unwrap_or_else(|_| Message {
        data: value.clone(),
        content_type: "application/octet-stream".to_owned(),
        ..Message::default()
    });
    // A dead letter must not expire before it can be inspected.
    letter.expires_at_ms = None;
    letter.published_at_ms = now.0;
    letter.published_count = 0;
    provenance.note(&mut letter.metadata, now);
    letter.encode_record()
}

/// `data` without the attribute `expiration`, if it is a CloudEvent. A dead letter is delivered this way, also after a
/// redrive: its consumer would drop it as expired. Any other payload is left as it is.
pub(crate) fn without_expiration(data: Bytes) -> Bytes {
    let expires = |event: &Envelope| event.has("specversion") && event.has("expiration");
    match Envelope::parse(&data) {
        Ok(mut event) if expires(&event) && !Bug::ExpireDeadLetters.is_planted() => {
            event.remove_expiration();
            event.to_json()
        }
        _ => data,
    }
}

/// Room for the notes of one move; a message of the largest size becomes a dead letter that still fits a value.
const NOTES_BYTES_MAX: usize = 4 * 1024;
const _: () =
    assert!(MESSAGE_BYTES_MAX + NOTES_BYTES_MAX < outrigger_keyspace::limits::VALUE_BYTES_MAX);

/// `reason`, truncated to the limit at a character boundary.
pub(crate) fn clipped(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]
}

impl Message {
    /// Whether it is or was a dead letter, and so no longer expires.
    pub(crate) fn was_given_up(&self) -> bool {
        self.redriven || self.metadata.contains_key(CAUSE)
    }
}

/// Whether a stored message is a dead letter, or was one.
pub(crate) fn was_given_up(stored: &Bytes) -> bool {
    Message::decode_stored(stored).is_ok_and(|message| message.was_given_up())
}

#[cfg(test)]
mod tests {
    use super::{CAUSE, Cause, NOTES_BYTES_MAX, Provenance, REASON, clipped, write};
    use crate::{
        limits::{MESSAGE_BYTES_MAX, NAME_BYTES_MAX, REASON_BYTES_MAX},
        tables::Message,
    };
    use bytes::Bytes;
    use outrigger_kernel::Wall;
    use outrigger_keyspace::Record;

    fn provenance<'a>(cause: Cause, reason: &'a str, name: &'a str) -> Provenance<'a> {
        Provenance {
            cause,
            reason,
            topic: name,
            group: name,
            id: "0123456789abcdef0123",
            attempts: 3,
        }
    }

    #[test]
    fn the_largest_message_still_fits() {
        let message =
            Message { data: vec![1; MESSAGE_BYTES_MAX - 16].into(), ..Message::default() };
        let value = message.encode_record();
        let name = "n".repeat(NAME_BYTES_MAX);
        let reason = "\u{fc}".repeat(REASON_BYTES_MAX);
        let letter = write(&value, provenance(Cause::Exhausted, &reason, &name), Wall(u64::MAX));
        assert!(letter.len() <= value.len() + NOTES_BYTES_MAX);
        // A second move replaces the notes instead of adding to them.
        let again = write(&letter, provenance(Cause::Exhausted, &reason, &name), Wall(u64::MAX));
        assert_eq!(again.len(), letter.len());
    }

    #[test]
    fn a_damaged_message_is_kept_as_bytes() {
        let value = Bytes::from_static(b"\x0a\xff");
        let letter = write(&value, provenance(Cause::Damaged, "no record", "t"), Wall(9));
        let letter = Message::decode_record(letter).unwrap();
        assert_eq!(letter.data, value);
        assert_eq!(letter.metadata[CAUSE], "damaged");
        assert_eq!(letter.metadata[REASON], "no record");
    }

    #[test]
    fn reasons_are_cut_between_characters() {
        let long = format!("x{}", "\u{20ac}".repeat(REASON_BYTES_MAX));
        assert!(clipped(&long).len() <= REASON_BYTES_MAX);
        assert_eq!(clipped("short"), "short");
    }
}
