//! Injected I/O faults: which operation fails, and how.

use std::collections::BTreeMap;

/// The kinds of operations. Each kind has its own counter, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// [`outrigger_kernel::disk::DiskFile::read_at`].
    Read,
    /// [`outrigger_kernel::disk::DiskFile::write_at`].
    Write,
    /// [`outrigger_kernel::disk::DiskFile::set_length`].
    SetLength,
    /// [`outrigger_kernel::disk::DiskFile::sync`].
    Sync,
    /// [`outrigger_kernel::disk::Disk::sync_folder`].
    SyncFolder,
    /// Creating, renaming or removing a name.
    Name,
    /// Opening a file, reading its length, listing the names or querying the free space.
    Look,
}

/// An injected I/O fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoFault {
    /// The operation fails without effect. After such a sync the changes stay pending for the next one.
    Fails,
    /// A sync fails as on Linux: some of the changes reach the disk, the others never will, later syncs succeed, and
    /// reads see the written data as long as it is in memory.
    FailsAndForgets,
    /// Like `FailsAndForgets`, but reads immediately see the durable content.
    FailsAndReverts,
    /// A sync reports success but persists nothing; a later real sync persists everything.
    Lies,
    /// A write fails after this many bytes.
    Stops(usize),
    /// A read succeeds with one bit flipped.
    Flips,
}

/// The planned faults, and how often each kind of operation has been seen.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultPlan {
    planned: BTreeMap<(Kind, u64), IoFault>,
    lasting: BTreeMap<Kind, (u64, IoFault)>,
    seen: BTreeMap<Kind, u64>,
}

impl FaultPlan {
    pub(super) fn plan(&mut self, kind: Kind, nth: u64, fault: IoFault) {
        self.planned.insert((kind, nth), fault);
    }

    pub(super) fn plan_from(&mut self, kind: Kind, nth: u64, fault: IoFault) {
        self.lasting.insert(kind, (nth, fault));
    }

    pub(super) fn forget(&mut self) {
        self.planned.clear();
        self.lasting.clear();
    }

    pub(super) fn seen(&self, kind: Kind) -> u64 {
        self.seen.get(&kind).copied().unwrap_or(0)
    }

    /// Counts one operation of `kind` and returns its fault, if any.
    pub(super) fn next(&mut self, kind: Kind) -> Option<IoFault> {
        let seen = self.seen.entry(kind).or_default();
        let nth = *seen;
        *seen += 1;
        let lasting = self.lasting.get(&kind).filter(|(from, _)| nth >= *from);
        self.planned.remove(&(kind, nth)).or(lasting.map(|(_, fault)| *fault))
    }
}
