//! Fault injection into response bodies: bit corruption and bandwidth limits.

use crate::rng::Rng;
use outrigger_kernel::Mono;
use std::time::Duration;

/// Flips bits in a stream of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corruption {
    every: u32,
    rng: Rng,
    /// The number of bytes before the next corrupted byte.
    next: u64,
}

impl Corruption {
    pub(super) fn new(every: u32, seed: u64) -> Self {
        let mut new = Self { every: every.max(1), rng: Rng(seed), next: 0 };
        new.next = new.gap();
        new
    }

    /// A uniformly random gap of up to twice the mean, so that the corruption is not periodic.
    fn gap(&mut self) -> u64 {
        self.rng.next() % (2 * u64::from(self.every)).saturating_sub(1).max(1)
    }

    /// Corrupts the next bytes of the stream. Returns the number of flipped bits.
    pub fn apply(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0_usize;
        let mut flipped = 0;
        while let Some(byte) = usize::try_from(self.next).ok().and_then(|n| bytes.get_mut(at + n)) {
            *byte ^= 1 << (self.rng.next() % 8);
            at += self.next as usize + 1;
            flipped += 1;
            self.next = self.gap();
        }
        self.next -= (bytes.len() - at) as u64;
        flipped
    }
}

/// Limits the bandwidth of a stream of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub(super) bytes_per_s: u64,
    /// When the bytes so far would have been transferred at this bandwidth.
    due: Mono,
}

impl Pace {
    pub(super) fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), due: Mono(0) }
    }

    /// How long to delay the next `bytes` bytes.
    pub fn hold(&mut self, bytes: usize, now: Mono) -> Duration {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_s);
        let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.due = self.due.max(now).plus(takes);
        self.due.since(now)
    }
}
