//! Crash recovery of the write-ahead log: replay, truncation of a torn tail, and detection of corruption.
//!
//! From the index's checkpoint on, every frame that chains on the previous frame is replayed; the question is how to
//! interpret the place where the chain ends.
//!
//! ```text
//!   | frame | frame | ????? | frame, durable before here | ...      torn: writes that no sync had confirmed; cut
//!   | frame | frame | ????? | frame, durable after here  | ...      damage: that was on disk, and is not any more; refused
//! ```
//!
//! Each frame records how far the segment was known to be on disk when the frame was written. So the bytes where the
//! chain ends are damage exactly when some valid frame after them records that they were on disk; a search to the end
//! of the log finds it. To distinguish a damaged last frame from a torn one therefore takes a frame after it: the mark
//! that is written when the log is idle, or the synced close frame.
//!
//! A segment ends with a turn frame, which is synced before anything is written to the next segment. So a segment whose
//! chain ends without a turn frame is the last, and the preallocated segments after it must be unused. That also
//! distinguishes a lost file from a file that never existed.
//!
//! A torn tail is made harmless: it is zeroed as far as it can be distinguished from the leftovers of an earlier use of
//! the file, which never match this segment's salt. And the first frame written afterwards holds a random number, so
//! that even a sector from before the crash that appears late chains on nothing.
//!
//! The data that was read, file names included, may be only in the page cache. So everything is synced once before it
//! is trusted. A sync alone is not enough: if a sync failed in an earlier process, the system marks the unwritten pages
//! as clean, keeps serving them and never retries. So the frames that no later frame records as durable are written
//! again first.

use super::{
    LogError, Opened, Position,
    frame::{self, Header, Kind},
    segment::{self, FRAMES_START, PIECE_BYTES, SegmentReader},
    walk::{Walker, frame_at, remains, search, search_claims},
};
use crate::planted::{self, Bug};
use outrigger_kernel::disk::{Disk, DiskFile};
use outrigger_keyspace::{Committed, sequencer::Plan};
use std::{collections::BTreeMap, sync::Arc};

/// Segments' numbers and the sizes of their files.
pub(crate) type SegmentSizes = BTreeMap<u64, u64>;

/// A log that was read to its end, and cut there.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) opened: Opened,
    /// The segment in which it ends.
    pub(crate) segment: SegmentReader,
    pub(crate) end: Position,
    pub(crate) begun: SegmentSizes,
    pub(crate) ready: SegmentSizes,
}

/// Replays the log from `from` on to `visit`; it is on disk when this returns. The disk is changed only if the log is
/// undamaged.
pub(crate) fn recover<E: From<LogError>>(
    disk: &Arc<dyn Disk>,
    store_id: [u8; 16],
    from: Position,
    visit: &mut dyn FnMut(Plan) -> Result<(), E>,
    visit_record: &mut dyn FnMut(&[u8]),
) -> Result<Recovered, E> {
    let ReadLog { files, mut walker, opened, cut, unsynced } =
        read(disk, store_id, from, visit, visit_record)?;
    for file in &files.unfinished {
        disk.remove(file).map_err(LogError::io(file))?;
    }
    if let Some(cut) = cut
        && !planted::is(Bug::LeaveTornTail)
    {
        cut.apply()?;
    }

    if !planted::is(Bug::ShowUnsyncedTail) {
        make_durable(&**disk, &mut walker, &unsynced)?;
    }
    let (begun, ready) = files.sizes(&**disk, walker.at.segment)?;
    Ok(Recovered { opened, end: walker.at, segment: walker.segment, begun, ready })
}

