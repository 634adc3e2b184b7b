//! The names that a document refers to, each with its position, so that [`crate::system`] can look them up.

use crate::{issue::Origin, type_catalog::Block};
use std::fmt;

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Noun {
    App,
    /// An app or an `HTTPEndpoint`.
    Callee,
    /// A component, of one block or of any.
    Component(Option<Block>),
    Topic,
    Secret,
    Namespace,
    TrustDomain,
    /// A part of the API, such as `state`.
    Api,
    /// A protection of another kind in a configuration file. It must be loaded as a resource.
    Document,
}

impl Noun {
    pub(crate) const STATE_STORE: Self = Self::Component(Some(Block::State));
    pub(crate) const PUBSUB: Self = Self::Component(Some(Block::Pubsub));
    pub(crate) const SECRET_STORE: Self = Self::Component(Some(Block::SecretStores));
    pub(crate) const MIDDLEWARE: Self = Self::Component(Some(Block::Middleware));
}

impl fmt::Display for Noun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::App => "app",
            Self::Callee => "app or HTTP endpoint",
            Self::Component(Some(Block::State)) => "state store",
            Self::Component(Some(Block::Pubsub)) => "pub/sub component",
            Self::Component(Some(Block::SecretStores)) => "secret store",
            Self::Component(Some(Block::Middleware)) => "middleware component",
            Self::Component(_) => "component",
            Self::Topic => "topic",
            Self::Secret => "secret",
            Self::Namespace => "namespace",
            Self::TrustDomain => "trust domain",
            Self::Api => "part of the API",
            Self::Document => "document",
        })
    }
}

/// One use of a name.
#[derive(Clone, Debug)]
pub(crate) struct Mention {
    pub(crate) noun: Noun,
    pub(crate) name: String,
    /// The component that a topic or a secret is in.
    pub(crate) within: Option<String>,
    /// The key under which it is written.
    pub(crate) key: &'static str,
    pub(crate) origin: Origin,
    /// Whether a wrong name leaves open what the right one would close.
    pub(crate) denies: bool,
}

/// The names that a document refers to. They repeat what the document says, so they play no part in comparing two documents.
#[derive(Clone, Default)]
pub struct Mentions(pub(crate) Vec<Mention>);

impl PartialEq for Mentions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Mentions {}

impl fmt::Debug for Mentions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mentions")
    }
}
