//! A link between two sites. One end *serves* its log, and the other *follows* it; either may have made the connection.

use crate::{
    Row, SiteError, Vector,
    tables::{Entry, Floor, Position, Stored},
};
use tokio::sync::mpsc;

/// One end of a connection, which delivers in order until it ends.
#[derive(Debug)]
pub struct Link {
    /// To the other end.
    pub outgoing: mpsc::Sender<Message>,
    /// From the other end.
    pub incoming: mpsc::Receiver<Message>,
}

/// What sites send each other.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(oneof = "Body", tags = "1, 2, 3, 4, 5, 6, 7")]
    pub(crate) body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Body {
    /// The first message of each end.
    #[prost(message, tag = "1")]
    Hello(Hello),
    /// Why an end gives up.
    #[prost(string, tag = "2")]
    End(String),
    /// What the follower has. The first of these says where the log begins for it.
    #[prost(message, tag = "3")]
    Has(Floor),
    #[prost(message, tag = "4")]
    Entries(Entries),
    /// The follower asks for a copy. The answer is the same, then versions, then entries, and then its end.
    #[prost(bool, tag = "5")]
    Copy(bool),
    #[prost(message, tag = "6")]
    Versions(Versions),
    #[prost(message, tag = "7")]
    Copied(Floor),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(crate) protocol: u32,
    #[prost(string, tag = "2")]
    pub(crate) store: String,
    #[prost(string, tag = "3")]
    pub(crate) site: String,
    #[prost(fixed64, tag = "4")]
    pub(crate) id: u64,
    #[prost(message, required, tag = "5")]
    pub(crate) vector: Vector,
    /// Whether the sender follows.
    #[prost(bool, tag = "6")]
    pub(crate) follows: bool,
    /// The settings that should be the same at all sites.
    #[prost(string, tag = "7")]
    pub(crate) rules: String,
    /// What the sender is still catching up with at its other peers.
    #[prost(message, optional, tag = "8")]
    pub(crate) awaited: Option<Vector>,
}

/// The next entries of the log that the follower lacks, perhaps none, and how far the log was read for them.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub(crate) entries: Vec<Entry>,
    #[prost(message, required, tag = "2")]
    pub(crate) position: Position,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Versions {
    /// The row of each.
    #[prost(message, repeated, tag = "1")]
    pub(crate) rows: Vec<Row>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) versions: Vec<Stored>,
}

pub(crate) fn unexpected() -> SiteError {
    SiteError::link("the peer has sent an unexpected message")
}

impl Message {
    /// Whether the peer ends the link with it, and says why.
    pub(crate) fn is_end(&self) -> bool {
        matches!(self.body, Some(Body::End(_)))
    }
}

impl Link {
    pub(crate) async fn send(&self, body: Body) -> Result<(), SiteError> {
        self.outgoing
            .send(Message { body: Some(body) })
            .await
            .map_err(|_| SiteError::link("the connection has ended"))
    }

    /// Cancel-safe.
    pub(crate) async fn receive(&mut self) -> Result<Body, SiteError> {
        match self
            .incoming
            .recv()
            .await
            .ok_or_else(|| SiteError::link("the connection has ended"))?
            .body
        {
            Some(Body::End(why)) => Err(SiteError::Link(format!("the peer says: {why:.500}"))),
            body => body.ok_or_else(unexpected),
        }
    }

    /// The next message, if it has arrived.
    pub(crate) fn arrived(&mut self) -> Result<Option<Body>, SiteError> {
        if self.incoming.is_empty() {
            Ok(None)
        } else {
            futures_util::FutureExt::now_or_never(tokio::task::unconstrained(self.receive()))
                .transpose()
        }
    }
}
