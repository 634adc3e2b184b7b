//! A shared memory limit for all buffered bodies: of requests while they are read and processed, of responses until they
//! are sent.
//!
//! Each body has a limit of its own; this is for many of them at once, from clients that send or read slowly. Bodies that are
//! only passed on count nowhere, as little of them is here at a time.

use crate::errors::{Fault, catalogue};
use bytes::Bytes;
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Smaller bodies are not counted: the number of connections bounds them.
const COUNTED_FROM: usize = 16 * 1024;

/// The bound, and what is held. Shared by all apps of a process.
#[derive(Debug)]
pub struct BodyMemory {
    max: usize,
    used: AtomicUsize,
}

impl Default for BodyMemory {
    fn default() -> Self {
        Self::new(512 * 1024 * 1024)
    }
}

impl BodyMemory {
    /// Room for `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max, used: AtomicUsize::new(0) }
    }
}

/// What one body takes, until it is dropped.
#[derive(Debug)]
pub(crate) struct Held<M: Deref<Target = BodyMemory>> {
    memory: M,
    bytes: AtomicUsize,
}

impl<M: Deref<Target = BodyMemory>> Held<M> {
    /// Nothing yet.
    pub(crate) fn nothing(memory: M) -> Self {
        Self { memory, bytes: AtomicUsize::new(0) }
    }

    /// The body has grown to `bytes`. A body that is alone may be as large as its own limit says.
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), Fault> {
        if bytes < COUNTED_FROM {
            return Ok(());
        }
        let more = bytes.saturating_sub(self.bytes.load(Ordering::Relaxed));
        let used = self.memory.used.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        if used > bytes && used > self.memory.max {
            self.memory.used.fetch_sub(more, Ordering::Relaxed);
            let message = "too many large bodies are held in memory at the moment";
            let fault = Fault::new(&catalogue::BODY_MEMORY, message);
            return Err(fault.retry_after(Duration::from_secs(1)));
        }
        self.bytes.fetch_add(more, Ordering::Relaxed);
        Ok(())
    }
}

impl<M: Deref<Target = BodyMemory>> Drop for Held<M> {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        if bytes > 0 {
            self.memory.used.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// The content of an answer, in its extensions: for [`held`], which knows of the bound.
#[derive(Clone, Debug)]
pub(crate) struct Whole(pub(crate) Bytes);

impl Whole {
    /// `None` for content that does not count.
    pub(crate) fn of(content: &Bytes) -> Option<Self> {
        (content.len() >= COUNTED_FROM).then(|| Self(content.clone()))
    }
}

/// The content, counted until the last of it is sent.
pub(crate) fn held(memory: &Arc<BodyMemory>, Whole(content): Whole) -> Result<Bytes, Fault> {
    Ok(match Sending::new(memory, content.len())? {
        Some(sending) => sending.part(content),
        None => content,
    })
}

/// What an answer takes until the last of its parts is sent.
#[derive(Clone, Debug)]
pub(crate) struct Sending {
    _held: Arc<Held<Arc<BodyMemory>>>,
}

impl Sending {
    /// For an answer of `bytes`; `None` for one that does not count.
    pub(crate) fn new(memory: &Arc<BodyMemory>, bytes: usize) -> Result<Option<Self>, Fault> {
        if bytes < COUNTED_FROM {
            return Ok(None);
        }
        let held = Held::nothing(Arc::clone(memory));
        held.grow_to(bytes)?;
        Ok(Some(Self { _held: Arc::new(held) }))
    }

    /// A part of the answer.
    pub(crate) fn part(&self, content: Bytes) -> Bytes {
        struct Part {
            content: Bytes,
            _sending: Sending,
        }

        impl AsRef<[u8]> for Part {
            fn as_ref(&self) -> &[u8] {
                &self.content
            }
        }

        Bytes::from_owner(Part { content, _sending: self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::{BodyMemory, Held, Whole, held};
    use std::{sync::Arc, sync::atomic::Ordering};

    const MANY: usize = 40_000;

    #[test]
    fn many_bodies_have_one_bound() {
        let memory = Arc::new(BodyMemory::new(100_000));
        let upload = Held::nothing(&*memory);
        for bytes in [100, 20_000, MANY] {
            upload.grow_to(bytes).unwrap();
        }
        let answer = held(&memory, Whole(vec![1; MANY].into())).unwrap();
        let refused = held(&memory, Whole(vec![1; MANY].into())).unwrap_err();
        assert_eq!((refused.http().as_u16(), refused.code()), (503, "ERR_BODY_MEMORY"));
        // What is still being sent counts until its receiver has all of it.
        let rest = answer.slice(MANY - 1..);
        drop(answer);
        assert!(upload.grow_to(2 * MANY).is_err());
        drop(rest);
        upload.grow_to(2 * MANY).unwrap();
        drop(upload);
        assert_eq!(memory.used.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_alone_may_be_larger() {
        let memory = BodyMemory::new(1);
        let alone = Held::nothing(&memory);
        alone.grow_to(10 * MANY).unwrap();
        assert!(Held::nothing(&memory).grow_to(MANY).is_err());
    }
}
