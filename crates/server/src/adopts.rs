//! [`Adopts`]: the entry by which a component takes over the [queues](crate::queues) of a former one.

use outrigger_resources::{Component, Issue, Settings};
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
        let malformed = || {
            settings.malformed(
                Self::SETTING,
                "one former name of a component, as NAME or embedded:NAME",
            )
        };
        settings.text(Self::SETTING).map(|text| Self::parse(text).ok_or_else(malformed)).transpose()
    }

    /// The value of the entry; `None` if that is not one name.
    fn parse(text: &str) -> Option<Self> {
        let embedded = text.trim().strip_prefix(EMBEDDED);
        let name = embedded.unwrap_or(text).trim();
        // With a slash, it could name the work of another app or namespace.
        let has_separator = name
            .contains(|character: char| character.is_whitespace() || ",;:/|{".contains(character));
        let is_name = !has_separator && (1..=NAME_BYTES_MAX).contains(&name.len());
        is_name.then(|| Self { name: name.to_owned(), is_embedded: embedded.is_some() })
    }

    /// The entry of a component that need not have been built.
    #[must_use]
    pub fn written_in(component: &Component) -> Option<Self> {
        component.literal(Self::SETTING).and_then(Self::parse)
    }

    /// Whether `component` has this `name`, or adopts it.
    #[must_use]
    pub fn answers_to(component: &Component, name: &str) -> bool {
        component.head.name == name
            || Self::written_in(component).is_some_and(|adopts| adopts.name == name)
    }

    /// Tells a user to give this entry to `heir`, a kind of component.
    #[must_use]
    pub fn advice(&self, heir: &str) -> String {
        format!("add the entry {} with the value {self} to {heir}", Self::SETTING)
    }
}

impl fmt::Display for Adopts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_embedded { EMBEDDED } else { "" }, self.name)
    }
}

impl crate::Component for Adopts {}
