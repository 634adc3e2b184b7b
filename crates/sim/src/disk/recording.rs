//! A recording of every step of a simulated disk, so that a crash can be simulated after any of them.

use super::state::{DiskState, FileId, SyncOutcome};
use std::sync::Arc;

/// The steps of a disk since an initial image. Reads are not steps: they change nothing.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    pub(super) start: DiskState,
    pub(super) steps: Vec<Step>,
    pub(super) capacity_bytes: u64,
}

/// One operation that changed the disk, or made changes durable.
#[derive(Clone, Debug)]
pub struct Step(pub(super) Operation);

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Create { name: String },
    Name { file: FileId, name: Option<String> },
    Write { file: FileId, at: u64, bytes: Arc<[u8]> },
    SetLength { file: FileId, length: u64 },
    Sync { file: FileId, outcome: Option<SyncOutcome> },
    SyncFolder { kept: bool },
}

impl Step {
    /// A short description of the step.
    #[must_use]
    pub fn describe(&self) -> String {
        match &self.0 {
            Operation::Create { name } => format!("create {name}"),
            Operation::Name { file, name: Some(name) } => format!("rename file {file} to {name}"),
            Operation::Name { file, name: None } => format!("remove file {file}"),
            Operation::Write { file, at, bytes } => {
                format!("write {} bytes at {at} of file {file}", bytes.len())
            }
            Operation::SetLength { file, length } => {
                format!("set length of file {file} to {length}")
            }
            Operation::Sync { file, outcome: Some(_) } => format!("sync file {file}"),
            Operation::Sync { file, outcome: None } => format!("sync file {file}, in vain"),
            Operation::SyncFolder { kept: true } => "sync the folder".to_owned(),
            Operation::SyncFolder { kept: false } => "sync the folder, in vain".to_owned(),
        }
    }

    /// Applies the step to `state`.
    pub(super) fn apply(&self, state: &mut DiskState) {
        match &self.0 {
            Operation::Create { name } => {
                state.create(name);
            }
            Operation::Name { file, name } => state.rename(*file, name.as_deref()),
            Operation::Write { file, at, bytes } => state.write(*file, bytes, *at),
            Operation::SetLength { file, length } => state.set_length(*file, *length),
            Operation::Sync { file, outcome: Some(outcome) } => state.sync(*file, *outcome),
            Operation::SyncFolder { kept: true } => state.sync_folder(),
            Operation::Sync { outcome: None, .. } | Operation::SyncFolder { kept: false } => {}
        }
    }
}

impl Recording {
    /// How many steps there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Whether nothing happened.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The steps, in order.
    #[must_use]
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Every moment: before the first step, and after each.
    pub fn moments(&self) -> impl Iterator<Item = Moment> {
        let mut state = self.start.clone();
        (0..=self.steps.len()).map(move |after| {
            if let Some(step) = after.checked_sub(1).and_then(|last| self.steps.get(last)) {
                step.apply(&mut state);
            }
            Moment { after, state: state.clone(), capacity_bytes: self.capacity_bytes }
        })
    }

    /// The moment after the first `after` steps.
    #[must_use]
    pub fn moment(&self, after: usize) -> Moment {
        let mut state = self.start.clone();
        for step in self.steps.iter().take(after) {
            step.apply(&mut state);
        }
        Moment { after, state, capacity_bytes: self.capacity_bytes }
    }
}

/// The state between two steps.
#[derive(Clone, Debug)]
pub struct Moment {
    /// After how many steps.
    pub after: usize,
    pub(super) state: DiskState,
    pub(super) capacity_bytes: u64,
}

impl Moment {
    /// How many changes a power cut might lose.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.state.pending().len()
    }
}
