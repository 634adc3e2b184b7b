//! Finds the topics of a pattern, and keeps looking for new ones.
//!
//! The embedded broker reports a new topic through a watch. Other brokers are polled. A late discovery loses nothing, because
//! the pattern's group starts at the earliest event of each topic.

use super::subscription::Subscription;
use crate::{
    AnyBroker, Broker, ExternalBroker,
    api::PubsubComponent,
    connector::ListTopicsError,
    patterns::{PatternScope, TopicSelection},
    tables::TOPICS,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_resources::TopicPattern;
use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Most topics of one pattern. Each has a dispatcher, or at another broker a consumer that may have its own connection.
const EMBEDDED_TOPICS_MAX: usize = 1_000;
const EXTERNAL_TOPICS_MAX: usize = 100;
/// How often another broker is asked for its topics, and how long any broker has to answer.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a failed listing of embedded topics is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Some publishers rewrite the record of their topic with each event. So each listing is followed by a pause of `PAUSE_FACTOR` times
/// its duration, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 9;

/// Why a pattern does not get all of its events.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Shortfall {
    #[error("this broker cannot serve a pattern: {0}")]
    Unsupported(String),
    #[error(
        "the app may not subscribe to any topic of this pattern: name each topic in subscriptionScopes and allowedTopics of the component"
    )]
    OutOfScope,
    #[error("the broker's topics cannot be listed, so the events of new topics wait: {0}")]
    Unlisted(String),
    #[error(
        "the pattern matches more than {0} topics, and the events of the others wait: divide it into narrower patterns"
    )]
    TooMany(usize),
}

/// What a search has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) topics: BTreeSet<String>,
    /// Whether the first attempt to list the topics has ended.
    pub(super) has_looked: bool,
    pub(super) shortfall: Option<Shortfall>,
}

impl Found {
    /// Takes over the result of a listing. The topics that are being read keep their places within the `limit`.
    fn update(
        &mut self,
        selection: &TopicSelection,
        listed: Result<Vec<String>, Shortfall>,
        limit: usize,
    ) {
        self.has_looked = true;
        self.shortfall = None;
        self.topics.retain(|topic| selection.contains(topic));
        let mut listed = match listed {
            Ok(listed) => BTreeSet::from_iter(listed),
            Err(shortfall) => {
                if matches!(shortfall, Shortfall::Unsupported(_)) {
                    self.topics.clear();
                }
                self.shortfall = Some(shortfall);
                return;
            }
        };

        listed.retain(|topic| selection.contains(topic));
        self.topics.retain(|topic| listed.remove(topic));
        let room = limit.saturating_sub(self.topics.len());
        if listed.len() > room {
            self.shortfall = Some(Shortfall::TooMany(limit));
        } else if selection.scope.is_allow_list && selection.scope.listed.is_empty() {
            self.shortfall = Some(Shortfall::OutOfScope);
        }
        self.topics.extend(listed.into_iter().take(room));
    }
}

/// A running search. Dropping it ends it.
pub(super) struct TopicSearch {
    found: watch::Receiver<Found>,
    _running: DropGuard,
}

impl TopicSearch {
    /// Starts to look for the topics of `subscription`. Until the first listing, it reports the `known` ones.
    pub(super) fn start(
        world: &Arc<dyn World>,
        component: &Arc<PubsubComponent>,
        app_id: &Arc<str>,
        subscription: &Subscription,
        pattern: TopicPattern,
        known: BTreeSet<String>,
    ) -> Self {
        let (report, found) = watch::channel(Found { topics: known, ..Found::default() });
        let searcher = Searcher {
            world: Arc::clone(world),
            component: Arc::clone(component),
            app_id: Arc::clone(app_id),
            pattern,
            group: subscription.group(component).to_owned(),
            dead_letter_topic: subscription.dead_letter_topic.clone(),
            report,
        };

        let stop = CancellationToken::new();
        let running = stop.clone().drop_guard();
        let task = async move {
            stop.run_until_cancelled(searcher.run()).await;
        };
        drop(world.spawn("topic pattern", Box::pin(task)));
        Self { found, _running: running }
    }

    pub(super) fn found(&mut self) -> Found {
        self.found.borrow_and_update().clone()
    }

