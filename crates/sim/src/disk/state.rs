//! The simulated disk's state: durable content, and changes that are not synced yet.

use super::{
    SECTOR_BYTES,
    content::{Content, index},
    survivors::{SurvivorPicker, Survivors},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The id of a file, which is independent of its name.
pub(super) type FileId = u64;

/// Everything about a disk that a power cut could change.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskState {
    files: BTreeMap<FileId, File>,
    pub(super) names: BTreeMap<String, FileId>,
    durable_names: BTreeMap<String, FileId>,
    pending_names: Vec<(u64, NameChange)>,
    changes: u64,
    files_made: u64,
}

#[derive(Clone, Debug, Default)]
struct File {
    current: Content,
    durable: Content,
    pending: Vec<(u64, FileChange)>,
}

/// A change to a file. Written sectors are kept whole, as they were after the write.
#[derive(Clone, Debug)]
enum FileChange {
    Write { at: u64, sectors: Arc<[u8]>, length: Option<u64> },
    Length(u64),
}

/// A change of a file's name: the new name, or `None` for a removal.
#[derive(Clone, Debug)]
struct NameChange {
    file: FileId,
    name: Option<String>,
}

/// The effect of a sync on the pending changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncOutcome {
    /// All changes become durable.
    Kept,
    /// The survivors become durable, the rest is never written; reads still see the rest unless `reverted`.
    Forgotten { survivors: Survivors, reverted: bool },
}

impl DiskState {
    pub(super) fn content(&self, file: FileId) -> &Content {
        static EMPTY: Content = Content::empty();
        self.files.get(&file).map_or(&EMPTY, |file| &file.current)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let named: BTreeSet<_> = self.names.values().collect();
        named.into_iter().map(|file| self.content(*file).allocated_bytes()).sum()
    }

    fn change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    pub(super) fn create(&mut self, name: &str) -> FileId {
        self.files_made += 1;
        let file = self.files_made;
        self.files.insert(file, File::default());
        self.rename(file, Some(name));
        file
    }

    /// Gives the file a name, replacing any other file of that name, or removes its name.
    pub(super) fn rename(&mut self, file: FileId, name: Option<&str>) {
        let naming = NameChange { file, name: name.map(str::to_owned) };
        naming.apply(&mut self.names);
        let change = self.change();
        self.pending_names.push((change, naming));
    }

    pub(super) fn write(&mut self, file: FileId, bytes: &[u8], at: u64) {
        if bytes.is_empty() {
            return;
        }

        let change = self.change();
        let Some(file) = self.files.get_mut(&file) else { return };
        let end = at + bytes.len() as u64;
        file.current.put(bytes, at);
        let length = (end > file.current.length).then_some(end);
        file.current.length = file.current.length.max(end);
        let sector = SECTOR_BYTES as u64;
        let first = at / sector * sector;
        let mut sectors = vec![0; index(end.next_multiple_of(sector) - first)];
        file.current.read(&mut sectors, first);
        let write = FileChange::Write { at: first, sectors: sectors.into(), length };
        file.pending.push((change, write));
    }

    pub(super) fn set_length(&mut self, file: FileId, length: u64) {
        let change = self.change();
        if let Some(file) = self.files.get_mut(&file) {
            file.current.set_length(length);
            file.pending.push((change, FileChange::Length(length)));
        }
    }

    pub(super) fn sync(&mut self, file: FileId, outcome: SyncOutcome) {
        let order = self.pending();
        let Some(file) = self.files.get_mut(&file) else { return };
        let survivors = match outcome {
            SyncOutcome::Kept => Survivors::Everything,
            SyncOutcome::Forgotten { survivors, .. } => survivors,
        };
        file.durable = file.survive(&order, &mut SurvivorPicker::new(survivors));
        file.pending.clear();
        if let SyncOutcome::Forgotten { reverted: true, .. } = outcome {
            file.current = file.durable.clone();
        }
    }

    pub(super) fn sync_folder(&mut self) {
        self.pending_names.clear();
        self.durable_names = self.names.clone();
    }

