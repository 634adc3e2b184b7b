//! Why a namespace cannot be changed or used.

use crate::limits::{GRANTS_MAX, NAME_BYTES_MAX, NAMESPACES_MAX, RECEIVERS_MAX};
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::TopicLog;
use outrigger_keyspace::{CommitError, StoreFault};

/// Why a namespace cannot be changed or used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum NamespaceError {
    #[error(
        "{0:?} cannot be the name of a namespace: use up to {NAME_BYTES_MAX} letters, digits, '-' and '_'"
    )]
    Name(String),
    #[error(
        "the namespace default cannot be isolated: it has the store's own data and the apps that name no namespace"
    )]
    Default,
    #[error("the name has the same hash as {0}; choose another")]
    SameHash(String),
    #[error(
        "a store has at most {NAMESPACES_MAX} namespaces, each with at most {GRANTS_MAX} grants"
    )]
    TooMany,
    #[error("the namespace {0} was never created")]
    NotCreated(String),
    #[error("the namespace {0} was deleted")]
    Deleted(String),
    #[error("the namespace {0} is being created")]
    Creating(String),
    #[error("the data of the namespace {0} has moved, so this runtime has to start again")]
    Moved(String),
    #[error(
        "the namespace {0} is isolated, so its apps cannot share a runtime with those of other namespaces"
    )]
    Mixed(String),
    #[error("the token of this host is bound to the namespace {0}")]
    Bound(String),
    #[error(
        "no border lies between {0} and {1}: a grant needs two namespaces, of which at least one was created"
    )]
    NoBorder(String, String),
    #[error("there is no such grant")]
    NoGrant,
    #[error("another command has changed the namespace {0} meanwhile")]
    Superseded(String),
    #[error("{0} was written while it was being copied, so nothing has moved")]
    InUse(String),
    #[error("other namespaces may use some of the data too, so nothing has moved")]
    Undecided,
    #[error("{0:?} matches no dataset that several namespaces may use")]
    UnusedPattern(String),
    #[error("{0} is replicated between sites, and cannot be moved or copied")]
    Fixed(String),
    #[error("these share the payloads of claim checks, so they all move or all stay: {0}")]
    PayloadsSplit(String),
    #[error(
        "{topic} has the consumer group {group} of an app in another namespace, which would lose its events"
    )]
    ForeignGroup { topic: String, group: String },
    #[error("{refused}: the namespace {0} is isolated, which its release does not support", refused = StoreFault::CLIENT_REFUSED)]
    Ignored(String),
    #[error("{0} {why}", why = TopicLog::NO_STREAMS)]
    ReceivesStreams(String),
    #[error("{0} {why}", why = TopicLog::NO_CLAIM_CHECKS)]
    ClaimCheck(String),
    #[error(
        "{0} is replicated between sites, and a restore would drop the writes that the other sites do not have yet"
    )]
    Replicated(String),
    #[error(
        "a creation or a restore of the namespace {0} has not ended, and holds copies of its data"
    )]
    Unfinished(String),
    #[error("a topic can be granted to at most {RECEIVERS_MAX} namespaces")]
    TooManyReceivers,
    #[error(
        "both sides have the same delayed events of {0}, which the receiver would then get twice"
    )]
    Duplicates(String),
    #[error(transparent)]
    Store(StoreFault),
    #[error(
        "the namespace {0} is not isolated yet, and its apps may have data that isolation would hide"
    )]
    HasData(String),
    #[error(
        "no namespace is isolated while the store has runtimes of a release without `outrigger namespace`"
    )]
    EarlierRelease,
    #[error("the store already knows that namespace as {0}")]
    OtherName(String),
    #[error("{refused}: the data of {app_id} is in {name}, which is for pods that the controller serves", refused = StoreFault::CLIENT_REFUSED)]
    AmongPods { app_id: String, name: String },
    #[error("{0} got events while it was being copied, so nothing has moved")]
    Published(String),
}

impl<T: Into<StoreFault>> From<T> for NamespaceError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

impl NamespaceError {
    pub(crate) fn into_refusal(self) -> CommitError {
        CommitError::Unavailable(self.to_string())
    }

    /// What the operator can do about it.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        Some(match self {
            Self::NotCreated(name) | Self::Deleted(name) => format!("`outrigger namespace create {name}` creates it"),
            Self::Creating(name) => format!("if that was interrupted, repeat `outrigger namespace create {name}`, or cancel it with `outrigger namespace delete {name}`"),
            Self::Mixed(_) => "use one run file for each namespace".to_owned(),
            Self::Bound(name) => format!("run its apps with --namespace {name}"),
            Self::InUse(_) => "stop the apps that write to it, or choose --copy or --leave for it".to_owned(),
            Self::Published(_) => "stop its publishers, and repeat the command".to_owned(),
            Self::Undecided => "decide with --move, --copy or --leave and the name of a dataset, which may end in *; --leave '*' leaves all the rest, except topics that the namespace subscribes to".to_owned(),
            Self::Fixed(_) => "choose --leave for it; the site then fills itself from the other sites".to_owned(),
            Self::ForeignGroup { .. } => "choose --copy for it, or --receive if the new namespace needs its future events too: each side then keeps its own groups".to_owned(),
            Self::Replicated(_) => "let the other sites catch up, delete the namespace, and restore it then".to_owned(),
            Self::Unfinished(_) => "wait for that command, repeat it, or add --cancel-unfinished".to_owned(),
            Self::Duplicates(_) => "wait until they are due, or add --allow-duplicates if its handlers recognise an event by its id".to_owned(),
            Self::HasData(name) => format!("stop the apps that still have the cluster's secret in that namespace, and move their data with `outrigger namespace create {name}` on a node of the store; if no app has ever run in the namespace, add --leave '*'"),
            Self::EarlierRelease => "upgrade all nodes and runtimes of the store first".to_owned(),
            Self::AmongPods { app_id, name } => format!("let the controller inject its sidecar, or give that data up with `outrigger app delete {name}/{app_id}`"),
            _ => return None,
        })
    }
}

impl From<NamespaceError> for Failure {
    fn from(error: NamespaceError) -> Self {
        let (code, exit) = match error {
            NamespaceError::Store(_) => ("OUTR-0036", Exit::Unavailable),
            NamespaceError::NotCreated(_) | NamespaceError::NoGrant => {
                ("OUTR-0022", Exit::NotFound)
            }
            _ => ("OUTR-0048", Exit::Usage),
        };
        let failure = Self::new(code, exit, error.to_string());
        match error.remedy() {
            Some(remedy) => failure.help(remedy),
            None => failure,
        }
    }
}
