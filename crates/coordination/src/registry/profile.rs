//! The metadata that an app publishes to its callers: weight, zone, version and readiness.
//!
//! The settings give the initial values, and the app can override them while it runs, entry by entry. Entries whose
//! names begin with `outrigger.` affect callers and are validated; all others belong to the app and are only passed on.
//!
//! | entry | meaning |
//! |---|---|
//! | `outrigger.weight` | its share of the calls in relation to other instances, 0 to 1000 |
//! | `outrigger.zone` | its zone; callers of the same zone come first |
//! | `outrigger.version` | its version |
//! | `outrigger.ready` | `true`, or `false` while it takes no calls |
//! | `outrigger.ready.NAME` | the same for one capability; the others are unaffected |

use std::collections::{BTreeMap, BTreeSet};

/// The largest share of the calls.
const WEIGHT_MAX: u32 = 1_000;
/// The longest name of a zone, a version or a capability.
const WORD_BYTES_MAX: usize = 64;
/// Most bytes of an app's own entries, names and values: every process keeps them for every app.
const METADATA_BYTES_MAX: usize = 16 * 1024;
/// Most entries.
const METADATA_ENTRIES_MAX: usize = 256;

const PREFIX: &str = "outrigger.";
const CAPABILITY: &str = "ready.";

/// The metadata that an app publishes, besides its address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Profile {
    /// Its share of the calls in relation to other instances.
    pub weight: u32,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// Its version; empty if it has none.
    pub version: String,
    /// Whether it takes calls.
    pub ready: bool,
    /// The capabilities that are unavailable at the moment, although the app is ready.
    pub unready: BTreeSet<String>,
    /// The app's own entries.
    pub metadata: BTreeMap<String, String>,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            weight: 1,
            zone: String::new(),
            version: String::new(),
            ready: true,
            unready: BTreeSet::new(),
            metadata: BTreeMap::new(),
        }
    }
}

/// Why an entry is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    /// An `outrigger.` entry has an invalid value.
    #[error("{entry} is {wanted}, not {value:?}")]
    Value {
        /// The entry.
        entry: String,
        /// The rejected value.
        value: String,
        /// A description of the valid values.
        wanted: &'static str,
    },
    /// An unknown entry whose name begins with `outrigger.`.
    #[error(
        "{0:?} is unknown: the names that begin with outrigger. are weight, zone, version, ready and ready.NAME"
    )]
    Unknown(String),
    /// Too many entries, or too many bytes.
    #[error(
        "an app has at most {METADATA_ENTRIES_MAX} entries and {METADATA_BYTES_MAX} bytes of metadata, and this would be more"
    )]
    TooMuch,
}

impl Profile {
    /// Sets one entry.
    ///
    /// # Errors
    /// [`ProfileError`]; the profile is unchanged then.
    pub fn set(&mut self, entry: &str, value: &str) -> Result<(), ProfileError> {
        let Some(name) = entry.strip_prefix(PREFIX) else {
            let known = self.metadata.get(entry).map_or(0, |old| entry.len() + old.len());
            let bytes: usize =
                self.metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
            let count = self.metadata.len() + usize::from(known == 0);
            if bytes - known + entry.len() + value.len() > METADATA_BYTES_MAX
                || count > METADATA_ENTRIES_MAX
            {
                return Err(ProfileError::TooMuch);
            }
            self.metadata.insert(entry.to_owned(), value.to_owned());
            return Ok(());
        };

        let bad = |wanted| ProfileError::Value {
            entry: entry.to_owned(),
            value: shortened(value),
            wanted,
        };
        let word = || match value.len() <= WORD_BYTES_MAX && !value.chars().any(char::is_control) {
            true => Ok(value.to_owned()),
            false => Err(bad("a word of at most 64 bytes")),
        };
        let boolean = || value.parse::<bool>().map_err(|_| bad("true or false"));
        match name {
            "weight" => {
                let weight = value.parse().ok().filter(|weight| *weight <= WEIGHT_MAX);
                self.weight = weight.ok_or_else(|| bad("a number from 0 to 1000"))?;
            }
            "zone" => self.zone = word()?,
            "version" => self.version = word()?,
            "ready" => self.ready = boolean()?,
            _ => {
                let capability = name.strip_prefix(CAPABILITY).filter(|name| !name.is_empty());
                let capability = capability.filter(|name| name.len() <= WORD_BYTES_MAX);
                let capability =
                    capability.ok_or_else(|| ProfileError::Unknown(shortened(entry)))?;
                if boolean()? {
                    self.unready.remove(capability);
                } else if self.unready.len() < METADATA_ENTRIES_MAX {
                    self.unready.insert(capability.to_owned());
                } else {
                    return Err(ProfileError::TooMuch);
                }
            }
        }
        Ok(())
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(WORD_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::{METADATA_BYTES_MAX, Profile, ProfileError};

    #[test]
    fn entries_set_the_fields_of_the_profile() {
        let mut profile = Profile::default();
        for (entry, value) in [
            ("outrigger.weight", "5"),
            ("outrigger.zone", "west"),
            ("outrigger.ready.payments", "false"),
            ("outrigger.ready.search", "false"),
            ("outrigger.ready.search", "true"),
            ("team", "blue"),
        ] {
            profile.set(entry, value).unwrap();
        }
        assert_eq!((profile.weight, &*profile.zone, profile.ready), (5, "west", true));
        assert_eq!(profile.unready.iter().collect::<Vec<_>>(), ["payments"]);
        assert_eq!(profile.metadata["team"], "blue");
    }

    #[test]
    fn rejected_entry_changes_nothing() {
        let mut profile = Profile::default();
        profile.set("large", &"x".repeat(METADATA_BYTES_MAX - 5)).unwrap();
        let before = profile.clone();
        let long = "x".repeat(65);
        for (entry, value) in [
            ("outrigger.weight", "1001"),
            ("outrigger.weight", "-1"),
            ("outrigger.zone", &*long),
            ("outrigger.ready", "perhaps"),
            ("outrigger.ready.", "true"),
            ("outrigger.colour", "red"),
        ] {
            assert!(profile.set(entry, value).is_err(), "{entry} {value}");
        }
        assert_eq!(profile.set("one", "more"), Err(ProfileError::TooMuch));
        assert_eq!(profile, before);

        // Replacing a value frees its bytes.
        profile.set("large", "").unwrap();
        profile.set("one", "more").unwrap();
    }
}