    /// The numbers of all pending changes, in the order they were made.
    pub(super) fn pending(&self) -> Vec<u64> {
        let names = self.pending_names.iter().map(|(change, _)| *change);
        let files = self.files.values().flat_map(|file| file.pending.iter().map(|(c, _)| *c));
        let mut pending: Vec<u64> = names.chain(files).collect();
        pending.sort_unstable();
        pending
    }

    /// The state after a power cut.
    pub(super) fn crash(&self, survivors: Survivors) -> Self {
        let order = self.pending();
        let mut picker = SurvivorPicker::new(survivors);
        let mut names = self.durable_names.clone();
        for (change, naming) in &self.pending_names {
            if picker.survives(rank(&order, *change)) {
                naming.apply(&mut names);
            }
        }

        let named: BTreeSet<FileId> = names.values().copied().collect();
        let mut files = BTreeMap::new();
        for file in named {
            let durable =
                self.files.get(&file).map(|f| f.survive(&order, &mut picker)).unwrap_or_default();
            files.insert(file, File { current: durable.clone(), durable, pending: Vec::new() });
        }

        Self {
            files,
            durable_names: names.clone(),
            names,
            pending_names: Vec::new(),
            changes: self.changes,
            files_made: self.files_made,
        }
    }

    /// Flips one bit in both the current and the durable content.
    pub(super) fn flip(&mut self, file: FileId, at: u64, bit: u8) {
        let Some(file) = self.files.get_mut(&file) else { return };
        for content in [&mut file.current, &mut file.durable] {
            let mut byte = [0];
            content.read(&mut byte, at);
            content.put(&[byte[0] ^ (1 << (bit % 8))], at);
        }
    }

    /// Overwrites bytes in both the current and the durable content.
    pub(super) fn overwrite(&mut self, file: FileId, bytes: &[u8], at: u64) {
        let Some(file) = self.files.get_mut(&file) else { return };
        file.current.put(bytes, at);
        file.durable.put(bytes, at);
    }
}

impl File {
    /// The durable content plus the pending changes that survive.
    fn survive(&self, order: &[u64], picker: &mut SurvivorPicker) -> Content {
        let mut content = self.durable.clone();
        // A block or length that has lost one change also loses all later ones.
        let mut stale_blocks: BTreeSet<u64> = BTreeSet::new();
        let mut stale_length = false;
        for (change, what) in &self.pending {
            let rank = rank(order, *change);
            match what {
                FileChange::Write { at, sectors, length } => {
                    for (at, block) in blocks(*at, sectors, picker.block_bytes) {
                        let number = at / picker.block_bytes as u64;
                        if stale_blocks.contains(&number) {
                            continue;
                        }
                        if picker.survives(rank) {
                            content.put(block, at);
                        } else {
                            stale_blocks.insert(number);
                        }
                    }
                    if let Some(length) = *length
                        && !stale_length
                    {
                        match picker.survives(rank) {
                            true => content.length = length,
                            false => stale_length = true,
                        }
                    }
                }
                FileChange::Length(length) if !stale_length => match picker.survives(rank) {
                    false => stale_length = true,
                    true => {
                        if *length < content.length {
                            content.cut(*length);
                            stale_blocks.retain(|b| b * (picker.block_bytes as u64) < *length);
                        }
                        content.length = *length;
                    }
                },
                FileChange::Length(_) => {}
            }
        }
        content.cut(content.length);
        content
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, FileId>) {
        names.retain(|_, file| *file != self.file);
        if let Some(name) = &self.name {
            names.insert(name.clone(), self.file);
        }
    }
}

fn rank(order: &[u64], change: u64) -> usize {
    order.partition_point(|other| *other < change)
}

/// Splits `bytes`, written at `at`, at block boundaries.
fn blocks(at: u64, bytes: &[u8], block_bytes: usize) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = bytes;
    let mut here = at;
    std::iter::from_fn(move || {
        let room = block_bytes - index(here % block_bytes as u64);
        let (block, tail) = rest.split_at_checked(room).unwrap_or((rest, &[]));
        let start = here;
        rest = tail;
        here += block.len() as u64;
        (!block.is_empty()).then_some((start, block))
    })
}
