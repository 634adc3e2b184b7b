//! Uploads and downloads of one object, with one part in memory.

use crate::location::Location;
use bytes::Bytes;
use futures_util::FutureExt;
use object_store::{MultipartUpload, ObjectStoreExt, path::Path};
use outrigger_kernel::Mono;
use std::{
    io::{self, Read, Seek, SeekFrom, Write},
    time::Duration,
};

/// S3 allows 10,000 parts, so an object has 156 GiB at most.
pub(crate) const PART_BYTES: usize = if cfg!(test) { 100_000 } else { 16 << 20 };
/// A paced upload pauses for this multiple of the time that a part took to produce.
const PAUSE_FACTOR: u32 = 20;
/// The snapshot of PostgreSQL or of another process ends after a minute without a read, which also has to cover the upload.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// The plain bytes of an object.
pub(crate) trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

/// Takes the plain bytes of an object.
pub(crate) trait Output: Write + Send {
    /// Makes the object appear.
    fn complete(self: Box<Self>) -> io::Result<()>;
}

pub(crate) struct Upload {
    location: Location,
    path: Path,
    part: Vec<u8>,
    part_began: Mono,
    /// `None` while the object fits one request, and once it is complete.
    parts: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    pub(crate) fn new(location: Location, path: Path) -> Self {
        Self {
            part_began: location.client.world.mono(),
            location,
            path,
            part: Vec::new(),
            parts: None,
        }
    }

    fn send_part(&mut self) -> io::Result<()> {
        let Location { client, objects, is_paced, .. } = &self.location;
        if *is_paced {
            let took = client.world.mono().since(self.part_began);
            client.wait(client.world.sleep(pause_after(took)).map(Ok))?;
        }

        let parts = match &mut self.parts {
            Some(parts) => parts,
            none => none.insert(client.wait(objects.put_multipart(&self.path))?),
        };
        client.wait(parts.put_part(std::mem::take(&mut self.part).into()))?;
        self.part.reserve_exact(PART_BYTES);
        self.part_began = client.world.mono();
        Ok(())
    }
}

/// The pause of a paced upload after a part that `took` this long to produce.
pub(crate) fn pause_after(took: Duration) -> Duration {
    (took * PAUSE_FACTOR).min(PAUSE_MAX)
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.send_part()?;
        }
        let count = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output for Upload {
    fn complete(mut self: Box<Self>) -> io::Result<()> {
        let last = std::mem::take(&mut self.part).into();
        let Location { client, objects, .. } = &self.location;
        let Some(parts) = &mut self.parts else {
            return client.wait(objects.put(&self.path, last)).map(drop);
        };
        client.wait(parts.put_part(last))?;
        client.wait(parts.complete())?;
        self.parts = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(parts) = &mut self.parts {
            // If this fails too, the parts stay until a rule of the bucket removes them.
            drop(self.location.client.wait(parts.abort()));
        }
    }
}

pub(crate) struct Download {
    location: Location,
    path: Path,
    length: u64,
    position: u64,
    part: Bytes,
    part_start: u64,
}

impl Download {
    pub(crate) fn open(location: Location, path: Path) -> io::Result<Self> {
        let length = location.client.wait(location.objects.head(&path))?.size;
        let mut download =
            Self { location, path, length, position: 0, part: Bytes::new(), part_start: 0 };
        download.unread()?;
        Ok(download)
    }

    /// Call it before reading.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.part.starts_with(AGE_MAGIC)
    }

    /// The rest of the part at the position, which is fetched if necessary.
    fn unread(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.length {
            return Ok(&[]);
        }
        if !(self.part_start..self.part_start + self.part.len() as u64).contains(&self.position) {
            // The end is not cut to the length, so a manifest that was replaced meanwhile is read whole.
            let range = self.position..self.position + PART_BYTES as u64;
            self.part =
                self.location.client.wait(self.location.objects.get_range(&self.path, range))?;
            self.part_start = self.position;
            self.length = self.length.max(self.position + self.part.len() as u64);
        }
        Ok(&self.part[(self.position - self.part_start) as usize..])
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.unread()?.read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Download {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(by) => self.length.checked_add_signed(by),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidData)?;
        Ok(self.position)
    }
}
