//! All that is in memory of a lane's spilled messages: their stamps and sizes, in the order of the log.
//!
//! There may be millions, so they are packed into chunks, at about six bytes each. A message is three varints: its revision
//! less that of the message before, its index, and its size. Appending and taking the first are cheap. Anything else
//! unpacks one chunk.

use outrigger_keyspace::Stamp;
use prost::encoding::{decode_varint, encode_varint};
use std::{collections::VecDeque, iter};

const CHUNK_BYTES: usize = 256;
/// The longest varints of a revision, an index and a size.
const MESSAGE_BYTES_MAX: usize = 10 + 3 + 10;

/// A message's stamp and size.
type Spilled = (Stamp, usize);

#[derive(Default)]
pub(super) struct SpilledQueue {
    /// None of them is empty.
    chunks: VecDeque<Chunk>,
    len: usize,
}

struct Chunk {
    /// The revision that the first message's is relative to.
    base: u64,
    last: Stamp,
    packed: Vec<u8>,
}

impl SpilledQueue {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn first(&self) -> Option<Stamp> {
        let (stamp, _) = self.chunks.front()?.messages().next()?;
        Some(stamp)
    }

    pub(super) fn contains(&self, stamp: Stamp) -> bool {
        let chunk = self.chunks.get(self.chunk_for(stamp));
        chunk.is_some_and(|chunk| chunk.messages().any(|(other, _)| other == stamp))
    }

    pub(super) fn insert(&mut self, stamp: Stamp, bytes: usize) {
        self.len += 1;
        let at = self.chunk_for(stamp);
        let Some(chunk) = self.chunks.remove(at) else {
            append(&mut self.chunks, (stamp, bytes));
            return;
        };

        let mut messages: Vec<Spilled> = chunk.messages().collect();
        messages.insert(messages.partition_point(|(other, _)| *other < stamp), (stamp, bytes));
        // A chunk that overflows is halved, or each further message would get a chunk of its own.
        let parts = if chunk.is_full() { 2 } else { 1 };
        let mut repacked = VecDeque::new();
        for part in messages.chunks(messages.len().div_ceil(parts)) {
            repacked.push_back(Chunk::new(part[0].0));
            for message in part {
                append(&mut repacked, *message);
            }
        }
        for chunk in repacked.into_iter().rev() {
            self.chunks.insert(at, chunk);
        }
    }

    pub(super) fn pop_first(&mut self) -> Option<Spilled> {
        let chunk = self.chunks.front_mut()?;
        let mut rest = &chunk.packed[..];
        let message = unpack(&mut chunk.base, &mut rest)?;
        let length = chunk.packed.len() - rest.len();
        chunk.packed.drain(..length);
        if chunk.packed.is_empty() {
            self.chunks.pop_front();
        }
        self.len -= 1;
        Some(message)
    }

    /// The index of the first chunk that reaches `stamp`; the number of chunks if none does.
    fn chunk_for(&self, stamp: Stamp) -> usize {
        self.chunks.partition_point(|chunk| chunk.last < stamp)
    }
}

impl Chunk {
    /// An empty chunk that will begin with `first`.
    fn new(first: Stamp) -> Self {
        Self { base: first.revision, last: first, packed: Vec::new() }
    }

    fn is_full(&self) -> bool {
        self.packed.len() + MESSAGE_BYTES_MAX > CHUNK_BYTES
    }

    fn messages(&self) -> impl Iterator<Item = Spilled> {
        let mut revision = self.base;
        let mut rest = &self.packed[..];
        iter::from_fn(move || unpack(&mut revision, &mut rest))
    }
}

/// Adds a message that is not before any in `chunks`.
fn append(chunks: &mut VecDeque<Chunk>, (stamp, bytes): Spilled) {
    if chunks.back().is_none_or(Chunk::is_full) {
        chunks.push_back(Chunk::new(stamp));
    }
    let Some(chunk) = chunks.back_mut() else { return };
    for number in [stamp.revision - chunk.last.revision, stamp.index.into(), bytes as u64] {
        encode_varint(number, &mut chunk.packed);
    }
    chunk.last = stamp;
}

/// Takes a message off `packed`, and advances `revision` from that of the message before to its own. `None` at the end.
fn unpack(revision: &mut u64, packed: &mut &[u8]) -> Option<Spilled> {
    if packed.is_empty() {
        return None;
    }
    *revision += decode_varint(packed).ok()?;
    let index = u16::try_from(decode_varint(packed).ok()?).ok()?;
    let bytes = usize::try_from(decode_varint(packed).ok()?).ok()?;
    Some((Stamp { revision: *revision, index }, bytes))
}

#[cfg(test)]
mod tests {
    use super::{Chunk, SpilledQueue};
    use outrigger_kernel::World;
    use outrigger_keyspace::Stamp;
    use outrigger_sim::SimWorld;
    use std::collections::BTreeMap;

    #[tokio::test]
    async fn the_queue_agrees_with_an_ordered_map() {
        for seed in 0..10 {
            let world = SimWorld::new(seed);
            let mut queue = SpilledQueue::default();
            let mut model = BTreeMap::new();
            for step in 0..3_000 {
                // Mostly at the end, and with gaps of all lengths.
                let number =
                    if world.random().is_multiple_of(4) { world.random() % 3_000 } else { step };
                let index = [0, 1, 200, u16::MAX][world.random() as usize % 4];
                let stamp = Stamp { revision: (number / 3) << (seed * 6), index };
                assert_eq!(queue.contains(stamp), model.contains_key(&stamp));

                if world.random().is_multiple_of(5) {
                    assert_eq!(queue.pop_first(), model.pop_first());
                } else if !queue.contains(stamp) {
                    let bytes = world.random() as usize >> (world.random() % 32);
                    queue.insert(stamp, bytes);
                    model.insert(stamp, bytes);
                }
                assert_eq!(queue.first(), model.keys().next().copied());
                assert_eq!(queue.len(), model.len());
            }
            assert!(std::iter::from_fn(|| queue.pop_first()).eq(model));
            assert!(queue.is_empty());
        }
    }

    #[test]
    fn a_message_takes_about_six_bytes() {
        const MESSAGES: u64 = 100_000;
        for per_commit in [1, 1_000] {
            let mut queue = SpilledQueue::default();
            for number in 0..MESSAGES {
                let index = (number % per_commit) as u16;
                queue.insert(Stamp { revision: number / per_commit * 3, index }, 500);
            }
            let chunk_bytes = |chunk: &Chunk| size_of::<Chunk>() + chunk.packed.capacity();
            let bytes: usize = queue.chunks.iter().map(chunk_bytes).sum();
            assert!((bytes as u64) < 7 * MESSAGES, "{bytes} with {per_commit} in a commit");
        }
    }
}
