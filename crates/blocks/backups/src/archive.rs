//! [`Archive`]: the generations of one store's backups, in a bucket or a folder.

use crate::{Client, Generation, Keys, client::if_found, generation::MANIFEST, location::Location};
use object_store::{ObjectStore, ObjectStoreExt};
use outrigger_buckets::{OpenError, folder_of};
use outrigger_kernel::{Wall, disk::Disk};
use std::{fmt, io, sync::Arc};

/// The object with the id of the store, and with a second line once a backup was encrypted.
const OWNER: &str = "ARCHIVE";
const ENCRYPTED: &str = "encrypted\n";

fn owner_line(id: u64) -> String {
    format!("outrigger-archive 1 {id:016x}\n")
}

/// Why an archive takes no backup.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "it has the backups of another store; a new store, a restored one or an older copy needs a location of its own, such as another prefix"
    )]
    Foreign,
    #[error(
        "its backups are encrypted, and this one would not be; give --backup-recipient, or choose another location"
    )]
    Unencrypted,
}

/// The backups at one location. Methods that return [`io::Result`] block.
#[derive(Clone)]
pub struct Archive {
    pub(crate) location: Location,
    keys: Arc<Keys>,
}

impl Archive {
    /// Whether `location` is a bucket, or a folder with an archive instead of a single backup.
    #[must_use]
    pub fn is_at(location: &str) -> bool {
        folder_of(location).is_none_or(|folder| folder.join(OWNER).exists())
    }

    /// The archive at `location`. A missing folder is created.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(location: &str, client: Client, keys: Keys) -> Result<Self, OpenError> {
        let objects = client.buckets.create(location)?;
        let name = location.trim_end_matches('/').to_owned();
        Ok(Self {
            location: Location { name, objects, client, is_paced: false },
            keys: Arc::new(keys),
        })
    }

    /// The same with pauses in large uploads, which leave the processor to the runtime's own work.
    #[must_use]
    pub fn paced(mut self) -> Self {
        self.location.is_paced = true;
        self
    }

    /// Where it is.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location.name
    }

    /// Its client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.location.client
    }

    /// Whether it has the backups of the store `id`.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn belongs_to(&self, id: u64) -> io::Result<bool> {
        let owner = self.location.client.get(&*self.location.objects, &OWNER.into())?;
        Ok(owner.is_some_and(|owner| owner.starts_with(owner_line(id).as_bytes())))
    }

    /// Begins a generation for the store `id`, which is at `revision`.
    ///
    /// # Errors
    /// If the archive belongs to another store. An empty store that starts in place of a lost one would else outdate its backups.
    /// Also if earlier backups are encrypted, and this one is not.
    pub fn begin(&self, id: u64, revision: u64, now: Wall) -> io::Result<Arc<Generation>> {
        let plain = owner_line(id);
        let encrypted = format!("{plain}{ENCRYPTED}");
        let own_line = if self.keys.has_recipients() { &encrypted } else { &plain };
        self.create_folder("")?;
        match self.location.client.get(&*self.location.objects, &OWNER.into())? {
            Some(owner) if owner == plain || owner == own_line => {}
            Some(owner) if owner == encrypted => {
                return Err(io::Error::other(Refusal::Unencrypted));
            }
            None if !self.has_backups()? => {}
            _ => return Err(io::Error::other(Refusal::Foreign)),
        }

        // It is written each time, so that a rule of the bucket for old objects does not delete it.
        self.location
            .client
            .wait(self.location.objects.put(&OWNER.into(), own_line.clone().into()))?;
        let name =
            format!("{revision:020}-{}-{:08x}", now.0, self.location.client.world.random() >> 32);
        self.create_folder(&name)?;
        Ok(self.generation(name, now))
    }

    fn generation(&self, name: String, began: Wall) -> Arc<Generation> {
        Generation::new(self.location.clone(), Arc::clone(&self.keys), name, began)
    }

    fn has_backups(&self) -> io::Result<bool> {
        for generation in self.generations()? {
            if if_found(generation.open(MANIFEST))?.is_some() {
                return Ok(true);
            }
        }
        Ok(self.location.client.get(&*self.location.objects, &MANIFEST.into())?.is_some())
    }

    /// A folder that the library creates could be read by everybody. A bucket has no folders.
    fn create_folder(&self, name: &str) -> io::Result<()> {
        let location = format!("{}/{name}", self.location.name);
        if folder_of(&location).is_some() {
            self.location.client.buckets.create(&location).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Its generations, the newest first. One without a manifest is not complete.
    ///
    /// # Errors
    /// If it cannot be listed.
    pub fn generations(&self) -> io::Result<Vec<Arc<Generation>>> {
        let mut folders = self
            .location
            .client
            .wait(self.location.objects.list_with_delimiter(None))?
            .common_prefixes;
        folders.sort();

        let generation = |name: &str| {
            let [revision, began, _] = Vec::from_iter(name.split('-'))[..] else { return None };
            let is_ours = format!("{:020}", revision.parse::<u64>().ok()?) == revision;
            let began = Wall(began.parse().ok()?);
            is_ours.then(|| self.generation(name.to_owned(), began))
        };
        Ok(folders.iter().rev().filter_map(|folder| generation(folder.filename()?)).collect())
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Archive({})", self.location.name)
    }
}
