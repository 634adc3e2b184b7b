//! Documents from the reference implementation decrypt, our own round-trip, and a changed or truncated document yields
//! only whole authentic segments. `make.go` in `tests/documents/` generated the files there.

use crate::{Cipher, CryptoError, Fetch, Head, Key, KeyFolder, KeySet, Keys, Wrapping, seal};
use bytes::{Bytes, BytesMut};
use outrigger_kernel::{Deadline, World, within};
use outrigger_sim::SimWorld;
use std::{fs, path::PathBuf, sync::Arc, time::Duration};

const FORMAT: &str = "dapr.io/enc/v1";
const SEGMENT: usize = 64 * 1024;

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/documents").join(name)
}

fn key(name: &str) -> Key {
    Key::parse(name, &fs::read(file(name)).unwrap()).unwrap()
}

fn letters(length: usize) -> Vec<u8> {
    (b'a'..=b'z').cycle().take(length).collect()
}

fn encrypted(plain: &[u8], key: &Key, wrapping: Wrapping, cipher: Cipher) -> Vec<u8> {
    let (head, mut segments) = seal(FORMAT, key, wrapping, cipher, "secret.key").unwrap();
    let mut all = head.to_vec();
    for piece in plain.chunks(50_000) {
        segments.push(piece);
        while let Some(segment) = segments.next_segment().unwrap() {
            all.extend(segment);
        }
    }
    all.extend(segments.finish().unwrap().unwrap_or_default());
    all
}

/// Decrypts `document` in pieces of `step` bytes. Also returns the plaintext that was produced before an error.
fn decrypted(
    document: &[u8],
    key: Option<&Key>,
    step: usize,
) -> (Vec<u8>, Result<(), CryptoError>) {
    let mut plain = Vec::new();
    let mut work = || {
        let mut pieces = document.chunks(step);
        let mut start = BytesMut::new();
        let head = loop {
            if let Some(head) = Head::take(FORMAT, &mut start)? {
                break head;
            }
            start.extend_from_slice(pieces.next().ok_or(CryptoError::Head("too short"))?);
        };

        let mut segments = head.open(key)?;
        for piece in [&start[..]].into_iter().chain(pieces) {
            segments.push(piece);
            while let Some(segment) = segments.next_segment()? {
                plain.extend(segment);
            }
        }
        plain.extend(segments.finish()?.unwrap_or_default());
        Ok(())
    };
    let ended = work();
    (plain, ended)
}

#[test]
fn documents_of_the_reference_implementation_decrypt() {
    for (name, with, length) in [
        ("short-3.enc", "secret.key", 3),
        ("long-65600.enc", "secret.key", 65_600),
        ("unnamed-26.enc", "private.pem", 26),
    ] {
        let document = fs::read(file(name)).unwrap();
        for step in [1, 700, document.len()] {
            let (plain, ended) = decrypted(&document, Some(&key(with)), step);
            assert_eq!((ended, plain == letters(length)), (Ok(()), true), "{name} by {step}");
        }
        let named = Head::take(FORMAT, &mut BytesMut::from(&document[..])).unwrap().unwrap();
        assert_eq!(named.key_name, if with == "secret.key" { with } else { "" });
    }
}

#[test]
fn every_length_round_trips() {
    let secret = key("secret.key");
    let public = key("public.pem");
    let private = key("private.pem");
    for length in [0, 1, SEGMENT - 1, SEGMENT, SEGMENT + 1, 2 * SEGMENT, 200_000] {
        let plain = letters(length);
        for cipher in [Cipher::AesGcm, Cipher::ChaCha20Poly1305] {
            let document = encrypted(&plain, &secret, Wrapping::Aes, cipher);
            let (back, ended) = decrypted(&document, Some(&secret), 9_999);
            assert_eq!((ended, back == plain), (Ok(()), true), "{length}");
        }
        let document = encrypted(&plain, &public, Wrapping::Rsa, Cipher::AesGcm);
        assert_eq!(decrypted(&document, Some(&private), SEGMENT), (plain, Ok(())));
        assert_eq!(decrypted(&document, Some(&public), SEGMENT).1, Err(CryptoError::Signature));
    }
}