/// Verifies a log that is not open, from the oldest retained segment, and changes nothing. It must contain
/// `checkpoint`.
///
/// # Errors
/// If the log could not be opened, or if the retained history before the checkpoint is damaged.
pub(crate) fn verify(
    disk: &Arc<dyn Disk>,
    store_id: [u8; 16],
    checkpoint: Position,
) -> Result<Opened, LogError> {
    let ignore_plan = &mut |_| Ok::<_, LogError>(());
    read(disk, store_id, checkpoint, ignore_plan, &mut |_| ())?;
    let number = Files::list(&**disk, checkpoint)?.numbers.first().copied();
    let start = Position { offset: FRAMES_START, ..checkpoint };
    let mut oldest = Position { segment: number.unwrap_or(start.segment), ..start };
    let mut segment = SegmentReader::open(&**disk, store_id, oldest.segment)?;
    oldest.chain = match frame_at(&mut segment, FRAMES_START)? {
        Some(first) => first.previous,
        None if oldest.segment == checkpoint.segment => checkpoint.chain,
        None => {
            let what = "the segment should begin with a frame";
            return Err(LogError::damaged(segment.name, FRAMES_START, what));
        }
    };
    Ok(read(disk, store_id, oldest, ignore_plan, &mut |_| ())?.opened)
}

/// The result of reading a log, before any repair.
struct ReadLog {
    files: Files,
    /// Positioned at the end of the chain.
    walker: Walker,
    opened: Opened,
    /// The torn tail, if any.
    cut: Option<Cut>,
    /// The frames that are not known to be on disk.
    unsynced: UnsyncedTail,
}

/// The last frames of a log: the process that wrote them may have died before they were synced. All frames of a segment
/// are on disk once something was written to the next segment.
#[derive(Clone, Copy)]
struct UnsyncedTail {
    /// The segment that holds the frames.
    segment: u64,
    /// The offset at which the first frame begins.
    from: u64,
    /// The offset at which the last frame ends.
    to: u64,
}

fn read<E: From<LogError>>(
    disk: &Arc<dyn Disk>,
    store_id: [u8; 16],
    from: Position,
    visit: &mut dyn FnMut(Plan) -> Result<(), E>,
    visit_record: &mut dyn FnMut(&[u8]),
) -> Result<ReadLog, E> {
    let files = Files::list(&**disk, from)?;
    let mut walker = walk_to(disk, store_id, from)?;
    let mut opened = Opened::default();
    let mut closed = false;
    let mut unsynced = UnsyncedTail { segment: from.segment, from: from.offset, to: from.offset };
    while let Some(header) = walker.peek()? {
        closed = header.kind == Kind::Close;
        if header.kind == Kind::Plans {
            replay_plans(&mut walker, &header, &mut opened, visit)?;
        } else if header.kind == Kind::Record {
            visit_record(walker.payload(&header)?);
        }

        opened.bytes += header.frame_bytes() as u64;
        if unsynced.segment != walker.at.segment {
            let Position { segment, offset, .. } = walker.at;
            unsynced = UnsyncedTail { segment, from: offset, to: offset };
        }
        unsynced.from = unsynced.from.max(header.durable.min(walker.at.offset));
        walker.pass(&header);
        unsynced.to = walker.at.offset;
        if header.kind == Kind::Turn {
            walker.turn()?;
        }
    }

    let cut = end(&mut walker, files.last)?;
    opened.torn_bytes = cut.as_ref().map_or(0, |cut| cut.bytes);
    opened.clean = closed && opened.torn_bytes == 0;
    let end = walker.at.segment;
    opened.segments = files.numbers.iter().filter(|number| **number <= end).count();
    Ok(ReadLog { files, walker, opened, cut, unsynced })
}

/// The files of a log.
struct Files {
    numbers: Vec<u64>,
    last: u64,
    unfinished: Vec<String>,
}

impl Files {
    fn list(disk: &dyn Disk, from: Position) -> Result<Self, LogError> {
        let names = disk.list().map_err(LogError::io("the folder"))?;
        let mut numbers: Vec<u64> =
            names.iter().filter_map(|name| segment::number_of(name)).collect();
        numbers.sort_unstable();
        let last = numbers.last().copied().unwrap_or(0);
        if last < from.segment {
            return Err(LogError::short(segment::name(from.segment), 0, from));
        }

        let first = numbers.first().copied().unwrap_or(0).min(from.segment);
        for (expected, number) in (first..).zip(&numbers) {
            if *number != expected {
                return Err(LogError::Missing { file: segment::name(expected) });
            }
        }
        let unfinished = names.into_iter().filter(|name| segment::is_unfinished(name)).collect();
        Ok(Self { numbers, last, unfinished })
    }

