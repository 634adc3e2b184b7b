//! A shared memory limit for all buffered bodies: of requests while they are read and processed, of responses until they
//! are sent.
//!
//! Each body has its own size limit; this one is for many of them at once, from clients that send or read slowly.
//! Proxied bodies are not counted, as little of them is in memory at a time.

use crate::{
    errors::{Fault, catalogue},
    reply::{COUNTED_FROM, Whole},
};
use bytes::Bytes;
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The limit, and the bytes in use. Shared by all apps of a process.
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
    /// A limit of `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max, used: AtomicUsize::new(0) }
    }
}

/// The memory reserved for one body; released when dropped.
#[derive(Debug)]
pub(crate) struct Reservation<M: Deref<Target = BodyMemory>> {
    memory: M,
    bytes: AtomicUsize,
}

impl<M: Deref<Target = BodyMemory>> Reservation<M> {
    /// An empty reservation.
    pub(crate) fn empty(memory: M) -> Self {
        Self { memory, bytes: AtomicUsize::new(0) }
    }

    /// Grows the reservation to `bytes`, or fails if that exceeds the limit. The only body in memory may exceed it.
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

impl<M: Deref<Target = BodyMemory>> Drop for Reservation<M> {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        if bytes > 0 {
            self.memory.used.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// Wraps the content so that it is counted until the last of it is sent.
pub(crate) fn held(memory: &Arc<BodyMemory>, Whole(content): Whole) -> Result<Bytes, Fault> {
    Ok(match ResponseReservation::new(memory, content.len())? {
        Some(sending) => sending.part(content),
        None => content,
    })
}

/// The reservation for a response, held until the last of its parts is sent.
#[derive(Clone, Debug)]
pub(crate) struct ResponseReservation {
    _held: Arc<Reservation<Arc<BodyMemory>>>,
}

impl ResponseReservation {
    /// Reserves `bytes` for a response; `None` if it is too small to be counted.
    pub(crate) fn new(memory: &Arc<BodyMemory>, bytes: usize) -> Result<Option<Self>, Fault> {
        if bytes < COUNTED_FROM {
            return Ok(None);
        }
        let held = Reservation::empty(Arc::clone(memory));
        held.grow_to(bytes)?;
        Ok(Some(Self { _held: Arc::new(held) }))
    }

    /// Wraps a part of the response so that it holds the reservation.
    pub(crate) fn part(&self, content: Bytes) -> Bytes {
        struct Part {
            content: Bytes,
            _sending: ResponseReservation,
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
    use super::{BodyMemory, Reservation, held};
    use crate::reply::Whole;
    use std::{sync::Arc, sync::atomic::Ordering};

    const MANY: usize = 40_000;

    #[test]
    fn all_bodies_share_one_limit() {
        let memory = Arc::new(BodyMemory::new(100_000));
        let upload = Reservation::empty(&*memory);
        for bytes in [100, 20_000, MANY] {
            upload.grow_to(bytes).unwrap();
        }
        let response = held(&memory, Whole(vec![1; MANY].into())).unwrap();
        let refused = held(&memory, Whole(vec![1; MANY].into())).unwrap_err();
        assert_eq!((refused.http().as_u16(), refused.code()), (503, "ERR_BODY_MEMORY"));

        // A response counts until its last slice is dropped.
        let rest = response.slice(MANY - 1..);
        drop(response);
        assert!(upload.grow_to(2 * MANY).is_err());
        drop(rest);
        upload.grow_to(2 * MANY).unwrap();
        drop(upload);
        assert_eq!(memory.used.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_single_body_may_exceed_the_limit() {
        let memory = BodyMemory::new(1);
        let alone = Reservation::empty(&memory);
        alone.grow_to(10 * MANY).unwrap();
        assert!(Reservation::empty(&memory).grow_to(MANY).is_err());
    }
}