    /// Waits until [`TopicSearch::found`] has something new.
    pub(super) async fn changed(&mut self) {
        if self.found.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// The task of a search.
struct Searcher {
    world: Arc<dyn World>,
    component: Arc<PubsubComponent>,
    app_id: Arc<str>,
    pattern: TopicPattern,
    group: String,
    dead_letter_topic: Option<String>,
    report: watch::Sender<Found>,
}

impl Searcher {
    async fn run(&self) {
        match &self.component.broker {
            AnyBroker::Embedded(broker) => self.watch(broker).await,
            AnyBroker::External(external) => self.poll(&*external.broker).await,
        }
    }

    async fn watch(&self, broker: &Broker) {
        let world = &*self.world;
        let space = broker.space();
        space.until_released().await;
        let mut topics = space.watch(TOPICS.range(&(broker.name().to_owned(),)));
        let mut protections = broker.protections.subscribe();

        // A broker in memory keeps the events of these topics for as long as the selection lives.
        let mut selection = Arc::new(self.selection());
        broker.dispatchers.expect(&selection);
        loop {
            let began = world.mono();
            let listing = selection.store_and_list(space, broker.name(), &self.group);
            let listed = match within(world, Deadline::after(world, LIST_TIMEOUT), listing).await {
                Ok(listed) => listed.map_err(|error| Shortfall::Unlisted(error.to_string())),
                Err(elapsed) => Err(Shortfall::Unlisted(elapsed.to_string())),
            };
            let has_failed = listed.is_err();
            self.update(&selection, listed, EMBEDDED_TOPICS_MAX);

            let pause = (world.mono().since(began) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            world.sleep(pause).await;
            tokio::select! {
                biased;
                Ok(()) = protections.changed() => {
                    let changed = Arc::new(self.selection());
                    broker.dispatchers.expect(&changed);
                    selection = changed;
                }
                _ = topics.changed() => {}
                () = world.sleep(RETRY_PAUSE), if has_failed => {}
            }
        }
    }

    async fn poll(&self, broker: &dyn ExternalBroker) {
        let world = &*self.world;
        let selection = self.selection();
        loop {
            let listing = broker.list_topics(self.pattern.prefix());
            let listed = match within(world, Deadline::after(world, LIST_TIMEOUT), listing).await {
                Ok(Ok(topics)) => Ok(topics),
                Ok(Err(ListTopicsError::Unsupported(why))) => Err(Shortfall::Unsupported(why)),
                Ok(Err(ListTopicsError::Failed(why))) => Err(Shortfall::Unlisted(why)),
                Err(elapsed) => Err(Shortfall::Unlisted(elapsed.to_string())),
            };
            self.update(&selection, listed, EXTERNAL_TOPICS_MAX);
            world.sleep(POLL_INTERVAL).await;
        }
    }

    fn update(
        &self,
        selection: &TopicSelection,
        listed: Result<Vec<String>, Shortfall>,
        limit: usize,
    ) {
        self.report.send_if_modified(|found| {
            let before = found.clone();
            found.update(selection, listed, limit);
            *found != before
        });
    }

    /// The pattern with the app's scopes, in a form that the sweeper of any process can apply. Scopes treat all topics alike that
    /// they do not name, so it is enough to ask about those that they name.
    fn selection(&self) -> TopicSelection {
        let PubsubComponent { scopes, broker, app, .. } = &*self.component;
        let granted = scopes.subscription.get(&*self.app_id);
        let mut named = &scopes.allowed | &scopes.protected;
        named.extend(granted.into_iter().flatten().cloned());
        named.extend(self.dead_letter_topic.clone());
        if let AnyBroker::Embedded(broker) = broker {
            named.extend(broker.protections.borrow().keys().cloned());
        }

        let is_allow_list = granted.is_some() || !scopes.allowed.is_empty();
        named.retain(|topic| {
            let is_read = self.component.can_subscribe(&self.app_id, topic)
                && self.dead_letter_topic.as_ref() != Some(topic);
            self.pattern.matches(topic) && is_read == is_allow_list
        });
        let listed = Vec::from_iter(named);
        let scope = PatternScope { app: app.as_str().to_owned(), is_allow_list, listed };
        TopicSelection { pattern: self.pattern.clone(), scope }
    }
}

#[cfg(test)]
mod tests {
    use super::{Found, PatternScope, Shortfall, TopicPattern, TopicSelection};

    #[test]
    fn topics_keep_their_places_at_the_limit_and_while_listing_fails() {
        let pattern = TopicPattern::parse("t.*").unwrap();
        let selection = TopicSelection { pattern, scope: PatternScope::default() };
        let names = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let mut found = Found::default();

        found.update(&selection, Ok(names("t.z other")), 2);
        assert_eq!(found.shortfall, None);

        found.update(&selection, Ok(names("t.a t.b t.z")), 2);
        assert_eq!(Vec::from_iter(found.topics.clone()), names("t.a t.z"));
        assert_eq!(found.shortfall, Some(Shortfall::TooMany(2)));

        found.update(&selection, Err(Shortfall::Unlisted("down".to_owned())), 2);
        assert_eq!(found.topics.len(), 2);

        found.update(&selection, Ok(names("t.a t.b")), 2);
        assert_eq!(found.shortfall, None);
        assert_eq!(Vec::from_iter(found.topics), names("t.a t.b"));
    }
}
