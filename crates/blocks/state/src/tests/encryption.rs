//! Encryption of values: the stored format, rotation, and what is refused.

use crate::{Change, Encryption, EncryptionError, EncryptionKey, Item, Set};
use outrigger_kernel::logical::HybridStamp;

const HEX: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const JSON: Option<&str> = Some("application/json");

/// Made with Go's `crypto/cipher` and `encoding/base64`: how many digits of [`HEX`] the key has, the
/// stored value, and the plain one.
const VECTORS: [(usize, &str, &[u8]); 4] = [
    (32, "8+bKc0aFjgBlC/jiffdAt4DbQ4UWVLplDr7QwePfKVGclii4Oe+zPas=||key-1", b"{\"paid\":true}"),
    (48, "J/Lb0Cmy0c/eJP+hFWOXDjh8HOtEP6g0IGT+SnvaCAmumw==||key-1", b"value1"),
    (64, "Q+21iMF8MAXyDywMGH4ih/9EUMvzdz7Mgd+zpQnA6r8=||key-1", b"\x00\xff||"),
    (32, "SL1Eyw9mbKYb5VpTso6c7X2nd4T4O6PQ56yVrA==||key-1", b""),
];

fn key(name: &str, digits: usize) -> Option<EncryptionKey> {
    Some(EncryptionKey::from_hex(name, &HEX[..digits]).unwrap())
}

fn item(data: impl AsRef<[u8]>, content_type: Option<&str>) -> Item {
    Item {
        data: data.as_ref().to_vec().into(),
        content_type: content_type.map(str::to_owned),
        etag: "7".to_owned(),
        expires_at: None,
        stamp: HybridStamp::default(),
    }
}

/// What the store is given for `plain`.
fn stored(encryption: &Encryption, plain: &Item) -> Result<Item, EncryptionError> {
    let content_type = plain.content_type.clone();
    let mut changes = [Change::Set(Set { content_type, ..Set::new("k", plain.data.clone()) })];
    encryption.encrypt(&mut changes)?;
    let [Change::Set(set)] = changes else { panic!("not a set") };
    Ok(item(set.data, set.content_type.as_deref()))
}

fn external(primary: Option<EncryptionKey>, secondary: Option<EncryptionKey>) -> Encryption {
    Encryption { primary, secondary, is_external: true }
}

#[test]
fn the_format_is_the_shared_one() {
    for (digits, theirs, plain) in VECTORS {
        let encryption = external(key("key-1", digits), None);
        let plain = item(plain, None);
        assert_eq!(encryption.decrypt(item(theirs, None)).as_ref(), Ok(&plain));
        let ours = stored(&encryption, &plain).unwrap();
        assert!(ours.data.len() == theirs.len() && ours.data.ends_with(b"||key-1"), "{ours:?}");
        assert_ne!(stored(&encryption, &plain).unwrap(), ours, "each write has its own nonce");
        assert_eq!(encryption.decrypt(ours), Ok(plain));
    }
}

#[test]
fn content_types_are_kept_and_no_store_is_told_that_ciphertext_is_json() {
    let embedded = Encryption { primary: key("a", 32), ..Encryption::default() };
    for content_type in [None, JSON, Some("image/png")] {
        // The last one is encrypted once more, like any other value.
        for plain in ["", "1", VECTORS[0].1].map(|data| item(data, content_type)) {
            assert_eq!(embedded.decrypt(stored(&embedded, &plain).unwrap()), Ok(plain.clone()));
            let outside = stored(&external(key("a", 32), None), &plain).unwrap();
            assert_eq!(
                outside.content_type.as_deref(),
                content_type.filter(|it| Some(*it) != JSON)
            );
        }
    }
}

#[test]
fn a_value_is_read_with_either_key_and_without_its_key_is_an_error() {
    let plain = item("secret", None);
    for is_external in [false, true] {
        let with = |primary, secondary| Encryption { is_external, ..external(primary, secondary) };
        let old = stored(&with(key("old", 32), None), &plain).unwrap();
        let missing = Err(EncryptionError::MissingKey("old".to_owned()));
        for (primary, secondary, expected) in [
            (key("new", 64), key("old", 32), Ok(plain.clone())),
            (key("old", 64), key("old", 32), Ok(plain.clone())),
            (None, key("renamed", 32), Ok(plain.clone())),
            (key("old", 64), None, Err(EncryptionError::WrongKey("old".to_owned()))),
            (key("new", 64), None, missing.clone()),
            (None, None, if is_external { Ok(old.clone()) } else { missing }),
        ] {
            assert_eq!(with(primary, secondary).decrypt(old.clone()), expected);
        }

        let new = stored(&with(key("new", 64), key("old", 32)), &plain).unwrap();
        assert_eq!(with(key("new", 64), None).decrypt(new).as_ref(), Ok(&plain));
        assert_eq!(stored(&with(None, key("old", 32)), &plain).as_ref(), Ok(&plain));
    }
}

#[test]
fn a_damaged_value_is_an_error() {
    let encryption = external(key("key-1", 32), None);
    let (_, whole, _) = VECTORS[0];
    for start in 1..whole.len() - "||key-1".len() {
        assert!(encryption.decrypt(item(&whole[start..], None)).is_err(), "{start}");
    }
    assert!(encryption.decrypt(item(whole.replace("8+b", "8+c"), None)).is_err());
}

#[test]
fn unencrypted_values_pass_unless_they_could_be_ciphertext() {
    let digest = format!("{HEX}||user");
    let quoted = format!("{:?}", VECTORS[0].1);
    for encryption in [external(key("key-1", 32), None), external(None, None)] {
        for plain in ["", "null", "a||b", "||", &digest, &quoted].map(|data| item(data, None)) {
            assert_eq!(encryption.decrypt(plain.clone()), Ok(plain));
        }
    }
    let alike = item(VECTORS[0].1, None);
    assert_eq!(stored(&external(None, key("key-1", 32)), &alike), Err(EncryptionError::Ambiguous));
    for raw in [Encryption::default(), external(None, None)] {
        assert_eq!(raw.decrypt(stored(&raw, &alike).unwrap()).as_ref(), Ok(&alike));
    }
}

#[test]
fn a_key_is_hexadecimal_and_never_shown() {
    for wrong in ["", &HEX[..30], &HEX[..33], &"+1".repeat(16), &"\u{e9}".repeat(16)] {
        assert!(EncryptionKey::from_hex("a", wrong).is_none(), "{wrong}");
    }
    assert_eq!(format!("{:?}", key("a", 32)), "Some(EncryptionKey(a))");
}
