//! Why a pluggable component cannot be used.

use super::{CONSUMER_ID, PACKAGE, channel::ChannelError, companion::CompanionError};
use std::{fmt::Display, sync::Arc, time::Duration};
use tonic::Status;

/// A component that cannot be reached, queried or initialised.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{peer} {fault}")]
pub struct LinkError {
    peer: String,
    /// All callers that have waited for one attempt share its failure.
    fault: Arc<PeerFault>,
}

impl LinkError {
    pub(super) fn new(peer: &impl Display, fault: PeerFault) -> Self {
        Self { peer: peer.to_string(), fault: Arc::new(fault) }
    }
}

/// The cause of a [`LinkError`], worded to follow the name of the program.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerFault {
    #[error(transparent)]
    Channel(#[from] ChannelError),
    #[error("is not available: {0}")]
    Companion(Arc<CompanionError>),
    #[error("does not answer")]
    Silent,
    #[error("does not list its services: {}", .0.message())]
    Reflection(Box<Status>),
    #[error("has no service {PACKAGE}{0}")]
    NoService(&'static str),
    #[error(
        "would take the broker's session from the running component {0}: restart to apply a change, and give each component a {CONSUMER_ID} of its own"
    )]
    SessionTaken(String),
    #[error("does not answer within its initTimeout of {0:?}")]
    InitTimeout(Duration),
    #[error("cannot be initialised: {}", .0.message())]
    Init(Box<Status>),
    #[error("does not list its features: {}", .0.message())]
    Features(Box<Status>),
}
