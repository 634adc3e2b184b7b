//! [`SimDisk`] and its open files: the disk interface as the code under test sees it.

use super::{
    draw,
    fault::{FaultPlan, IoFault, Kind},
    recording::{Moment, Operation, Recording, Step},
    state::{DiskState, FileId, SyncOutcome},
    survivors::Survivors,
};
use outrigger_kernel::disk::{Disk, DiskFile, Room};
use parking_lot::Mutex;
use std::{
    fmt, io,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

/// A simulated disk. Clones are the same disk; an image taken by [`SimDisk::crash`] or [`SimDisk::kill`] is another.
#[derive(Clone)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
}

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl UnwindSafe for SimDisk {}
impl RefUnwindSafe for SimDisk {}

struct Inner {
    state: DiskState,
    recording: Recording,
    fault_plan: FaultPlan,
    /// Name prefixes of the files whose syncs report success but persist nothing.
    lying_prefixes: Vec<String>,
    stream: u64,
    dead: bool,
}

struct SimFile {
    disk: SimDisk,
    id: FileId,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.inner.lock();
        write!(f, "SimDisk({} names, {} steps)", inner.state.names.len(), inner.recording.len())
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimFile({})", self.id)
    }
}

impl SimDisk {
    /// An empty disk of unlimited size; `seed` decides which changes survive a failing sync.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let disk = Self::over(DiskState::default(), u64::MAX);
        disk.set_seed(seed);
        disk
    }

    fn over(state: DiskState, capacity_bytes: u64) -> Self {
        let recording = Recording { start: state.clone(), steps: Vec::new(), capacity_bytes };
        let fault_plan = FaultPlan::default();
        let lying_prefixes = Vec::new();
        let inner = Inner { state, recording, fault_plan, lying_prefixes, stream: 0, dead: false };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Sets the seed that decides which changes survive a failing sync, and which bit a read flips.
    pub fn set_seed(&self, seed: u64) {
        self.inner.lock().stream = seed;
    }

    /// Limits the disk's size: writes beyond it fail with [`io::ErrorKind::StorageFull`].
    pub fn set_capacity(&self, bytes: u64) {
        self.inner.lock().recording.capacity_bytes = bytes;
    }

    /// Injects `fault` into the `nth` operation of `kind` from now on, counted from 0.
    pub fn plan(&self, kind: Kind, nth: u64, fault: IoFault) {
        let mut inner = self.inner.lock();
        let seen = inner.fault_plan.seen(kind);
        inner.fault_plan.plan(kind, seen + nth, fault);
    }

    /// Injects `fault` into every operation of `kind` from the `nth` from now on.
    pub fn plan_from(&self, kind: Kind, nth: u64, fault: IoFault) {
        let mut inner = self.inner.lock();
        let seen = inner.fault_plan.seen(kind);
        inner.fault_plan.plan_from(kind, seen + nth, fault);
    }

    /// From now on, syncs of files whose names begin with `prefix` report success but persist nothing.
    pub fn let_syncs_lie(&self, prefix: &str) {
        self.inner.lock().lying_prefixes.push(prefix.to_owned());
    }

    /// Forgets every planned fault.
    pub fn clear_faults(&self) {
        let mut inner = self.inner.lock();
        inner.fault_plan.forget();
        inner.lying_prefixes.clear();
    }

    /// From now on every operation fails, as if the disk had been pulled out.
    pub fn unplug(&self) {
        self.inner.lock().dead = true;
    }

    /// The space that the files occupy, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.inner.lock().state.used_bytes()
    }

    /// How many operations of `kind` there have been.
    #[must_use]
    pub fn seen(&self, kind: Kind) -> u64 {
        self.inner.lock().fault_plan.seen(kind)
    }

    /// The number of steps so far: operations that change the disk or make changes durable.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.inner.lock().recording.len()
    }

    /// Every step so far.
    #[must_use]
    pub fn recording(&self) -> Recording {
        self.inner.lock().recording.clone()
    }

    /// The current state, from which a crash can be simulated.
    #[must_use]
    pub fn now(&self) -> Moment {
        let inner = self.inner.lock();
        Moment {
            after: inner.recording.len(),
            state: inner.state.clone(),
            capacity_bytes: inner.recording.capacity_bytes,
        }
    }

    /// The disk after a power cut now.
    #[must_use]
    pub fn crash(&self, survivors: Survivors) -> Self {
        self.now().crash(survivors)
    }

    /// The disk after the process is killed now.
    #[must_use]
    pub fn kill(&self) -> Self {
        self.now().kill()
    }

    /// Flips one bit of a stored file (call it before any other use of the image); returns whether the bit exists.
    pub fn flip(&self, name: &str, at: u64, bit: u8) -> bool {
        let mut inner = self.inner.lock();
        let Some(file) = inner.state.names.get(name).copied() else { return false };
        if at >= inner.state.content(file).length {
            return false;
        }
        inner.state.flip(file, at, bit);
        inner.recording.start.flip(file, at, bit);
        true
    }

    /// Overwrites stored bytes of a file, as a misdirected write would.
    pub fn overwrite(&self, name: &str, at: u64, bytes: &[u8]) {
        let mut inner = self.inner.lock();
        if let Some(file) = inner.state.names.get(name).copied() {
            inner.state.overwrite(file, bytes, at);
            inner.recording.start.overwrite(file, bytes, at);
        }
    }

    /// The current content of a file.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        let inner = self.inner.lock();
        let file = inner.state.names.get(name)?;
        Some(inner.state.content(*file).bytes())
    }

    /// A hash (FNV-1a) of all names and contents as reads see them now.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let inner = self.inner.lock();
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        let mut feed = |bytes: &[u8]| {
            for byte in bytes {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
            }
        };
        for (name, file) in &inner.state.names {
            feed(name.as_bytes());
            feed(&inner.state.content(*file).bytes());
        }
        hash
    }

    fn file(&self, id: FileId) -> Arc<dyn DiskFile> {
        Arc::new(SimFile { disk: self.clone(), id })
    }
}

