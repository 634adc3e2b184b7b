//! The messages between a pod and a node. A connection has one request and one response, each with its length before it.

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use outrigger_engine_raft::tls::enrolment::Issued;
use outrigger_kubernetes::review::{Refusal, TOKEN_BYTES_MAX};
use outrigger_namespaces::NamespaceError;
use prost::Message;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

/// Small, since a node reads a request before it knows the sender.
const MESSAGE_BYTES_MAX: usize = TOKEN_BYTES_MAX + 1024;

/// Its `Debug` form shows the token, so it is never logged.
#[derive(Clone, Message)]
pub(super) struct Request {
    #[prost(string, tag = "1")]
    pub(super) token: String,
    #[prost(oneof = "Wanted", tags = "2, 3")]
    pub(super) wanted: Option<Wanted>,
}

#[derive(Clone, prost::Oneof)]
pub(super) enum Wanted {
    /// A certificate for this request (PKCS#10). The token is the pod's.
    #[prost(bytes, tag = "2")]
    Certificate(Vec<u8>),
    /// The name of the token's user, who must be an operator of this namespace.
    #[prost(string, tag = "3")]
    Operator(String),
}

#[derive(Clone, Message)]
pub(super) struct Response {
    #[prost(oneof = "Outcome", tags = "1, 2, 3, 4")]
    pub(super) outcome: Option<Outcome>,
}

#[derive(Clone, prost::Oneof)]
pub(super) enum Outcome {
    #[prost(message, tag = "1")]
    Certificate(Certificate),
    #[prost(string, tag = "2")]
    Operator(String),
    #[prost(string, tag = "3")]
    Refused(String),
    #[prost(string, tag = "4")]
    Unavailable(String),
}

/// An [`Issued`] with its times.
#[derive(Clone, Message)]
pub(super) struct Certificate {
    #[prost(bytes, repeated, tag = "1")]
    pub(super) chain: Vec<Vec<u8>>,
    #[prost(bytes, repeated, tag = "2")]
    pub(super) node_roots: Vec<Vec<u8>>,
    #[prost(bytes, repeated, tag = "3")]
    pub(super) host_roots: Vec<Vec<u8>>,
    #[prost(uint64, tag = "4")]
    pub(super) issued_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(super) expires_ms: u64,
}

impl Certificate {
    pub(super) fn issued(&self) -> Issued {
        let Self { chain, node_roots, host_roots, .. } = self.clone();
        Issued { chain, node_roots, host_roots }
    }
}

/// Why a pod does not get what it has asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// Every node would say the same, until somebody acts.
    #[error("{0}")]
    Refused(String),
    /// Another node, or a later attempt, may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl Denial {
    pub(super) fn unavailable(why: impl fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }
}

impl From<Refusal> for Denial {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

impl From<NamespaceError> for Denial {
    fn from(error: NamespaceError) -> Self {
        let why =
            error.remedy().map_or_else(|| error.to_string(), |remedy| format!("{error}; {remedy}"));
        match error {
            NamespaceError::Store(_) | NamespaceError::Creating(_) => Self::Unavailable(why),
            _ => Self::Refused(why),
        }
    }
}

fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_codec()
}

pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> io::Result<()> {
    FramedWrite::new(stream, codec()).send(Bytes::from(message.encode_to_vec())).await
}

pub(super) async fn receive<T: Message + Default>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let frame = FramedRead::new(stream, codec()).next().await;
    Ok(T::decode(frame.ok_or(io::ErrorKind::UnexpectedEof)??)?)
}
