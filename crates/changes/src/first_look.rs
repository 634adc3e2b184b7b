//! [`FirstLook`]: what a start reads before it plans. A start must also work while the store is down, so it can do without.

use crate::{
    ledger::{Ledger, Remembered},
    planner::SagaFinding,
    sagas::Sagas,
    survey::{App, FIRST_SEARCH, OtherRuntimes, SearchResult, Unchecked},
};
use futures_util::future::join3;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::Components;
use std::time::Duration;

/// How long a start waits for a store from which this process has never heard.
const FIRST_CONTACT: Duration = Duration::from_secs(1);
/// How often the store is read if it fails in a way that may pass, as when it loses a snapshot in a failover.
const ATTEMPTS_MAX: u32 = 3;

/// What the store has said, or why it has not.
pub(crate) struct FirstLook {
    pub(crate) remembered: Result<Remembered, Unchecked>,
    pub(crate) sagas: Result<Vec<SagaFinding>, Unchecked>,
    pub(crate) search: SearchResult,
}

impl FirstLook {
    /// `None` if this process has not reached its store. It logs a warning unless it has all answers.
    pub(crate) async fn take(
        app: &App<'_>,
        components: &Components,
        others: &dyn OtherRuntimes,
    ) -> Option<Self> {
        let mut reading = Box::pin(Self::read_with_retries(app, components, others));
        let deadline = Deadline::after(app.world, FIRST_CONTACT);
        let look = match within(app.world, deadline, &mut reading).await {
            Ok(look) => look,
            Err(_) if has_reached_store(app) => reading.await,
            Err(_) => {
                warn_unchecked(app, &Unchecked::Timeout);
                return None;
            }
        };

        if let Some(failure) = look.failures().next() {
            warn_unchecked(app, failure);
        }
        Some(look)
    }

    async fn read_with_retries(
        app: &App<'_>,
        components: &Components,
        others: &dyn OtherRuntimes,
    ) -> Self {
        let mut attempts = 0;
        loop {
            let look = Self::read(app, components, others).await;
            attempts += 1;
            let is_down = look.failures().any(|failure| matches!(failure, Unchecked::Timeout));
            if is_down || attempts == ATTEMPTS_MAX || !look.failures().any(may_pass) {
                return look;
            }
        }
    }

    async fn read(app: &App<'_>, components: &Components, others: &dyn OtherRuntimes) -> Self {
        let ledger = Ledger(app);
        let sagas = async {
            // A pod has chosen its sagas by the same rules.
            if app.is_pod {
                return Ok(Vec::new());
            }
            Sagas { loaded: &[], wanted: components, others }.find(app).await
        };

        let searching = app.search(components, FIRST_SEARCH);
        let (remembered, sagas, search) = join3(ledger.read(), sagas, searching).await;
        Self { remembered, sagas, search }
    }

    fn failures(&self) -> impl Iterator<Item = &Unchecked> {
        let all = [
            self.search.ordered_failure.as_ref(),
            self.search.unordered_failure.as_ref(),
            self.sagas.as_ref().err(),
            self.remembered.as_ref().err(),
        ];
        all.into_iter().flatten()
    }
}

/// A process learns the store's time when it connects, and a node of a cluster when it hears from a leader.
fn has_reached_store(app: &App<'_>) -> bool {
    app.space.as_ref().is_none_or(|space| space.engine().knows_time())
}

fn may_pass(failure: &Unchecked) -> bool {
    matches!(failure, Unchecked::Store(StoreFault::Unavailable(_)))
}

fn warn_unchecked(app: &App<'_>, failure: &Unchecked) {
    tracing::warn!(
        app_id = app.name.id(),
        "{failure}; the app starts all the same, and once the store responds, `outrigger doctor` lists any work that is left behind"
    );
}
