//! [`ReplicatedComponent`]: a site among the components of an app, with its background work and its problems.

use crate::{Network, Site, messages::SiteStatus, metrics};
use futures_util::future::{join, join3};
use outrigger_kernel::{Mono, StorageName};
use outrigger_server::{
    Component, Host,
    clock::instant,
    problems::{ListedProblem, Severity, command_line},
};
use outrigger_state::Store;
use outrigger_work::{Slot, Slots};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often the status is read for metrics and problems.
pub(crate) const WATCHED_EVERY: Duration = Duration::from_secs(2);
/// How long after its start a runtime reports peers that are not connected.
const STARTUP_GRACE: Duration = Duration::from_secs(15);
/// The lag of a peer, or of the clock, from which it is reported.
const LAG_REPORTED: Duration = Duration::from_secs(60);
/// How long two sites with one name are reported. They are found again each time that they have reconnected.
const SHARED_NAME_REPORTED: Duration = Duration::from_secs(60);

/// The site behind the state store of the same name.
#[derive(Debug)]
pub struct ReplicatedComponent {
    pub(crate) shared: Arc<Shared>,
    /// All its settings. A reload that changes none leaves the links as they are.
    whole: String,
    /// Its work starts once the component is in use, and ends with it.
    pub(crate) running: Arc<OnceLock<DropGuard>>,
}

impl Component for ReplicatedComponent {
    fn keep(&mut self, old: &Self) {
        if self.whole == old.whole {
            self.shared = Arc::clone(&old.shared);
            self.running = Arc::clone(&old.running);
        }
    }
}

impl ReplicatedComponent {
    /// The component of `site` for the app whose keys have this `prefix`. Conflicts go to a broker and a topic.
    #[must_use]
    pub fn new(
        site: Arc<Site>,
        network: Network,
        (prefix, conflict_topic): (String, Option<(String, String)>),
        whole: String,
    ) -> Self {
        let started = site.world().mono();
        let stop = CancellationToken::new();
        let stopped = CancellationToken::new();
        let shared = Shared {
            site,
            network,
            prefix,
            conflict_topic,
            status: Mutex::default(),
            disagreement: Mutex::default(),
            started,
            stop,
            stopped,
        };
        Self { shared: Arc::new(shared), whole, running: Arc::default() }
    }
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) site: Arc<Site>,
    network: Network,
    /// What the app's keys begin with.
    pub(crate) prefix: String,
    conflict_topic: Option<(String, String)>,
    status: Mutex<Option<SiteStatus>>,
    disagreement: Mutex<Option<String>>,
    started: Mono,
    pub(crate) stop: CancellationToken,
    pub(crate) stopped: CancellationToken,
}

impl Shared {
    pub(crate) async fn work(self: Arc<Self>, host: Weak<Host>) {
        let site = &*self.site;
        let store = &self.site.settings.store;
        self.warn_of_former_keys().await;

        let links = |slot: Slot| {
            let shared = Arc::clone(&self);
            async move {
                let working = join(shared.network.connect(&shared.site), shared.site.keep_up());
                slot.draining.run_until_cancelled(Box::pin(working)).await;
            }
        };
        let announcements = |slot: Slot| {
            let shared = Arc::clone(&self);
            let host = Weak::clone(&host);
            async move {
                let Some(topic) = &shared.conflict_topic else { return };
                slot.draining
                    .run_until_cancelled(Box::pin(shared.site.announce(
                        &host,
                        &shared.prefix,
                        topic,
                    )))
                    .await;
            }
        };

        let announcing = async {
            if self.conflict_topic.is_some() {
                let group = format!("{store}/{}", self.prefix);
                Slots::new(&site.space, "site conflicts", &group, 1)
                    .run(self.stop.cancelled(), announcements)
                    .await;
            }
        };

        let member = format!("{:016x} {}", site.world().random(), self.topology());
        let slots = Slots::new(&site.space, "site links", store, 1).with_member(&member);
        let answering = async {
            // Peers would take a drill for this site, and on one host the two would even share the port.
            site.space.while_held().await;
            self.network.listen(site).await
        };
        let in_every_runtime = join3(answering, self.watch(&host), self.compare(&slots));
        futures_util::join!(
            Box::pin(slots.run(self.stop.cancelled(), links)),
            Box::pin(announcing),
            self.stop.run_until_cancelled(Box::pin(in_every_runtime))
        );
        self.stopped.cancel();
    }

    /// A component whose type was changed does not see the keys that it had.
    async fn warn_of_former_keys(&self) {
        let site = &self.site;
        let store = &self.site.settings.store;
        let former = Store::new(site.space.clone(), store).list(&self.prefix, None, 1).await;
        if former.is_ok_and(|page| !page.entries.is_empty())
            && site
                .look()
                .await
                .is_ok_and(|view| view.vector.revisions.values().all(|revision| *revision == 0))
        {
            tracing::warn!(
                target: "outrigger_sites::block", "{store} is empty, and the embedded store has keys under its name: outrigger state copy embedded:{store} {store} takes them over"
            );
        }
    }

