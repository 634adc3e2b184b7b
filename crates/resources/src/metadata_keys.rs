//! The metadata keys of component types, and the check of a component's entries against them.
//!
//! Every entry of a component is used, or is named: in a warning if it has no effect, and in an error if going on without
//! it would not be safe.

use crate::{
    codes,
    issue::{Issue, Severity},
    protective::declared,
    settings::Settings,
    spellings::{self, nearest},
};

/// What becomes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It is used.
    Used,
    /// It is used where the embedded store serves the component, and has no effect elsewhere.
    Embedded,
    /// It has no effect, which a warning says.
    NoEffect,
    /// It has no effect, and is in so many of Dapr's files that a warning would be noise.
    Needless,
    /// It fails the start, because going on without it would not be safe.
    Refused,
}

/// A metadata key, or several that share a description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataKey {
    /// The names, separated by blanks. One that ends in `*` stands for all that begin with the rest.
    pub names: &'static str,
    /// What becomes of it.
    pub support: Support,
    /// What a used key does; for the others, the reason, worded to follow a colon.
    pub about: &'static str,
    /// A value that asks for what happens anyway, and is accepted silently. So are `false` and an empty value.
    pub harmless: Option<&'static str>,
}

impl MetadataKey {
    /// A key with the given support.
    #[must_use]
    pub const fn new(names: &'static str, support: Support, about: &'static str) -> Self {
        Self { names, support, about, harmless: None }
    }

    /// The same key, accepted silently if it has the value `harmless`.
    #[must_use]
    pub const fn unless(self, harmless: &'static str) -> Self {
        Self { harmless: Some(harmless), ..self }
    }

    /// Whether `name` is one of its names, whatever the case.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.names.split(' ').any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => pattern.eq_ignore_ascii_case(name),
        })
    }

    fn is_harmless(&self, value: &str) -> bool {
        let value = value.trim();
        value.is_empty()
            || spellings::switch(value) == Ok(false)
            || self.harmless.is_some_and(|harmless| harmless.eq_ignore_ascii_case(value))
    }
}

/// The keys that one component can have.
#[derive(Clone, Debug, Default)]
pub struct MetadataKeys {
    /// Of several with one name, the first counts.
    pub keys: Vec<MetadataKey>,
    /// Whether there are no others. If there may be, only entries that resemble one of `keys` are reported.
    pub is_complete: bool,
}

impl MetadataKeys {
    /// An issue for each entry of `settings` that is not used. Values are not shown.
    #[must_use]
    pub fn check(&self, settings: &Settings<'_>) -> Vec<Issue> {
        let component = settings.component();
        let mut issues = Vec::new();
        for entry in &component.metadata {
            let subject = format!("{} of the component {}", entry.name, component.head.name);
            let issue =
                |severity, code, message| Issue::new(severity, code, entry.origin.clone(), message);
            let Some(key) = self.keys.iter().find(|key| key.is(&entry.name)) else {
                let near = nearest(&entry.name, self.keys.iter().flat_map(|k| k.names.split(' ')));
                let (severity, code) = match near {
                    Some(near) if declared::entry(&component.type_name, near).is_some() => {
                        (Severity::Error, codes::PROTECTION_LOST)
                    }
                    None if !self.is_complete => continue,
                    _ => (Severity::Warning, codes::UNKNOWN_FIELD),
                };
                let message = format!("{subject} is not known and has no effect");
                issues.push(issue(severity, code, message).did_you_mean(near));
                continue;
            };
            if settings.value(&entry.name).is_none_or(|value| key.is_harmless(value)) {
                continue;
            }

            let no_effect = |why: &str| {
                let message = format!("{subject} has no effect: {why}");
                issue(Severity::Warning, codes::NO_EFFECT, message)
            };
            issues.extend(match key.support {
                Support::Used | Support::Needless => None,
                Support::Embedded => Some(no_effect("only the embedded store uses it")),
                Support::NoEffect => Some(no_effect(key.about)),
                Support::Refused => Some(settings.unusable(&entry.name, key.about)),
            });
        }
        issues
    }
}
