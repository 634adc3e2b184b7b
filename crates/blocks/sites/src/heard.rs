//! Notes when each peer was last heard, and why its link has failed.

use crate::{
    Site, SiteError,
    site::rolled_back,
    tables::{HEARD, Heard},
};

impl Site {
    pub(crate) async fn note_heard(&self, peer: &str) -> Result<(), SiteError> {
        self.note_link(peer, |heard| {
            *heard = Heard { at_ms: self.space.now().0, cause: String::new() }
        })
        .await
    }

    /// Stores why a peer is not followed, for the status.
    pub(crate) async fn note_failure(&self, peer: &str, cause: &str) {
        drop(self.note_link(peer, |heard| cause.clone_into(&mut heard.cause)).await);
    }

    async fn note_link(&self, peer: &str, change: impl Fn(&mut Heard)) -> Result<(), SiteError> {
        let key = &self.and(peer.to_owned());
        let change = &change;
        self.run(|tx, _| async move {
            let old = tx.peek(&HEARD, key).await?.unwrap_or_default();
            let mut new = old.clone();
            change(&mut new);
            if new != old {
                tx.put(&HEARD, key, &new, None);
                tx.relaxed();
                tx.making_room();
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
}