    /// The sizes of the segments up to `end`, and of the later segments, which hold no frames.
    fn sizes(&self, disk: &dyn Disk, end: u64) -> Result<(SegmentSizes, SegmentSizes), LogError> {
        let mut begun = BTreeMap::new();
        for number in &self.numbers {
            let name = segment::name(*number);
            let size = disk.open(&name).and_then(|file| file.length());
            begun.insert(*number, size.map_err(LogError::io(name))?);
        }
        let ready = begun.split_off(&(end + 1));
        Ok((begun, ready))
    }
}

/// A walker at `from`, after verifying the earlier frames of its segment.
fn walk_to(disk: &Arc<dyn Disk>, store_id: [u8; 16], from: Position) -> Result<Walker, LogError> {
    let start = Position { offset: FRAMES_START, ..from };
    let mut walker = Walker::new(Arc::clone(disk), store_id, start)?;
    let first = frame_at(&mut walker.segment, FRAMES_START)?;
    if from.offset == FRAMES_START {
        return Ok(walker);
    }

    walker.at.chain = first.map_or(0, |first| first.previous);
    while walker.at.offset < from.offset {
        let Some(header) = walker.peek()? else {
            let at = walker.at.offset;
            let tail = Tail::of(&mut walker.segment, at)?;
            tail.fail_if_claimed_durable(&walker.segment, at)?;
            let name = &walker.segment.name;
            let what = "the frame here is not the one that was written, and the index says that it was on disk";
            return Err(match tail.end {
                Some(_) => LogError::damaged(name, at, what),
                None => LogError::short(name, at, from),
            });
        };
        walker.pass(&header);
    }

    if walker.at != from {
        let what =
            "the index does not belong to this log: its checkpoint is not where a frame ends";
        return Err(LogError::damaged(&walker.segment.name, from.offset, what));
    }
    Ok(walker)
}

fn replay_plans<E: From<LogError>>(
    walker: &mut Walker,
    header: &Header,
    opened: &mut Opened,
    visit: &mut dyn FnMut(Plan) -> Result<(), E>,
) -> Result<(), E> {
    /// Distinguishes errors in the bytes from errors of the visitor.
    enum Stop<E> {
        Bytes(crate::record::Malformed),
        Order(Committed),
        Visit(E),
    }
    impl<E> From<crate::record::Malformed> for Stop<E> {
        fn from(malformed: crate::record::Malformed) -> Self {
            Self::Bytes(malformed)
        }
    }

    let offset = walker.at.offset;
    let payload = walker.payload(header)?;
    let read = frame::decode_plans(payload, header.revision, &mut |plan| {
        let committed = plan.committed;
        if opened.last.is_some_and(|last| last.revision >= committed.revision) {
            return Err(Stop::Order(committed));
        }
        opened.last = Some(committed);
        opened.plans += 1;
        visit(plan).map_err(Stop::Visit)
    });

    let name = &walker.segment.name;
    read.map_err(|stop| match stop {
        Stop::Bytes(malformed) => LogError::malformed(name, offset, malformed).into(),
        Stop::Order(Committed { revision, .. }) => {
            let what =
                format!("its checksum matches, but revision {revision} comes after a later one");
            LogError::damaged(name, offset, what).into()
        }
        Stop::Visit(error) => error,
    })
}

/// The bytes of one segment after the end of the chain.
struct Tail {
    /// The end of the written bytes, if there are any.
    end: Option<u64>,
    /// Whether a valid frame records that the bytes at the end of the chain were on disk.
    claims: bool,
}

impl Tail {
    fn of(segment: &mut SegmentReader, from: u64) -> Result<Self, LogError> {
        let mut tail = Self { end: remains(segment, from)?, claims: false };
        if tail.end.is_some() || segment.header.used_before {
            search(segment, from, &mut |header| tail.claims |= header.durable > from)?;
        }
        Ok(tail)
    }

    fn fail_if_claimed_durable(&self, segment: &SegmentReader, from: u64) -> Result<(), LogError> {
        if self.claims {
            let what = "the frame here is not the one that was written, and later ones say that it was on disk";
            return Err(LogError::damaged(&segment.name, from, what));
        }
        Ok(())
    }
}

