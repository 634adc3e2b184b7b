//! The stored form of an encrypted value: a zero byte, and then an [`Envelope`].
//!
//! No protocol buffer begins with that byte. So plain values need no mark, and a release that knows no encryption fails to read the
//! row and tries again later, where it would otherwise replay an empty history.

use super::{
    component::{Storage, key_id},
    error::VaultError,
    payload::{Form, HasPayload},
};
use crate::{
    record::{Instance, Sealed},
    tables::Message,
};
use bytes::Bytes;
use outrigger_cipher::{EncryptionKey, PublicKey};
use outrigger_keyspace::{Corrupt, Record, StoreFault};

const SEALED: u8 = 0;

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Envelope {
    /// The record without its payload; empty for [`Form::Whole`].
    #[prost(bytes = "bytes", tag = "1")]
    readable: Bytes,
    #[prost(message, required, tag = "2")]
    sealed: Sealed,
}

impl Sealed {
    /// Fails if a record or a message has been read without its `payload`.
    pub(crate) fn refuse(payload: Option<&Self>) -> Result<(), StoreFault> {
        payload.map_or(Ok(()), |sealed| Err(sealed.key_missing().into()))
    }

    fn key_missing(&self) -> VaultError {
        VaultError::KeyMissing(self.key_name.clone())
    }

    /// `None` if `storage` lacks the key.
    fn open(&self, storage: &Storage) -> Result<Option<Bytes>, Corrupt> {
        let Some(key) = storage.key(self.key_id) else { return Ok(None) };
        let plain = if self.is_from_public_key {
            key.open_from_public_key(&self.ciphertext)
        } else {
            key.open(&self.ciphertext)
        };
        plain.map(Some).ok_or(Corrupt("an encrypted value of a workflow does not match its tag"))
    }
}

/// How this process encrypts the rows of one app.
pub(crate) struct Sealer {
    pub(crate) name: String,
    pub(super) public_key: PublicKey,
    /// The key itself, which is much faster, if this process has it.
    pub(crate) key: Option<EncryptionKey>,
}

impl Sealer {
    fn seal(&self, plain: &[u8]) -> Result<Sealed, VaultError> {
        let ciphertext = match &self.key {
            Some(key) => key.seal(plain),
            None => self.public_key.seal(plain),
        };
        Ok(Sealed {
            key_id: key_id(self.public_key),
            key_name: self.name.clone(),
            is_from_public_key: self.key.is_none(),
            ciphertext: ciphertext.ok_or(VaultError::Cipher)?.into(),
            terms: Vec::new(),
        })
    }
}

pub(super) fn is_sealed(stored: &[u8]) -> bool {
    stored.first() == Some(&SEALED)
}

impl Envelope {
    fn read(stored: &Bytes) -> Result<Self, Corrupt> {
        Self::decode_record(stored.slice(1..))
    }

    fn stored(&self) -> Bytes {
        with_first_byte(SEALED, self)
    }
}

/// The encoding of `message` after `byte`.
pub(super) fn with_first_byte(byte: u8, message: &impl prost::Message) -> Bytes {
    [&[byte][..], &message.encode_to_vec()].concat().into()
}

/// The id and the name of the key that `stored` needs; `None` if it is not encrypted.
pub(super) fn needed_key(stored: &Bytes) -> Result<Option<(u64, String)>, Corrupt> {
    if !is_sealed(stored) {
        return Ok(None);
    }
    let Sealed { key_id, key_name, .. } = Envelope::read(stored)?.sealed;
    Ok(Some((key_id, key_name)))
}

/// The stored form of `value`, in a row of an app that is encrypted with `sealer`, or else not at all.
pub(super) fn seal(
    form: Form,
    value: &Bytes,
    sealer: Option<&Sealer>,
) -> Result<Bytes, VaultError> {
    match (form, sealer) {
        // It has passed through another view.
        _ if is_sealed(value) => Ok(value.clone()),
        (Form::Record, _) => seal_payload::<Instance>(value, sealer),
        (Form::Message, _) => seal_payload::<Message>(value, sealer),
        (Form::Whole, Some(sealer)) => {
            Ok(Envelope { readable: Bytes::new(), sealed: sealer.seal(value)? }.stored())
        }
        (Form::Whole, None) => Ok(value.clone()),
    }
}

fn seal_payload<R: HasPayload>(
    value: &Bytes,
    sealer: Option<&Sealer>,
) -> Result<Bytes, VaultError> {
    let mut record = R::decode_record(value.clone())?;
    let terms = record.terms();
    let payload = record.take_payload()?;
    let has_payload = payload != R::Payload::default();
    let sealed = match (record.sealed().take(), sealer) {
        // The new payload would replace one that this process has never seen.
        (Some(hidden), _) if has_payload => return Err(hidden.key_missing()),
        (Some(hidden), _) => *hidden,
        (None, Some(sealer)) if has_payload => {
            Sealed { terms, ..sealer.seal(&payload.encode_record())? }
        }
        (None, _) => return Ok(value.clone()),
    };
    Ok(Envelope { readable: record.encode_record(), sealed }.stored())
}

/// A value that was stored encrypted.
pub(super) enum Opened {
    /// As it was written.
    Whole(Bytes),
    /// A record or a message whose payload is still encrypted, in its field `sealed`.
    WithoutPayload(Bytes),
}

/// Decrypts `stored`, which [is sealed](is_sealed).
pub(super) fn open(form: Form, stored: &Bytes, storage: &Storage) -> Result<Opened, VaultError> {
    let envelope = Envelope::read(stored)?;
    let plain = envelope.sealed.open(storage)?;
    match form {
        Form::Record => Ok(open_payload::<Instance>(envelope, plain)?),
        Form::Message => Ok(open_payload::<Message>(envelope, plain)?),
        Form::Whole => plain.map(Opened::Whole).ok_or_else(|| envelope.sealed.key_missing()),
    }
}

fn open_payload<R: HasPayload>(
    envelope: Envelope,
    plain: Option<Bytes>,
) -> Result<Opened, Corrupt> {
    let mut record = R::decode_record(envelope.readable)?;
    let Some(plain) = plain else {
        *record.sealed() = Some(Box::new(envelope.sealed));
        return Ok(Opened::WithoutPayload(record.encode_record()));
    };
    record.restore_payload(R::Payload::decode_record(plain)?);
    Ok(Opened::Whole(record.encode_record()))
}

/// What is to happen to a row.
pub(crate) enum Verdict {
    Current,
    Rewrite(Bytes),
    /// It needs the key with this name.
    Unreadable(String),
}

/// What `stored` needs to be as a write with `sealer` would store it.
pub(crate) fn judge(
    form: Form,
    stored: &Bytes,
    storage: &Storage,
    sealer: Option<&Sealer>,
) -> Result<Verdict, VaultError> {
    let plain = match needed_key(stored)? {
        None => stored.clone(),
        Some((id, _)) if sealer.is_some_and(|sealer| key_id(sealer.public_key) == id) => {
            return Ok(Verdict::Current);
        }
        Some((_, name)) => match open(form, stored, storage) {
            Ok(Opened::Whole(plain)) => plain,
            Ok(Opened::WithoutPayload(_)) | Err(VaultError::KeyMissing(_)) => {
                return Ok(Verdict::Unreadable(name));
            }
            Err(error) => return Err(error),
        },
    };
    let wanted = seal(form, &plain, sealer)?;
    Ok(if wanted == stored { Verdict::Current } else { Verdict::Rewrite(wanted) })
}