    /// The name of the site, and a hash of those of its peers.
    fn topology(&self) -> String {
        let settings = &self.site.settings;
        let peers: BTreeSet<_> = settings.peers.iter().collect();
        let hash = format!("{peers:?}")
            .bytes()
            .fold(0_u64, |hash, byte| hash.wrapping_mul(131).wrapping_add(byte.into()));
        format!("{:.100} {hash:x}", settings.site)
    }

    /// Notes whether another runtime has other settings for the same data. Any of them may be the one that makes the connections.
    async fn compare(&self, slots: &Slots) -> Infallible {
        let topology = self.topology();
        let store = &self.site.settings.store;
        let site = &self.site.settings.site;
        loop {
            let members = slots.status().await.unwrap_or_default().members;
            let others = members
                .iter()
                .filter_map(|member| Some(member.name.split_once(' ')?.1))
                .filter(|settings| *settings != topology);
            let disagreement = others.filter_map(|settings| settings.split(' ').next()).max_by_key(|other| other != site).map(|other| match other == site {
                true => format!("another runtime has other peers for {store}, and only one list is used"),
                false => format!("another runtime calls this site {other} for {store}; both have the same data, writer and resets"),
            });
            let before = std::mem::replace(&mut *self.disagreement.lock(), disagreement.clone());
            if let Some(what) = disagreement.filter(|mismatch| before.as_ref() != Some(mismatch)) {
                tracing::warn!(target: "outrigger_sites::block", "{what}");
            }
            self.site.world().sleep(STARTUP_GRACE / 3).await;
        }
    }

    async fn watch(&self, host: &Weak<Host>) -> Infallible {
        loop {
            let status = self.site.status().await.ok();
            if let Some((status, host)) = status.as_ref().zip(host.upgrade()) {
                metrics::record(&host.metrics, &self.site.settings.store, status);
            }
            *self.status.lock() = status;
            self.site.world().sleep(WATCHED_EVERY).await;
        }
    }

    pub(crate) fn problems(&self, host: &Host) -> Vec<ListedProblem> {
        let store = &*self.site.settings.store;
        let app = host.storage_name();
        let status = self.status.lock();
        let peers = match &*status {
            Some(status) if host.world.mono().since(self.started) >= STARTUP_GRACE => {
                &status.peers[..]
            }
            _ => &[],
        };

        let problems = peers.iter().filter_map(|peer| {
            let problem = match (&peer.cause, Duration::from_millis(peer.lag_ms)) {
                (Some(cause), _) => {
                    let what = format!("{store} is cut off from the site {}", peer.site);
                    let problem = ListedProblem::new(Severity::Error, "site-cut-off", &app, what)
                        .cause(cause);
                    match peer.last_contact.as_deref().and_then(instant) {
                        Some(since) => problem.since(since),
                        None => problem,
                    }
                }
                (None, lag) if lag >= LAG_REPORTED => {
                    let what = format!(
                        "the site {} lacks writes of {store} that are {} s old",
                        peer.site,
                        lag.as_secs()
                    );
                    ListedProblem::new(Severity::Warning, "site-lags", &app, what)
                }
                _ => return None,
            };
            Some(
                problem
                    .next(command_line("site status", &[store], Some(app.as_str())))
                    .about("target", store),
            )
        });

        let ahead = self.site.space.now().since(host.world.host_wall());
        let clock = (ahead >= LAG_REPORTED).then(|| {
            let what = format!("the time of {store} is {} s ahead of the clock, so lifetimes and the order of writes differ between sites", ahead.as_secs());
            ListedProblem::new(Severity::Warning, "site-clock-ahead", &app, what)
                .cause("a clock of this site has been ahead, and the time of a store never goes back")
                .next("outrigger clock show")
        });

        let disagreement = self.disagreement.lock().clone().map(|what| {
            ListedProblem::new(Severity::Error, "site-settings-differ", &app, what)
                .cause("components of one name are one store, in all apps and namespaces that share Outrigger's store")
                .next("give them the same site and peers, or another name")
        });
        problems.chain(clock).chain(disagreement).chain(self.shared_name(&app)).collect()
    }

    fn shared_name(&self, app: &StorageName) -> Option<ListedProblem> {
        let (name, found_at) = self.site.shared_name.lock().clone()?;
        if self.site.world().mono().since(found_at) > SHARED_NAME_REPORTED {
            return None;
        }
        let what = format!("two running sites of {} are called {name}", self.site.settings.store);
        Some(
            ListedProblem::new(Severity::Error, "site-name-shared", app, what)
                .cause("they interrupt each other's links, and both take writes if that is the name of the writer")
                .next("stop or rename one"),
        )
    }
}