#[test]
fn tampering_or_truncation_yields_whole_segments_and_an_error() {
    let secret = key("secret.key");
    let plain = letters(2 * SEGMENT + 100);
    let document = encrypted(&plain, &secret, Wrapping::Aes, Cipher::AesGcm);
    let head = document.len() - plain.len() - 3 * 16;
    let fails = |document: &[u8], what: &str| {
        let (given, ended) = decrypted(document, Some(&secret), 10_000);
        assert!(ended.is_err(), "{what}");
        assert!(given.len().is_multiple_of(SEGMENT) && plain.starts_with(&given), "{what}");
    };
    let ends = [head - 1, head + 16, head + SEGMENT, head + SEGMENT + 16, document.len() - 1];
    for at in ends.into_iter().chain((1..head).step_by(7)) {
        let mut changed = document.clone();
        changed[at] ^= 1;
        fails(&changed, &format!("changed at {at}"));
        fails(&document[..at], &format!("cut at {at}"));
    }

    let (first, rest) = document[head..].split_at(SEGMENT + 16);
    let (second, third) = rest.split_at(SEGMENT + 16);
    fails(&[&document[..head], second, first, third].concat(), "another order");
    fails(&[&document[..head], first, third].concat(), "one left out");
    fails(&[&document[..], b"x"].concat(), "something behind it");
    let other = Key::parse("other", &[7; 32]).unwrap();
    assert_eq!(decrypted(&document, Some(&other), 100), (Vec::new(), Err(CryptoError::Signature)));
    assert_eq!(decrypted(&document, None, 100), (Vec::new(), Err(CryptoError::Signature)));
    for nonsense in [&b""[..], b"hello", b"dapr.io/enc/v1\n{}\nx\n", &[b'\n'; 70_000]] {
        assert!(matches!(decrypted(nonsense, None, 100).1, Err(CryptoError::Head(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn keys_load_from_folders_and_key_sets() {
    let folder = KeyFolder::open(&file("")).unwrap();
    let document = fs::read(file("unnamed-26.enc")).unwrap();
    for name in ["private.pem", "/private.pem"] {
        assert_eq!(decrypted(&document, folder.find(name).await.ok().as_ref(), 999).1, Ok(()));
    }
    for name in ["none", "", "../documents/private.pem", "make.go", "keys.json"] {
        let found = folder.find(name).await;
        let wraps =
            found.is_ok_and(|key| seal(FORMAT, &key, Wrapping::Aes, Cipher::AesGcm, "").is_ok());
        assert!(!wraps, "{name}");
    }

    let json = Bytes::from(fs::read(file("keys.json")).unwrap());
    KeySet::check(&json).unwrap();
    let fetch: Fetch = Arc::new(move || Box::pin(std::future::ready(Ok(json.clone()))));
    let set = KeySet::new(fetch, Duration::MAX, SimWorld::new(1));
    assert_eq!(decrypted(&document, set.find("private").await.ok().as_ref(), 999).1, Ok(()));
    let short = fs::read(file("short-3.enc")).unwrap();
    assert_eq!(decrypted(&short, set.find("secret").await.ok().as_ref(), 999).0, b"abc");
    let public = set.find("public").await.unwrap();
    let sealed = encrypted(b"abc", &public, Wrapping::Rsa, Cipher::AesGcm);
    assert_eq!(decrypted(&sealed, Some(&key("private.pem")), 999).0, b"abc");
    assert!(set.find("none").await.is_err());

    let short = Key::parse("short", &[7; 16]).unwrap();
    let refused = seal(FORMAT, &short, Wrapping::Aes, Cipher::AesGcm, "").unwrap_err();
    assert!(refused.to_string().contains("32 bytes"), "{refused}");
    let private = set.find("private").await.unwrap();
    assert!(seal(FORMAT, &private, Wrapping::Aes, Cipher::AesGcm, "").is_err());
    assert!(Wrapping::parse("A256CBC-NOPAD").is_err() && Wrapping::parse("rsa").is_ok());
    for (name, content) in [("a.json", "{}"), ("a.pem", "x"), ("a", ""), ("b", r#"{"kty":"EC"}"#)] {
        assert!(Key::parse(name, content.as_bytes()).is_err(), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn cached_keys_are_served_while_a_fetch_hangs() {
    let world: Arc<dyn World> = SimWorld::new(1);
    let server = Arc::new(tokio::sync::Mutex::new(fs::read(file("keys.json")).unwrap()));
    let served = Arc::clone(&server);
    let fetch: Fetch = Arc::new(move || {
        let served = Arc::clone(&served);
        Box::pin(async move { Ok(Bytes::from(served.lock().await.clone())) })
    });
    let fresh_for = Duration::from_mins(10);
    let set = KeySet::new(fetch, fresh_for, Arc::clone(&world));
    set.find("secret").await.unwrap();

    let mut hanging = server.lock().await;
    world.sleep(fresh_for).await;
    let deadline = Deadline::after(&*world, Duration::from_secs(2));
    for _ in 0..10 {
        within(&*world, deadline, set.find("secret")).await.unwrap().unwrap();
    }

    // The late response is still used, and has withdrawn the key.
    *hanging = br#"{"keys": []}"#.to_vec();
    drop(hanging);
    world.sleep(Duration::from_secs(1)).await;
    assert!(set.find("secret").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_do_not_get_a_withdrawn_key() {
    let keys = Bytes::from(fs::read(file("keys.json")).unwrap());
    let (content, read) = tokio::sync::watch::channel(keys);
    let fetch: Fetch = Arc::new(move || Box::pin(std::future::ready(Ok(read.borrow().clone()))));
    let set = KeySet::new(fetch, Duration::ZERO, SimWorld::new(1));
    set.find("secret").await.unwrap();

    content.send(Bytes::from_static(br#"{"keys": []}"#)).unwrap();
    let (first, second) = tokio::join!(set.find("secret"), set.find("secret"));
    assert!(first.is_err() && second.is_err());
}
