//! [`Leftover`]: acknowledged work that waits under a name that no component of the app serves, and the entry that [`Adopts`] it.

use outrigger_kernel::Wall;
use outrigger_resources::{Issue, Settings};
use std::fmt;

const EMBEDDED: &str = "embedded:";
/// Well above the longest name that Kubernetes allows.
const NAME_BYTES_MAX: usize = 512;

/// The name under which work waits, as the entry `adopts` gives it: `NAME` or `embedded:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopts {
    /// The name of the component that has accepted the work.
    pub name: String,
    /// Whether that was an embedded broker or state store.
    pub is_embedded: bool,
}

impl Adopts {
    /// The name of the entry.
    pub const SETTING: &'static str = "adopts";

    /// The entry of a component, if it has one.
    ///
    /// # Errors
    /// If that is not one name.
    pub fn read(settings: &Settings<'_>) -> Result<Option<Self>, Issue> {
        let Some(text) = settings.text(Self::SETTING).map(str::trim) else { return Ok(None) };
        let name = text.strip_prefix(EMBEDDED).unwrap_or(text).trim_start();
        // With a slash, it could name the work of another app or namespace.
        let has_separator = name.contains(|it: char| it.is_whitespace() || ",;:/|{".contains(it));
        if has_separator || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(settings.malformed(
                Self::SETTING,
                "one former name of a component, as NAME or embedded:NAME",
            ));
        }
        Ok(Some(Self { name: name.to_owned(), is_embedded: text.starts_with(EMBEDDED) }))
    }
}

impl fmt::Display for Adopts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_embedded { EMBEDDED } else { "" }, self.name)
    }
}

impl crate::Component for Adopts {}

/// Work of one kind that no component of this runtime passes on. A runtime with other files may still do that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// Under which name it waits.
    pub owner: Adopts,
    /// The work, in words, such as `delayed events`.
    pub content: &'static str,
    /// The kind of component that can adopt it, in words.
    pub heir: String,
    /// How urgent it is.
    pub waits: Waits,
}

/// How urgent a [`Leftover`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// It has been due since then, and later work must not overtake it.
    Since(Wall),
    /// It has a time of its own.
    Delayed,
    /// Its store cannot be searched, and its last runtime has not said that it left nothing.
    Perhaps,
}

impl Leftover {
    /// What a user can do about it.
    #[must_use]
    pub fn remedy(&self) -> String {
        format!("give {} the entry {} with the value {}", self.heir, Adopts::SETTING, self.owner)
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.waits == Waits::Perhaps { "may be" } else { "are" };
        write!(f, "{} {verb} left behind under the name {}", self.content, self.owner.name)
    }
}
