//! The payloads of a claim check in a backup, and at their locations. All functions block.
//!
//! Each is a file `rows-payload-NAME`. `BACKUP.payloads` has a line `NAME CHECKSUM` for each, and `NAME missing` for one that could not be
//! copied. Both names are such as releases before 0.4 allow in the folder of a backup.

use crate::{Client, client::if_found, generation::NEW};
use object_store::{ObjectStore, ObjectStoreExt};
use outrigger_kernel::disk::Disk;
use std::{
    collections::BTreeMap,
    io::{
        self,
        ErrorKind::{InvalidData, NotFound, UnexpectedEof},
    },
    sync::Arc,
};
use xxhash_rust::xxh3::xxh3_64;

const LIST: &str = "BACKUP.payloads";
const MISSING: &str = "missing";
/// The length of the random name of a payload.
const NAME_BYTES: usize = 32;
/// Above the largest event.
const FILE_BYTES_MAX: u64 = 512 << 20;

/// The location of each payload, by its name.
pub type Payloads = BTreeMap<String, String>;

/// Payloads that could not be copied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{count} payloads of a claim check are not in the backup ({cause})")]
pub struct Missing {
    count: usize,
    cause: String,
}

/// Names come from the store, where any runtime can write them, and must not lead to another file.
fn checked(name: &str) -> io::Result<&str> {
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_name.then_some(name).ok_or_else(|| io::Error::other("the name of a payload is damaged"))
}

fn file_of(name: &str) -> io::Result<String> {
    Ok(format!("rows-payload-{}", checked(name)?))
}

fn checksum(data: &[u8]) -> String {
    format!("{:016x}", xxh3_64(data))
}

fn read(backup: &dyn Disk, name: &str) -> io::Result<Vec<u8>> {
    let file = backup.open(name)?;
    let mut data = vec![0; file.length()?.min(FILE_BYTES_MAX) as usize];
    file.read_at(&mut data, 0)?;
    Ok(data)
}

fn write(backup: &dyn Disk, name: &str, data: &[u8]) -> io::Result<()> {
    let new = format!("{name}{NEW}");
    if_found(backup.remove(&new))?;
    let file = backup.create(&new)?;
    file.write_at(data, 0)?;
    file.sync()?;
    backup.rename(&new, name)?;
    backup.sync_folder()
}

/// The checksum of each payload, by its name.
fn list(backup: &dyn Disk) -> io::Result<BTreeMap<String, String>> {
    let text = if_found(read(backup, LIST))?.unwrap_or_default();
    let entry = |line: &str| {
        let (name, checksum) = line.split_once(' ').unwrap_or((line, MISSING));
        (name.to_owned(), checksum.to_owned())
    };
    Ok(String::from_utf8_lossy(&text).lines().map(entry).collect())
}

fn read_checked(backup: &dyn Disk, name: &str, expected: &str) -> io::Result<Vec<u8>> {
    let file = file_of(name)?;
    let data = read(backup, &file)
        .map_err(|error| io::Error::new(error.kind(), format!("{file}: {error}")))?;
    if checksum(&data) == expected {
        Ok(data)
    } else {
        Err(io::Error::new(InvalidData, format!("{file} is damaged")))
    }
}

fn open(client: &Client, location: &str) -> io::Result<Arc<dyn ObjectStore>> {
    if location.is_empty() {
        return Err(io::Error::other("they are from a release that did not record their location"));
    }
    client.buckets.open(location).map_err(|error| io::Error::other(format!("{location}: {error}")))
}

