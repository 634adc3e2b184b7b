//! Metric label sets that are cheap to build and to look up.

use prometheus_client::encoding::{EncodeLabel, EncodeLabelSet, LabelSetEncoder};
use std::{
    fmt,
    hash::{BuildHasher, Hash, Hasher},
    sync::Arc,
};

/// The labels that identify an app. Compared by id, so that looking a label set up does not compare names.
#[derive(Clone, Debug)]
pub struct AppLabels(Arc<(u32, Arc<str>, Arc<str>)>);

impl AppLabels {
    pub(crate) fn new(id: u32, name: &str, namespace: &str) -> Self {
        Self(Arc::new((id, name.into(), namespace.into())))
    }

    fn id(&self) -> u32 {
        self.0.0
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.0.1
    }

    fn namespace(&self) -> &str {
        &self.0.2
    }
}

/// A label's value.
#[derive(Clone, Debug)]
pub enum LabelValue {
    /// A word of the program.
    Static(&'static str),
    /// A text that a user has chosen. A family has a limit on their number.
    Shared(Arc<str>),
    /// A number, such as a status.
    Number(u16),
}

impl LabelValue {
    /// A copy of a text that a user has chosen.
    pub fn shared(text: &str) -> Self {
        Self::Shared(text.into())
    }

    /// The value as text and number, one of which is empty or 0. Static and shared texts compare equal.
    pub(super) fn parts(&self) -> (&str, u16) {
        match self {
            Self::Static(text) => (text, 0),
            Self::Shared(text) => (text, 0),
            Self::Number(n) => ("", *n),
        }
    }
}

impl PartialEq for LabelValue {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for LabelValue {}

impl Hash for LabelValue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

impl From<&'static str> for LabelValue {
    fn from(text: &'static str) -> Self {
        Self::Static(text)
    }
}

impl From<u16> for LabelValue {
    fn from(number: u16) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for LabelValue {
    fn from(yes: bool) -> Self {
        Self::Static(if yes { "true" } else { "false" })
    }
}

impl From<&Arc<str>> for LabelValue {
    fn from(text: &Arc<str>) -> Self {
        Self::Shared(Arc::clone(text))
    }
}

/// The app's labels and `N` more.
#[derive(Clone, Debug)]
pub(crate) struct LabelSet<const N: usize> {
    pub app: AppLabels,
    /// Names of the values; the same for every set of one family, hence no part of a set's identity. A set of component
    /// metrics also carries the namespace.
    pub(crate) names: &'static LabelNames<N>,
    pub values: [LabelValue; N],
}

/// The names of the labels of one family.
#[derive(Debug)]
pub struct LabelNames<const N: usize> {
    pub(crate) namespace: bool,
    /// The names, in the order of the values.
    pub names: [&'static str; N],
}

impl<const N: usize> PartialEq for LabelSet<N> {
    fn eq(&self, other: &Self) -> bool {
        self.app.id() == other.app.id() && self.values == other.values
    }
}

impl<const N: usize> Eq for LabelSet<N> {}

impl<const N: usize> Hash for LabelSet<N> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The library's hasher is slow for many small writes. A family has few series, so collisions cannot be made to matter.
        state.write_u64(
            foldhash::fast::FixedState::default().hash_one((self.app.id(), &self.values)),
        );
    }
}

impl<const N: usize> EncodeLabelSet for LabelSet<N> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        ("app_id", &**self.app.name()).encode(encoder.encode_label())?;
        if self.names.namespace {
            ("namespace", self.app.namespace()).encode(encoder.encode_label())?;
        }
        for (name, value) in self.names.names.iter().zip(&self.values) {
            match value.parts() {
                (text, 0) => (*name, text).encode(encoder.encode_label())?,
                (_, number) => (*name, number).encode(encoder.encode_label())?,
            }
        }
        Ok(())
    }
}