impl Moment {
    /// The disk after a power cut at this moment.
    #[must_use]
    pub fn crash(&self, survivors: Survivors) -> SimDisk {
        SimDisk::over(self.state.crash(survivors), self.capacity_bytes)
    }

    /// The disk after the process is killed at this moment: all writes are visible, and unsynced ones may still be lost
    /// to a power cut.
    #[must_use]
    pub fn kill(&self) -> SimDisk {
        SimDisk::over(self.state.clone(), self.capacity_bytes)
    }
}

impl Inner {
    /// Counts an operation; fails it or returns its fault.
    fn next(&mut self, kind: Kind) -> io::Result<Option<IoFault>> {
        if self.dead {
            return Err(io::Error::other("the simulated disk was pulled out"));
        }
        match self.fault_plan.next(kind) {
            Some(IoFault::Fails) => Err(io::Error::other(format!("simulated: {kind:?} failed"))),
            fault => Ok(fault),
        }
    }

    fn step(&mut self, operation: Operation) {
        let step = Step(operation);
        step.apply(&mut self.state);
        self.recording.steps.push(step);
    }

    fn find(&self, name: &str) -> io::Result<FileId> {
        let file = self.state.names.get(name).copied();
        file.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no file '{name}'")))
    }

    fn free_bytes(&self) -> u64 {
        self.recording.capacity_bytes.saturating_sub(self.state.used_bytes())
    }

    fn lies(&self, file: FileId) -> bool {
        let mut names = self.state.names.iter().filter(|(_, id)| **id == file);
        names.any(|(name, _)| self.lying_prefixes.iter().any(|prefix| name.starts_with(prefix)))
    }

    fn sync(&mut self, file: FileId, fault: Option<IoFault>) -> io::Result<()> {
        let reverted = match fault {
            None => {
                self.step(Operation::Sync { file, outcome: Some(SyncOutcome::Kept) });
                return Ok(());
            }
            Some(IoFault::FailsAndForgets) => false,
            Some(IoFault::FailsAndReverts) => true,
            Some(_) => {
                self.step(Operation::Sync { file, outcome: None });
                return Ok(());
            }
        };

        let survivors = Survivors::Random { seed: draw(&mut self.stream) };
        let outcome = SyncOutcome::Forgotten { survivors, reverted };
        self.step(Operation::Sync { file, outcome: Some(outcome) });
        Err(io::Error::other("simulated: the sync failed"))
    }
}

impl Disk for SimDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Look)?;
        let id = inner.find(name)?;
        drop(inner);
        Ok(self.file(id))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Name)?;
        if inner.find(name).is_ok() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("'{name}' exists")));
        }
        inner.step(Operation::Create { name: name.to_owned() });
        let id = inner.find(name)?;
        drop(inner);
        Ok(self.file(id))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Name)?;
        let file = inner.find(from)?;
        inner.step(Operation::Name { file, name: Some(to.to_owned()) });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Name)?;
        let file = inner.find(name)?;
        inner.step(Operation::Name { file, name: None });
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Look)?;
        Ok(inner.state.names.keys().cloned().collect())
    }

    fn sync_folder(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let kept = inner.next(Kind::SyncFolder)?.is_none();
        inner.step(Operation::SyncFolder { kept });
        Ok(())
    }

    fn room(&self) -> io::Result<Room> {
        let mut inner = self.inner.lock();
        inner.next(Kind::Look)?;
        let total_bytes = inner.recording.capacity_bytes;
        Ok(Room { free_bytes: inner.free_bytes(), total_bytes })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        let fault = inner.next(Kind::Read)?;
        let content = inner.state.content(self.id);
        if at.checked_add(buffer.len() as u64).is_none_or(|end| end > content.length) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        content.read(buffer, at);
        if fault == Some(IoFault::Flips) && !buffer.is_empty() {
            let number = draw(&mut inner.stream);
            let place = super::content::index(number % buffer.len() as u64);
            buffer[place] ^= 1 << (number >> 61);
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        let fault = inner.next(Kind::Write)?;
        let mut fits = bytes.len();
        let mut error = None;
        if let Some(IoFault::Stops(after)) = fault {
            fits = fits.min(after);
            error = Some(io::Error::other("simulated: the write stopped"));
        }

        while inner.state.content(self.id).missing_bytes(fits, at) > inner.free_bytes() {
            fits = fits.saturating_sub(super::PAGE_BYTES);
            error = Some(io::ErrorKind::StorageFull.into());
        }
        if fits > 0 {
            inner.step(Operation::Write { file: self.id, at, bytes: bytes[..fits].into() });
        }
        error.map_or(Ok(()), Err)
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        let fault = inner.next(Kind::Sync)?;
        let fault = if inner.lies(self.id) { Some(IoFault::Lies) } else { fault };
        inner.sync(self.id, fault)
    }

    fn length(&self) -> io::Result<u64> {
        let mut inner = self.disk.inner.lock();
        inner.next(Kind::Look)?;
        Ok(inner.state.content(self.id).length)
    }

    fn set_length(&self, bytes: u64) -> io::Result<()> {
        let mut inner = self.disk.inner.lock();
        inner.next(Kind::SetLength)?;
        inner.step(Operation::SetLength { file: self.id, length: bytes });
        Ok(())
    }
}
