//! A link between two sites. One end *serves* its log, and the other *follows* it; either may have made the connection.

use crate::{
    Row, Site, SiteError, Vector,
    site::View,
    tables::{Entry, Floor, Position, Stored},
};
use tokio::sync::mpsc;

/// The version of these messages.
const PROTOCOL: u32 = 1;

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
    protocol: u32,
    #[prost(string, tag = "2")]
    store: String,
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
    rules: String,
    /// What the sender is still catching up with at its other peers.
    #[prost(message, optional, tag = "8")]
    awaited: Option<Vector>,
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

pub(crate) fn rolled_back(site: &str) -> SiteError {
    SiteError::Link(format!(
        "the site {site} has lost writes that another has, as when its files are put back: run outrigger site reset there"
    ))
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

impl Site {
    fn hello(&self, view: &View, peer: &str, follows: bool) -> Body {
        let mut awaited = Vector::default();
        let others = self.settings.peers.iter().filter(|it| *it != peer);
        others.filter_map(|it| view.state.first_met.get(it)).for_each(|it| awaited.join(it));
        let store = self.settings.store.clone();
        let site = self.settings.site.clone();
        Body::Hello(Hello {
            protocol: PROTOCOL,
            store,
            site,
            id: view.id,
            vector: view.context(),
            follows,
            rules: self.rules(),
            awaited: Some(awaited),
        })
    }

    fn rules(&self) -> String {
        let conflicts = if self.settings.keeps_siblings { "siblings" } else { "last-write-wins" };
        format!(
            "conflicts: {conflicts}, writer: {}",
            self.settings.writer.as_deref().unwrap_or("any")
        )
    }

    /// Receives and checks the first message of the other end.
    async fn greeted(
        &self,
        link: &mut Link,
        expected: Option<&str>,
    ) -> Result<(Hello, View), SiteError> {
        let Body::Hello(mut peer) = link.receive().await? else { return Err(unexpected()) };
        let view = self.look().await?;
        let own = &self.settings;
        let name = &peer.site;
        Err(SiteError::Link(if peer.protocol != PROTOCOL {
            format!("the site {name:.100} is of a release that speaks another protocol")
        } else if peer.store != own.store {
            format!(
                "{} is connected to the store {:.100}: each store has a port of its own",
                own.store, peer.store
            )
        } else if expected.is_some_and(|it| it != name) {
            format!("the address of {} leads to the site {name:.100}", expected.unwrap_or_default())
        } else if !own.peers.contains(name) {
            format!("the site {name:.100} is none of the peers of {}", own.site)
        } else if peer.id == view.id {
            format!(
                "the sites {name} and {} have the same store, or copies of its files: reset one",
                own.site
            )
        } else if peer.vector.get(view.id) > view.vector.get(view.id) {
            return Err(self.note_rolled_back(name, view.id).await);
        } else {
            if peer.rules != self.rules() {
                tracing::warn!(store = own.store, peer = name, here = self.rules(), there = %format!("{:.200}", peer.rules), "two sites have different settings");
            }
            // A site has not caught up with a peer that has not caught up itself.
            peer.vector.join(&peer.awaited.take().unwrap_or_default());
            self.note_met(&peer).await?;
            return Ok((peer, view));
        }))
    }

    /// The vector of a peer replaces an earlier one that is not reached yet, since the peer may have lost those writes.
    async fn note_met(&self, peer: &Hello) -> Result<(), SiteError> {
        self.run(|tx, mut view| async move {
            let is_new = !view.state.positions.contains_key(&peer.site)
                && !peer.vector.is_within(&view.vector);
            if is_new || view.behind(std::slice::from_ref(&peer.site)).is_some() {
                view.state.began_empty |= view.vector.is_within(&Vector::default());
                view.state.first_met.insert(peer.site.clone(), peer.vector.clone());
                self.store(&tx, &view.state).await?;
            }
            Ok(())
        })
        .await
    }

    /// This site is the one to reset, so its own status must say so, whichever end of the link it is.
    pub(crate) async fn note_rolled_back(&self, peer: &str, id: u64) -> SiteError {
        let noting = self.run(|tx, mut view| async move {
            view.expect(id)?;
            if view.state.lost_writes.insert(peer.to_owned(), id) != Some(id) {
                self.store(&tx, &view.state).await?;
                tx.making_room();
            }
            Ok(())
        });
        if let Err(error) = Box::pin(noting).await {
            return error;
        }
        let error = rolled_back(&self.settings.site);
        self.note_failure(peer, &error.to_string()).await;
        error
    }

    /// Notes that `peer` has no writes that this site has lost. It may have had some until it was reset.
    pub(crate) async fn note_in_step(&self, peer: &str) -> Result<(), SiteError> {
        self.run(|tx, mut view| async move {
            if view.state.lost_writes.remove(peer).is_some() {
                self.store(&tx, &view.state).await?;
                tx.making_room();
            }
            Ok(())
        })
        .await
    }

    /// Uses a connection that this site has made to `peer`, to follow it or else to serve it. Returns why that has ended.
    pub async fn call(&self, mut link: Link, peer: &str, follows: bool) -> SiteError {
        let using = async {
            let view = self.look().await?;
            link.send(self.hello(&view, peer, follows)).await?;
            let (hello, _) = self.greeted(&mut link, Some(peer)).await?;
            self.exchange(&mut link, &hello, (view.id, follows)).await
        };
        let Err(error) = Box::pin(using).await;
        self.ended(&link, follows.then_some(peer), error).await
    }

    /// Uses a connection that a peer has made. Returns why that has ended.
    pub async fn answer(&self, mut link: Link) -> SiteError {
        let mut followed = None;
        let using = async {
            let (hello, view) = self.greeted(&mut link, None).await?;
            followed = (!hello.follows).then(|| hello.site.clone());
            link.send(self.hello(&view, &hello.site, !hello.follows)).await?;
            self.exchange(&mut link, &hello, (view.id, !hello.follows)).await
        };
        let Err(error) = Box::pin(using).await;
        self.ended(&link, followed.as_deref(), error).await
    }

    async fn exchange(
        &self,
        link: &mut Link,
        peer: &Hello,
        (id, follows): (u64, bool),
    ) -> Result<std::convert::Infallible, SiteError> {
        if follows {
            Box::pin(self.follow(link, peer, id)).await
        } else {
            Box::pin(self.serve(link, peer, id)).await
        }
    }

    async fn ended(&self, link: &Link, followed: Option<&str>, error: SiteError) -> SiteError {
        drop(link.outgoing.try_send(Message { body: Some(Body::End(error.to_string())) }));
        if let Some(peer) = followed {
            self.note_failure(peer, &error.to_string()).await;
        }
        error
    }
}
