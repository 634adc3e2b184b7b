//! [`AppMetadata`]: the attributes and the profile of an app.

use crate::names;
use outrigger_coordination::{Profile, ProfileError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// An app's metadata attributes and profile, as the registry publishes them and `metadata` shows them.
#[derive(Debug, Default)]
pub struct AppMetadata {
    /// The entries that the runtime adds.
    added: Mutex<BTreeMap<String, String>>,
    /// The app's profile: the values from the settings, overridden by those that the app has set.
    profile: watch::Sender<Profile>,
}

impl AppMetadata {
    /// Adds an entry to what `metadata` shows as `extended`.
    pub fn add(&self, key: &str, value: String) {
        let mut added = self.added.lock();
        added.insert(key.to_owned(), value);
    }

    /// Sets the initial profile, from the settings.
    pub fn introduce(&self, profile: Profile) {
        self.profile.send_replace(profile);
    }

    /// Watches the app's profile.
    #[must_use]
    pub fn profile(&self) -> watch::Receiver<Profile> {
        self.profile.subscribe()
    }

    /// Sets one entry of the profile. An entry that is too large or invalid changes nothing.
    pub(crate) fn set_entry(&self, entry: &str, value: &str) -> Result<(), ProfileError> {
        let mut result = Ok(());
        self.profile.send_if_modified(|profile| {
            let before = profile.clone();
            result = profile.set(entry, value);
            *profile != before
        });
        result
    }

    pub(crate) fn extended(&self) -> BTreeMap<String, String> {
        let mut attributes = self.added.lock().clone();
        attributes.extend(self.profile.borrow().metadata.clone());
        attributes
            .entry("daprRuntimeVersion".to_owned())
            .or_insert_with(|| names::API_RELEASE.to_owned());
        attributes
    }
}
