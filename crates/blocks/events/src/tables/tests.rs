//! The stored forms of keys and records.

use super::{
    ATTEMPTS, Cursor, GroupKeys, MESSAGES, Message, TopicKeys, is_urgent, key_of, stamp_of, stamped,
};
use bytes::Bytes;
use outrigger_keyspace::{Record, Stamp};
use proptest::prelude::*;
use std::collections::BTreeMap;

#[test]
fn decoding_shares_the_bytes() {
    let message = Message {
        data: Bytes::from(vec![7; 1_000]),
        content_type: "application/json".to_owned(),
        metadata: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        expires_at_ms: Some(5),
        published_at_ms: 4,
        published_count: 9,
        key: "k".to_owned(),
        removes: true,
        urgent: true,
        blob: None,
        redriven: true,
    };
    assert_eq!(key_of(&message.encode_record()), Some("k"));
    assert!(is_urgent(&message.encode_record()));

    let stored = message.encode_record();
    let decoded = Message::decode_record(stored.clone()).unwrap();
    assert_eq!(decoded, message);
    assert!(stored.as_ptr_range().contains(&decoded.data.as_ptr()));
}

#[test]
fn stored_forms_are_stable() {
    let message = Message {
        data: Bytes::from("hi"),
        content_type: "t".to_owned(),
        metadata: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
        expires_at_ms: None,
        published_at_ms: 3,
        published_count: 0,
        key: String::new(),
        removes: false,
        urgent: false,
        blob: None,
        redriven: false,
    };
    assert_eq!(key_of(&message.encode_record()), None);
    assert!(!is_urgent(&message.encode_record()));
    assert_eq!(
        &message.encode_record()[..],
        b"\x0a\x02hi\x12\x01t\x1a\x06\x0a\x01a\x12\x01b\x28\x03"
    );

    let cursor = Cursor {
        floor: Stamp { revision: 7, index: 1 }.into(),
        runs: vec![1, 0, 0, 2],
        settled: 9,
        ..Cursor::default()
    };
    assert_eq!(
        &cursor.encode_record()[..],
        b"\x0a\x04\x08\x07\x10\x01\x12\x04\x01\x00\x00\x02\x18\x09"
    );
    assert!(Message::decode_record(Bytes::from_static(b"\x0a\x09hi")).is_err());
}

fn stamps() -> impl Strategy<Value = Stamp> {
    (0..4_u64, 0..3_u16).prop_map(|(revision, index)| Stamp { revision, index })
}

proptest! {
    #[test]
    fn precomputed_keys_equal_the_table_keys(broker: String, topic: String, group: String, stamp in stamps()) {
        let of_topic = TopicKeys::new(&broker, &topic);
        let key = stamped(&of_topic.messages, stamp);
        prop_assert_eq!(&key, &MESSAGES.key(&(broker.clone(), topic.clone(), 0, stamp)));
        prop_assert_eq!(stamp_of(&key).unwrap(), stamp);
        let of_group = GroupKeys::new(&broker, &topic, &group);
        let key = stamped(&of_group.attempts, stamp);
        prop_assert_eq!(&key, &ATTEMPTS.key(&(broker.clone(), topic.clone(), 0, group.clone(), stamp)));
        prop_assert_eq!(ATTEMPTS.decode_key(&key).unwrap(), (broker, topic, 0, group, stamp));
    }

    #[test]
    fn between_excludes_both_ends(after in stamps(), stamp in stamps(), before in proptest::option::of(stamps())) {
        let keys = TopicKeys::new("b", "t");
        let inside = stamp > after && before.is_none_or(|before| stamp < before);
        prop_assert_eq!(keys.between(after, before).contains(&stamped(&keys.messages, stamp)), inside);
    }

    #[test]
    fn topics_do_not_overlap(one in "[a\0]{0,3}", other in "[a\0]{0,3}", stamp in stamps()) {
        let key = stamped(&TopicKeys::new("b", &one).messages, stamp);
        prop_assert_eq!(TopicKeys::new("b", &other).all().contains(&key), one == other);
    }
}

proptest! {
    #[test]
    fn fields_are_found_as_by_the_decoder(size in 0..20_000_usize, time: u64, at: usize, byte: u8) {
        let data = vec![0x3a; size].into();
        let key = "k".repeat(size % 200);
        let message = Message { data, key, published_at_ms: time >> (size % 64), urgent: true, ..Message::default() };
        let whole = message.encode_record();
        let from_end = whole.len() - 1 - at % whole.len().min(30);
        let damaged = |at: usize| [&whole[..at], &[byte], &whole[at + 1..]].concat();
        for stored in [whole.to_vec(), whole[..from_end].to_vec(), damaged(from_end), damaged(at % 2)] {
            for wanted in 1..=11 {
                prop_assert_eq!(super::field(&stored, wanted), super::wire::decode_to_field(&stored, wanted));
            }
        }
    }
}

#[test]
fn the_quick_ways_to_encode_and_decode_a_message_agree_with_prost() {
    use outrigger_keyspace::Record;
    for size in [0, 1, 200] {
        let message = super::Message {
            data: vec![7; size].into(),
            content_type: "text/plain".to_owned(),
            key: "k".to_owned(),
            published_at_ms: 300,
            ..super::Message::default()
        };
        let whole = message.encode_record();
        assert_eq!(super::Message::decode_stored(&whole).unwrap(), message);
        assert_eq!(message.clone().into_stored(), whole);
        for length in 0..whole.len() {
            let part = whole.slice(..length);
            assert_eq!(
                super::Message::decode_stored(&part).ok(),
                super::Message::decode_record(part).ok()
            );
        }
    }
}
