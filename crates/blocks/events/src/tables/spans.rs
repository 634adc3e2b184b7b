//! The runs of settled messages above the floor of a cursor, and their stored form.

use outrigger_keyspace::{Corrupt, Stamp};

/// An inclusive range of stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first: Stamp,
    pub(crate) last: Stamp,
}

impl Span {
    /// One message.
    pub(crate) fn of(stamp: Stamp) -> Self {
        Self { first: stamp, last: stamp }
    }
}

/// The stored form of `spans`, which lie above `floor`, sorted and disjoint.
pub(crate) fn pack(floor: Stamp, spans: impl Iterator<Item = Span>) -> Vec<u64> {
    let mut packed = Vec::new();
    let mut before = floor.revision;
    for span in spans {
        for stamp in [span.first, span.last] {
            packed.push(stamp.revision - before);
            packed.push(stamp.index.into());
            before = stamp.revision;
        }
    }
    packed
}

/// The inverse of [`pack`].
pub(crate) fn unpack(floor: Stamp, packed: &[u64]) -> Result<Vec<Span>, Corrupt> {
    let (numbers, rest) = packed.as_chunks::<4>();
    if !rest.is_empty() {
        return Err(Corrupt("a run is cut short"));
    }

    let mut before = floor;
    let mut next = |revisions: u64, index: u64, strictly: bool| {
        let revision = before
            .revision
            .checked_add(revisions)
            .ok_or(Corrupt("the revision of a run overflows"))?;
        let index = u16::try_from(index).map_err(|_| Corrupt("an index is out of range"))?;
        let stamp = Stamp { revision, index };
        if stamp < before || (strictly && stamp == before) {
            return Err(Corrupt("runs out of order"));
        }
        before = stamp;
        Ok(stamp)
    };

    numbers
        .iter()
        .map(|&[a, b, c, d]| Ok(Span { first: next(a, b, true)?, last: next(c, d, false)? }))
        .collect()
}
