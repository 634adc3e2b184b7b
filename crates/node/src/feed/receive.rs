//! The connection to the controller. While there is none, the last set stays as it is.

use super::{DEFAULT, Feed, Received};
use crate::resources::DEFAULTS;
use bytes::Bytes;
use outrigger_kernel::World;
use outrigger_kubernetes::feed::{
    self, Assembler, Client, FeedError, Frame, HEARTBEAT, HEARTBEAT_INTERVAL, Hello, Lines, Offer,
    Set, Upstream,
};
use outrigger_resilience::LoopBackoff;
use std::{convert::Infallible, sync::Arc, time::Duration};

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// The controller ends each stream now and then, so the first failures are no news.
const FAILURES_BEFORE_WARNING: u32 = 3;

pub(crate) async fn run(feed: Arc<Feed>, world: Arc<dyn World>) {
    let mut backoff = LoopBackoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut logged = String::new();
    for connection in 1..u64::MAX {
        let Err(error) = Box::pin(feed.connect(connection, &world)).await;
        if feed.received.borrow().as_ref().is_some_and(|received| received.connection == connection)
        {
            backoff.reset();
            logged.clear();
        }

        if backoff.failures() >= FAILURES_BEFORE_WARNING && logged != error.to_string() {
            logged = error.to_string();
            tracing::warn!(
                "cannot get resources from the controller {}, and keeps trying: {error}",
                feed.settings.host
            );
        }
        backoff.wait(&*world).await;
    }
}

impl Feed {
    async fn connect(
        &self,
        connection: u64,
        world: &Arc<dyn World>,
    ) -> Result<Infallible, FeedError> {
        let settings = &self.settings;
        // The kubelet replaces the token before it expires.
        let token = std::fs::read_to_string(&settings.token_file)?;
        let client = Client::new(&settings.host, &settings.root, Arc::clone(world))?;
        let hello = Hello {
            configurations: settings.configurations.clone(),
            defaults: DEFAULTS.map(|(name, _)| name.to_owned()).into(),
        };
        let address = (&*settings.host, settings.port);
        let (upstream, lines) =
            client.open(address, feed::PATH, &token, feed::line(&hello)).await?;
        tokio::select! {
            ended = self.read_sets(connection, lines, &**world) => ended,
            ended = self.send_reports(connection, upstream, &**world) => ended,
        }
    }

    async fn read_sets(
        &self,
        connection: u64,
        mut lines: Lines,
        world: &dyn World,
    ) -> Result<Infallible, FeedError> {
        let mut assembler = Assembler::default();
        loop {
            let frame: Frame = lines.read(world).await?;
            if let Frame::PodReady(is_ready) = frame {
                self.is_pod_ready.send_replace(is_ready);
            } else if let Some(set) = assembler.push(frame)? {
                self.receive(connection, set);
            }
        }
    }

    pub(super) fn receive(&self, connection: u64, mut set: Set) {
        for name in &set.defaults {
            let offer = Offer { versions: vec![Arc::default()], ..Offer::default() };
            set.offers.insert(feed::key(DEFAULT, name), offer);
        }
        self.received.send_replace(Some(Arc::new(Received { connection, set })));
    }

    async fn send_reports(
        &self,
        connection: u64,
        mut upstream: Upstream,
        world: &dyn World,
    ) -> Result<Infallible, FeedError> {
        let mut reports = self.report.subscribe();
        reports.mark_changed();
        loop {
            let line = tokio::select! {
                Ok(()) = reports.changed() => match &*reports.borrow_and_update() {
                    Some((own, report)) if *own == connection => feed::line(report),
                    _ => Bytes::from_static(HEARTBEAT),
                },
                () = world.sleep(HEARTBEAT_INTERVAL) => Bytes::from_static(HEARTBEAT),
            };
            upstream.send_data(line).await.map_err(|_| FeedError::Ended)?;
        }
    }
}
