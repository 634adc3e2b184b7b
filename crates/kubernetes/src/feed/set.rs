//! Puts the frames of one connection together.

use super::{FeedError, Frame, Item, Version};
use std::{
    collections::BTreeMap,
    path::{Component, Path},
    sync::Arc,
};

/// As many as a folder may have files.
const RESOURCES_MAX: usize = 16_384;
const VERSIONS_MAX: usize = 8;

/// The resources of one sidecar.
#[derive(Clone, Debug, Default)]
pub struct Set {
    /// Names it in a [`Report`](super::Report).
    pub revision: u64,
    /// The resources, by key.
    pub offers: BTreeMap<String, Offer>,
    /// The names of the default components to provide.
    pub defaults: Vec<String>,
}

/// A resource with the versions that a sidecar may run.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// The resource.
    pub item: Item,
    /// The newest comes first. Without any, a sidecar keeps what it has.
    pub versions: Vec<Arc<Version>>,
}

/// Turns frames into sets.
#[derive(Debug, Default)]
pub struct Assembler {
    offers: BTreeMap<String, Offer>,
    last_key: String,
}

impl Assembler {
    /// Takes the next frame, and returns the set that it completes.
    ///
    /// # Errors
    /// If the frame is out of place, exceeds a limit, or names a file outside the folder.
    pub fn push(&mut self, frame: Frame) -> Result<Option<Set>, FeedError> {
        match frame {
            Frame::Item(item) => {
                self.last_key.clone_from(&item.key);
                self.offers.insert(item.key.clone(), Offer { item, versions: Vec::new() });
                if self.offers.len() > RESOURCES_MAX {
                    return Err(FeedError::TooManyResources(RESOURCES_MAX));
                }
            }
            Frame::Version(version) => {
                let offer = self.offers.get_mut(&self.last_key).ok_or(FeedError::Malformed)?;
                if offer.versions.len() >= VERSIONS_MAX
                    || !version.files.keys().all(|path| stays_inside(path))
                {
                    return Err(FeedError::Malformed);
                }
                offer.versions.push(Arc::new(version));
            }
            Frame::Remove(key) => drop(self.offers.remove(&key)),
            Frame::PodReady(_) => {}
            Frame::Complete { revision, defaults } => {
                return Ok(Some(Set { revision, offers: self.offers.clone(), defaults }));
            }
        }
        Ok(None)
    }
}

fn stays_inside(path: &str) -> bool {
    !path.is_empty()
        && Path::new(path).components().all(|component| matches!(component, Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use super::{Assembler, Frame, Item, Version};
    use crate::feed::Content;

    #[test]
    fn files_stay_inside_the_folder() {
        for (path, is_allowed) in
            [("tls/a/tls.key", true), ("../a", false), ("/a", false), ("", false)]
        {
            let mut assembler = Assembler::default();
            assembler.push(Frame::Item(Item::default())).unwrap();
            let files = [(path.to_owned(), Content(Vec::new()))].into();
            let pushed = assembler.push(Frame::Version(Version { files, ..Version::default() }));
            assert_eq!(pushed.is_ok(), is_allowed, "{path}");
        }
    }
}
