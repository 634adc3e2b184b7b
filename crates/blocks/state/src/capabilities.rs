//! What a store can do, and what each of its users needs. Checks at load, refusals of requests and the table in the manual all go by this.

use std::fmt;

/// Something that a store can do, beyond reading and writing values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Capability {
    /// Writes can have an etag as their condition.
    Etags,
    /// Several changes are applied atomically.
    Transactions,
    /// Values can expire.
    Lifetimes,
    /// It lists its keys, and tells when each expires.
    Listing,
    /// All writes of a key have one order.
    OneSite,
    /// Its writes are commits of the key space, and so can depend on a lock.
    OwnCommits,
    /// It takes the keys of actors.
    ActorKeys,
}

/// Why a store lacks it, as the end of a sentence.
impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etags => "lacks the capability ETAG",
            Self::Transactions => "lacks the capability TRANSACTIONAL",
            Self::Lifetimes => "lacks the capability TTL",
            Self::Listing => "cannot list its keys",
            Self::OneSite => "is replicated between sites",
            Self::OwnCommits => "does not commit in Outrigger's own store",
            Self::ActorKeys => "is sharded, and then needs actorStateStore, the default keyPrefix and, in a namespace, no embedded shard",
        })
    }
}

/// A use of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each has the name of its section in the manual")]
pub enum Feature {
    Values,
    Etags,
    Transactions,
    Lifetimes,
    Queries,
    Counters,
    CounterLifetimes,
    Actors,
    Inbox,
    Outbox,
    Fences,
    SemanticLocks,
}

impl Feature {
    /// Every feature.
    pub const ALL: &'static [Self] = &[
        Self::Values,
        Self::Etags,
        Self::Transactions,
        Self::Lifetimes,
        Self::Queries,
        Self::Counters,
        Self::CounterLifetimes,
        Self::Actors,
        Self::Inbox,
        Self::Outbox,
        Self::Fences,
        Self::SemanticLocks,
    ];

    fn needs(self) -> &'static [Capability] {
        use Capability::{ActorKeys, Etags, Lifetimes, Listing, OneSite, OwnCommits, Transactions};
        match self {
            Self::Values | Self::SemanticLocks => &[],
            Self::Etags | Self::Counters => &[Etags],
            Self::Transactions => &[Transactions],
            Self::Lifetimes => &[Lifetimes],
            Self::Queries => &[Listing],
            // Sites merge the parts of a counter without their lifetimes.
            Self::CounterLifetimes => &[Etags, Transactions, Lifetimes, Listing, OneSite],
            // An actor would be active at each site, and each site would publish the events.
            Self::Actors => &[OneSite, ActorKeys, Transactions],
            Self::Outbox => &[Transactions, OneSite],
            Self::Inbox => &[Etags, Transactions],
            Self::Fences => &[OwnCommits],
        }
    }

    /// Whether it uses the store behind a cache.
    #[must_use]
    pub fn bypasses_cache(self) -> bool {
        matches!(self, Self::Queries | Self::Counters | Self::CounterLifetimes | Self::Actors)
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Values => "values",
            Self::Etags => "etags",
            Self::Transactions => "transactions",
            Self::Lifetimes => "lifetimes",
            Self::Queries => "queries",
            Self::Counters => "counters",
            Self::CounterLifetimes => "counter lifetimes",
            Self::Actors => "actors",
            Self::Inbox => "inbox",
            Self::Outbox => "outbox",
            Self::Fences => "fences",
            Self::SemanticLocks => "semantic locks",
        })
    }
}

/// A feature needs a capability that the store does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store supports no {feature}, since it {capability}")]
pub struct Lacking {
    /// The feature.
    pub feature: Feature,
    /// The first capability that is missing.
    pub capability: Capability,
}

/// A set of [`Capability`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities(u32);

impl Capabilities {
    /// Those of the embedded store.
    pub const ALL: Self = Self(u32::MAX);
    /// The most that any other store can have.
    pub const EXTERNAL: Self = Self::ALL.without(Capability::OwnCommits);

    /// Those of an external system with these capabilities of the metadata API.
    #[must_use]
    pub fn of_system(names: &[&str], can_list: bool) -> Self {
        let optional = [
            (Capability::Etags, names.contains(&"ETAG")),
            (Capability::Transactions, names.contains(&"TRANSACTIONAL")),
            (Capability::Lifetimes, names.contains(&"TTL")),
            (Capability::Listing, can_list),
        ];
        let missing = optional.into_iter().filter(|(_, is_there)| !is_there);
        missing.fold(Self::EXTERNAL, |all, (capability, _)| all.without(capability))
    }

    /// These, less one.
    #[must_use]
    pub const fn without(self, capability: Capability) -> Self {
        Self(self.0 & !(1 << capability as u32))
    }

    /// What a write-back cache leaves of them. It answers before the store could check a condition.
    #[must_use]
    pub const fn written_back(self) -> Self {
        self.without(Capability::Etags)
            .without(Capability::Transactions)
            .without(Capability::OwnCommits)
    }

    /// Whether `capability` is among them.
    #[must_use]
    pub fn has(self, capability: Capability) -> bool {
        self != self.without(capability)
    }

    /// Checks that they are enough for `feature`.
    ///
    /// # Errors
    /// Names one that is missing.
    pub fn check(self, feature: Feature) -> Result<(), Lacking> {
        let missing = feature.needs().iter().find(|needed| !self.has(**needed));
        missing.map_or(Ok(()), |&capability| Err(Lacking { feature, capability }))
    }
}
