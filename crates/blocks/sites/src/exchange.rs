//! The life of a link: the greeting, then following or serving, and its end.

use crate::{
    Site, SiteError, Vector,
    link::{Body, Hello, Link, Message, unexpected},
    site::View,
};

/// The version of these messages.
const PROTOCOL: u32 = 1;

impl Site {
    fn hello(&self, view: &View, peer: &str, follows: bool) -> Body {
        let mut awaited = Vector::default();
        let others = self.settings.peers.iter().filter(|other| *other != peer);
        others
            .filter_map(|other| view.state.first_met.get(other))
            .for_each(|vector| awaited.join(vector));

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
        let settings = &self.settings;
        let name = &peer.site;
        Err(SiteError::Link(if peer.protocol != PROTOCOL {
            format!("the site {name:.100} is of a release that speaks another protocol")
        } else if peer.store != settings.store {
            format!(
                "{} is connected to the store {:.100}: each store has a port of its own",
                settings.store, peer.store
            )
        } else if expected.is_some_and(|expected| expected != name) {
            format!("the address of {} leads to the site {name:.100}", expected.unwrap_or_default())
        } else if !settings.peers.contains(name) {
            format!("the site {name:.100} is none of the peers of {}", settings.site)
        } else if peer.id == view.id {
            format!(
                "the sites {name} and {} have the same store, or copies of its files: reset one",
                settings.site
            )
        } else if peer.vector.get(view.id) > view.vector.get(view.id) {
            return Err(self.note_rolled_back(name, view.id).await);
        } else {
            if peer.rules != self.rules() {
                tracing::warn!(target: "outrigger_sites::link", store = settings.store, peer = name, here = self.rules(), there = %format!("{:.200}", peer.rules), "two sites have different settings");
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

    /// Uses a connection that this site has made to `peer`, to follow it or else to serve it. Returns why that has ended.
    pub async fn call(&self, mut link: Link, peer: &str, follows: bool) -> SiteError {
        let using = async {
            let view = self.look().await?;
            link.send(self.hello(&view, peer, follows)).await?;
            let (hello, _) = self.greeted(&mut link, Some(peer)).await?;
            self.exchange(&mut link, &hello, view.id, follows).await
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
            self.exchange(&mut link, &hello, view.id, !hello.follows).await
        };
        let Err(error) = Box::pin(using).await;
        self.ended(&link, followed.as_deref(), error).await
    }

    async fn exchange(
        &self,
        link: &mut Link,
        peer: &Hello,
        id: u64,
        follows: bool,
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