/// Verifies that the log really ends at the walker's position. Returns the torn tail to cut, if any.
fn end(walker: &mut Walker, last: u64) -> Result<Option<Cut>, LogError> {
    let at = walker.at;
    let tail = Tail::of(&mut walker.segment, at.offset)?;
    tail.fail_if_claimed_durable(&walker.segment, at.offset)?;
    for number in at.segment + 1..=last {
        let mut unused = walker.segment_at(number)?;
        let mut written = remains(&mut unused, FRAMES_START)?.is_some();
        if unused.header.used_before {
            search(&mut unused, FRAMES_START, &mut |_| written = true)?;
        }
        if written {
            let what =
                format!("the frames end here, but the later segment {} has data", unused.name);
            return Err(LogError::damaged(&walker.segment.name, at.offset, what));
        }
    }
    Cut::of(&mut walker.segment, at.offset, tail.end)
}

/// A torn tail: invalid bytes that no sync had confirmed.
struct Cut {
    file: Arc<dyn DiskFile>,
    name: String,
    /// The number of torn bytes.
    bytes: u64,
    /// The ranges to overwrite with zeros.
    zeros: Vec<(u64, u64)>,
}

impl Cut {
    /// The cut from `from` on, where the written bytes end at `end`.
    ///
    /// In a recycled file, only the headers of everything that looks like a frame of this segment are zeroed; the rest
    /// is then no frame, whatever is written around it.
    fn of(
        segment: &mut SegmentReader,
        from: u64,
        end: Option<u64>,
    ) -> Result<Option<Self>, LogError> {
        let bytes = end.map_or(0, |end| end - from);
        let mut zeros = Vec::new();
        if segment.header.used_before {
            search_claims(segment, from, &mut |offset| {
                zeros.push((offset, offset + frame::HEADER_BYTES as u64));
            })?;
        } else if let Some(end) = end {
            zeros.push((from, end));
        }
        let file = Arc::clone(&segment.file);
        let name = segment.name.clone();
        Ok(if zeros.is_empty() { None } else { Some(Self { file, name, bytes, zeros }) })
    }

    fn apply(&self) -> Result<(), LogError> {
        let zeros = vec![0; PIECE_BYTES];
        for (from, to) in &self.zeros {
            let mut at = *from;
            while at < *to {
                let piece = (to - at).min(PIECE_BYTES as u64);
                let written = self.file.write_at(&zeros[..piece as usize], at);
                written.map_err(LogError::io(&self.name))?;
                at += piece;
            }
        }
        Ok(())
    }
}

/// Makes the replayed frames and the cut durable: the earlier process may have ended before a sync, or because one
/// failed.
fn make_durable(
    disk: &dyn Disk,
    walker: &mut Walker,
    unsynced: &UnsyncedTail,
) -> Result<(), LogError> {
    disk.sync_folder().map_err(LogError::io("the folder"))?;
    if unsynced.segment != walker.at.segment {
        // The newest frame is the turn frame of the previous segment.
        let mut before = walker.segment_at(unsynced.segment)?;
        rewrite_frames(&mut before, unsynced)?;
        before.file.sync().map_err(LogError::io(&before.name))?;
    } else {
        rewrite_frames(&mut walker.segment, unsynced)?;
    }
    walker.segment.file.sync().map_err(LogError::io(&walker.segment.name))
}

/// Rewrites frames in place, so that the next sync includes them.
fn rewrite_frames(segment: &mut SegmentReader, unsynced: &UnsyncedTail) -> Result<(), LogError> {
    if planted::is(Bug::TrustWhatIsShown) {
        return Ok(());
    }

    let file = Arc::clone(&segment.file);
    let mut at = unsynced.from;
    while at < unsynced.to {
        // The frames are read a second time here, and are written only if they are still valid.
        let Some(header) = frame_at(segment, at)? else {
            let what = "the data here changed between two reads";
            return Err(LogError::damaged(&segment.name, at, what));
        };
        let bytes = segment.bytes(at, header.frame_bytes())?;
        file.write_at(bytes, at).map_err(LogError::io(&segment.name))?;
        at += header.frame_bytes() as u64;
    }
    Ok(())
}