/// Adds those of `wanted` that `backup` lacks. A claim check that cannot be read does not fail the backup of everything else.
///
/// # Errors
/// If the backup cannot be written.
pub fn copy(client: &Client, wanted: &Payloads, backup: &dyn Disk) -> io::Result<Option<Missing>> {
    let before = list(backup)?;
    let mut listed = before.clone();
    listed.retain(|_, checksum| checksum != MISSING);

    let mut sources = BTreeMap::new();
    let mut missing = None::<Missing>;
    for (name, location) in wanted {
        if listed.contains_key(name) {
            continue;
        }

        let file = file_of(name)?;
        let source = sources.entry(location).or_insert_with(|| open(client, location));
        match source.as_ref().map(|source| client.get(&**source, &name.as_str().into())) {
            Ok(Ok(Some(data))) => {
                write(backup, &file, &data)?;
                listed.insert(name.clone(), checksum(&data));
                continue;
            }
            // Each further payload there would wait for the same failure.
            Ok(Err(error)) => *source = Err(error),
            Ok(Ok(None)) | Err(_) => {}
        }

        let cause = source
            .as_ref()
            .map_or_else(ToString::to_string, |_| format!("{location} does not have {name}"));
        missing.get_or_insert(Missing { count: 0, cause }).count += 1;
        listed.insert(name.clone(), MISSING.to_owned());
    }

    if listed != before {
        let text =
            String::from_iter(listed.iter().map(|(name, checksum)| format!("{name} {checksum}\n")));
        write(backup, LIST, text.as_bytes())?;
    }
    Ok(missing)
}

/// Reads all payloads of `backup`, and returns their number.
///
/// # Errors
/// If one is missing or damaged.
pub fn verify(backup: &dyn Disk) -> io::Result<usize> {
    let listed = list(backup)?;
    let count = listed.values().filter(|checksum| *checksum == MISSING).count();
    if count > 0 {
        return Err(io::Error::other(Missing {
            count,
            cause: "they could not be read when it was taken".to_owned(),
        }));
    }
    listed
        .iter()
        .try_for_each(|(name, checksum)| read_checked(backup, name, checksum).map(drop))?;
    Ok(listed.len())
}

/// Writes `wanted` from `backup` to their locations, unless they are still there. One that is missing or damaged does not keep the rest
/// of a store from being restored.
///
/// # Errors
/// If the backup cannot be reached, or a location cannot be written.
pub fn restore(
    client: &Client,
    wanted: &Payloads,
    backup: &dyn Disk,
) -> io::Result<Option<Missing>> {
    let listed = list(backup)?;
    let mut missing = None::<Missing>;
    for (name, location) in wanted {
        let checksum = listed
            .get(name)
            .filter(|checksum| *checksum != MISSING)
            .ok_or_else(|| io::Error::new(NotFound, format!("such as {name}")));
        match checksum.and_then(|checksum| read_checked(backup, name, checksum)) {
            Ok(data) => put_back(client, location, name, data)
                .map_err(|error| io::Error::other(format!("{location}: {error}")))?,
            // Another attempt may read it.
            Err(error) if !matches!(error.kind(), NotFound | InvalidData | UnexpectedEof) => {
                return Err(error);
            }
            Err(error) => {
                missing.get_or_insert(Missing { count: 0, cause: error.to_string() }).count += 1
            }
        }
    }
    Ok(missing)
}

fn put_back(client: &Client, location: &str, name: &str, data: Vec<u8>) -> io::Result<()> {
    let target = client.buckets.create(location).map_err(io::Error::other)?;
    if if_found(client.wait(target.head(&name.into())))?.is_none() {
        client.wait(target.put(&name.into(), data.into()))?;
    }
    Ok(())
}

/// Deletes those of `payloads` that are at `location`, wherever they were uploaded to. Returns their number.
///
/// # Errors
/// If the location cannot be reached. The deletion can be repeated then.
pub fn delete(client: &Client, payloads: &Payloads, location: &str) -> io::Result<usize> {
    let store = open(client, location)?;
    let mut deleted = 0;
    // A shorter name could be that of another program's file.
    for name in payloads.keys().filter(|name| name.len() == NAME_BYTES) {
        let path = checked(name)?.into();
        // S3 does not tell whether a deletion has found anything.
        if if_found(client.wait(store.head(&path)))?.is_some() {
            if_found(client.wait(store.delete(&path)))?;
            deleted += 1;
        }
    }
    Ok(deleted)
}
