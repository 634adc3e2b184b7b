//! The definition of a subscription (broker, topic, routes), how duplicates are merged, and its retry defaults.
//!
//! Subscriptions have three sources and one form: resource files ([`Subscription::declared`]), the app's response
//! (`discovery`), and streams that the app opens. Two subscriptions to the same broker and topic, with the same `consumerID` or none, are merged:
//!
//! | wanted by | against | wins |
//! |---|---|---|
//! | the app, when asked | a resource file | the app |
//! | a resource file | a later resource file | the first, with a warning |
//! | the app, when asked | a later entry of the same response | the last, with a warning |
//! | a stream | anything | neither: each gets all events |
//!
//! The retries of a failed message:
//!
//! | policy `inbound` | dead-letter topic | a message that fails |
//! |---|---|---|
//! | given | either | is retried as the policy says, then dead-lettered, or dropped with a warning |
//! | none | yes | is retried 3 times, 100 ms to 10 s apart, then dead-lettered |
//! | none | no | is retried for ever, 100 ms to 10 s apart |
//!
//! With a `circuitBreaker`, an app that fails too often is not called for a while: deliveries in flight wait until
//! their timeout, and only then count as failed.
//!
//! The reference implementation dead-letters on the first failure if there is no policy. Three quick retries cost a
//! second and save a message that met a restart or a lock; a policy with `maxRetries: 0` turns them off.

use crate::{
    AnyBroker, Batch, IllegalName, SubscribeOptions, api::PubsubComponent, dead_letter::Cause,
    log_scope, names::check_name, subscription::Left,
};
use outrigger_kernel::Wall;
use outrigger_proto::runtime::v1 as pb;
use outrigger_resilience::{Backoff, Matching, Retry};
use outrigger_resources::{self as resources, InvalidTopicPattern, TopicPattern};
use outrigger_server::names;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

/// The default size of a bulk delivery.
pub(crate) const BULK_MESSAGES: u32 = 100;
/// The default time that a bulk delivery waits to fill.
pub(crate) const BULK_WAIT: Duration = Duration::from_secs(1);
/// The largest size of a bulk delivery.
pub(crate) const BULK_MESSAGES_MAX: u32 = 10_000;
/// The longest time that a bulk delivery may wait to fill.
pub(crate) const BULK_WAIT_MAX: Duration = Duration::from_secs(60 * 60);

/// The metadata entry that names a subscription's consumer group.
const CONSUMER_ID: &str = "consumerID";
/// The metadata entry with which the metadata API shows the pattern that has found a topic.
const TOPIC_PATTERN: &str = "topicPattern";

/// Retries before a message without a policy is dead-lettered.
const RETRIES: u32 = 3;
/// First and longest backoff if there is no policy.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The default in-flight limit.
const IN_FLIGHT: u32 = 64;

/// Where a subscription comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A resource file.
    Declarative,
    /// The app's response to discovery.
    Programmatic,
    /// A stream that the app has opened.
    Streaming,
}

/// Events for which the condition holds go to the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// CEL over `event`.
    pub(crate) condition: String,
    /// The app's path.
    pub(crate) path: String,
}

/// One topic that an app subscribes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// The broker component's name.
    pub(crate) pubsub: Arc<str>,
    /// The topic, or a pattern.
    pub(crate) topic: Arc<str>,
    /// The pattern that has found the topic.
    pub(crate) found_by: Option<Arc<str>>,
    /// Routing rules; the first match wins.
    pub(crate) rules: Vec<Rule>,
    /// The path if no rule matches; with `None` such events are not delivered.
    pub(crate) default: Option<String>,
    /// Options, such as `rawPayload`.
    pub(crate) metadata: BTreeMap<String, String>,
    /// Whether it reads as its default group, whatever `consumerID` the metadata has. A pluggable component still gets that entry.
    pub(crate) ignores_consumer_id: bool,
    /// The topic for events that are given up.
    pub(crate) dead_letter_topic: Option<String>,
    /// Several events per delivery; `None` for one at a time.
    pub(crate) bulk: Option<Batch>,
    /// Where the subscription comes from.
    pub(crate) kind: Kind,
}

impl Subscription {
    /// A subscription without options: everything to `path`.
    pub(crate) fn new(kind: Kind, pubsub: &str, topic: &str, path: &str) -> Self {
        Self {
            pubsub: pubsub.into(),
            topic: topic.into(),
            found_by: None,
            rules: Vec::new(),
            default: Some(path.to_owned()),
            metadata: BTreeMap::new(),
            ignores_consumer_id: false,
            dead_letter_topic: None,
            bulk: None,
            kind,
        }
    }

    /// The subscription that a resource file declares.
    pub(crate) fn declared(resource: &resources::Subscription) -> Self {
        let rule = |rule: &resources::RouteRule| Rule {
            condition: rule.condition.clone(),
            path: rule.path.clone(),
        };
        Self {
            pubsub: resource.pubsub_name.as_str().into(),
            topic: resource.topic.as_str().into(),
            found_by: None,
            rules: resource.routes.rules.iter().map(rule).collect(),
            default: resource.routes.default.clone(),
            metadata: resource.metadata.clone(),
            ignores_consumer_id: false,
            dead_letter_topic: resource.dead_letter_topic.clone(),
            bulk: resource.bulk.map(|bulk| batch(bulk.max_messages, bulk.max_wait)),
            kind: Kind::Declarative,
        }
    }

    /// Whether its messages are taken as bytes without an envelope.
    pub(crate) fn is_raw(&self) -> bool {
        self.is_set(names::RAW_PAYLOAD)
    }

    /// Whether the option `name` is true.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        let option = self.metadata.iter().find(|(option, _)| option.eq_ignore_ascii_case(name));
        option.is_some_and(|(_, value)| {
            matches!(value.trim(), "1" | "t" | "T" | "true" | "True" | "TRUE")
        })
    }

    /// What tells it from the app's other subscriptions.
    pub(crate) fn key(&self) -> Key {
        Key {
            pubsub: Arc::clone(&self.pubsub),
            topic: Arc::clone(&self.topic),
            consumer_id: self.consumer_id().map(Arc::from),
        }
    }

    fn consumer_id(&self) -> Option<&str> {
        if self.ignores_consumer_id {
            return None;
        }
        resources::consumer_id(&self.metadata).unwrap_or_default()
    }

    /// The consumer group that it reads as.
    pub(crate) fn group<'a>(&'a self, component: &'a PubsubComponent) -> &'a str {
        self.consumer_id().unwrap_or(&component.consumer_group)
    }

    /// Whether its topic is a pattern.
    pub(crate) fn is_pattern(&self) -> bool {
        resources::is_topic_pattern(&self.topic)
    }

    /// Whether it is a pattern that the broker of `component` matches itself.
    pub(crate) fn is_filter(&self, component: &PubsubComponent) -> bool {
        component.broker.takes_topic_filters() && self.is_pattern()
    }

    /// Whether it is a pattern that becomes one subscription for each of its topics.
    pub(crate) fn is_expanded(&self, component: &PubsubComponent) -> bool {
        self.is_pattern() && !self.is_filter(component)
    }

    /// Its topic as a pattern. The names are checked as a broker would check them for each topic.
    pub(crate) fn checked_pattern(
        &self,
        component: &PubsubComponent,
    ) -> Result<TopicPattern, UnusablePattern> {
        check_name("topic", &self.topic)?;
        check_name("group", self.group(component))?;
        TopicPattern::parse(&self.topic)
            .map_err(|error| UnusablePattern::Syntax(Arc::clone(&self.topic), error))
    }

    /// The same subscription, with a `consumerID` exactly if it reads as another group than that of `component`. Two subscriptions
    /// to a topic then have the same key if the broker would take them for one.
    pub(crate) fn for_component(&self, component: &PubsubComponent) -> Self {
        let group = match self.consumer_id() {
            Some(named) => named.to_owned(),
            None if self.is_expanded(component) => self.default_group(component),
            None => return self.clone(),
        };

        if component.is_own_group(&group) {
            return self.ignoring_consumer_id();
        }

        let mut metadata = self.metadata.clone();
        metadata.retain(|name, _| !name.eq_ignore_ascii_case(CONSUMER_ID));
        metadata.insert(CONSUMER_ID.to_owned(), group);
        Self { metadata, ignores_consumer_id: false, ..self.clone() }
    }

    /// The group that it reads as without a `consumerID`.
    pub(crate) fn default_group(&self, component: &PubsubComponent) -> String {
        if self.is_expanded(component) {
            // In the component's group, it would take events away from the subscriptions by name.
            format!("{}--{}", component.consumer_group, self.topic)
        } else {
            component.consumer_group.clone()
        }
    }

    /// Whether its `consumerID` is neither the group of `component` nor its own default.
    pub(crate) fn names_other_group(&self, component: &PubsubComponent) -> bool {
        self.consumer_id().is_some_and(|named| {
            named != component.consumer_group && named != self.default_group(component)
        })
    }

    /// The same subscription in its default group.
    pub(crate) fn ignoring_consumer_id(&self) -> Self {
        Self { ignores_consumer_id: true, ..self.clone() }
    }

    /// The subscription to one `topic` of this pattern.
    pub(crate) fn for_topic(&self, topic: &str) -> Self {
        Self { topic: topic.into(), found_by: Some(Arc::clone(&self.topic)), ..self.clone() }
    }

    /// The options with which to subscribe at the broker of `component`.
    pub(crate) fn options(&self, component: &PubsubComponent) -> SubscribeOptions {
        let group = self.group(component);
        let max_in_flight = match self.bulk {
            // With room for two, one bulk that hangs does not stop all other keys.
            Some(bulk) if component.max_in_flight == 0 => {
                bulk.max_messages.saturating_mul(2).max(in_flight(component))
            }
            _ => in_flight(component),
        };

        SubscribeOptions {
            max_in_flight,
            batch: self.bulk,
            retry: retry_policy(component, self.dead_letter_topic.is_some()),
            dead_letter_topic: self.dead_letter_topic.clone(),
            delivery_timeout: component.inbound.timeout,
            metadata: self.metadata.clone(),
            app: component.app.clone(),
            ..SubscribeOptions::new(self.topic.to_string(), group)
        }
    }

    /// Its form in the metadata API, with the reason why it is not served. The default path is a rule with an empty
    /// condition.
    pub(crate) fn listed(&self, not_served: Option<&str>) -> pb::PubsubSubscription {
        let rule = |condition: &str, path: &str| pb::PubsubSubscriptionRule {
            r#match: condition.to_owned(),
            path: path.to_owned(),
        };
        let rules = self.rules.iter().map(|route| rule(&route.condition, &route.path));
        let rules = rules.chain(self.default.iter().map(|path| rule("", path))).collect();
        let kind = match self.kind {
            Kind::Declarative => pb::PubsubSubscriptionType::Declarative,
            Kind::Programmatic => pb::PubsubSubscriptionType::Programmatic,
            Kind::Streaming => pb::PubsubSubscriptionType::Streaming,
        };
        let mut metadata = self.metadata.clone();
        metadata.extend(not_served.map(|why| (names::NOT_SERVED.to_owned(), why.to_owned())));
        if let Some(pattern) = &self.found_by {
            metadata.insert(TOPIC_PATTERN.to_owned(), pattern.to_string());
        }
        pb::PubsubSubscription {
            pubsub_name: self.pubsub.to_string(),
            topic: self.topic.to_string(),
            metadata,
            rules: Some(pb::PubsubSubscriptionRules { rules }),
            dead_letter_topic: self.dead_letter_topic.clone().unwrap_or_default(),
            r#type: kind.into(),
        }
    }
}

/// Why a subscription to a pattern cannot be served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnusablePattern {
    #[error(transparent)]
    Name(#[from] IllegalName),
    #[error("{0} {1}")]
    Syntax(Arc<str>, InvalidTopicPattern),
}

/// The in-flight limit of each subscription.
pub(crate) fn in_flight(component: &PubsubComponent) -> u32 {
    match (component.max_in_flight, &component.broker) {
        (0, AnyBroker::External(external)) => {
            external.broker.default_in_flight().unwrap_or(IN_FLIGHT)
        }
        (0, AnyBroker::Embedded(_)) => IN_FLIGHT,
        (limit, _) => limit,
    }
}

/// The retry policy for events of `component`. The default is a few retries with `dead_letters` or a broker that has dead
/// letters of its own, and unlimited otherwise.
#[must_use]
pub fn retry_policy(component: &PubsubComponent, dead_letters: bool) -> Retry {
    let is_kept = dead_letters || component.broker.takes_back(Cause::Exhausted);
    component.inbound.retry.clone().unwrap_or_else(|| without_policy(is_kept))
}

fn without_policy(dead_letters: bool) -> Retry {
    Retry {
        backoff: Backoff::exponential(BACKOFF_FIRST, BACKOFF_MAX),
        max_retries: dead_letters.then_some(RETRIES),
        matching: Matching::default(),
    }
}

/// Whether a subscription on `old` can continue unchanged when the component becomes `new`.
pub(crate) fn is_same(old: &Arc<PubsubComponent>, new: &Arc<PubsubComponent>) -> bool {
    Arc::ptr_eq(old, new) || (old.broker.is(&new.broker) && is_alike(old, new))
}

/// The same, whatever their brokers are.
pub(crate) fn is_alike(old: &PubsubComponent, new: &PubsubComponent) -> bool {
    old.scopes == new.scopes
        && old.consumer_group == new.consumer_group
        && old.allowed_consumer_ids == new.allowed_consumer_ids
        && old.inbound == new.inbound
        && old.max_in_flight == new.max_in_flight
}

/// How long the deliveries of a subscription on `old` may go on when a reload has changed it: until they time out, or count as
/// hanging. One that is cut off runs twice, but the successor may have to wait for it.
pub(crate) fn change_grace(old: &PubsubComponent) -> Duration {
    old.inbound.timeout.unwrap_or_default().max(outrigger_server::problems::HANGS_AFTER)
}

/// Batch settings clamped to the limits; zero means the default, as on the wire.
pub(crate) fn batch(max_messages: u32, max_wait: Duration) -> Batch {
    Batch {
        max_messages: if max_messages == 0 {
            BULK_MESSAGES
        } else {
            max_messages.min(BULK_MESSAGES_MAX)
        },
        max_wait: if max_wait.is_zero() { BULK_WAIT } else { max_wait.min(BULK_WAIT_MAX) },
    }
}

/// Identifies a subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    pub(crate) pubsub: Arc<str>,
    pub(crate) topic: Arc<str>,
    /// `None` for the group of the component.
    pub(crate) consumer_id: Option<Arc<str>>,
}

/// Since when and why something does not work.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) since: Wall,
    pub(crate) cause: String,
}

/// The subscriptions that are refused.
pub(crate) type Refusals = BTreeMap<Key, Failure>;

/// Records why the subscription `key` is not served, and logs a new reason once.
pub(super) fn note_refusal(refusals: &mut Refusals, key: &Key, reason: String, now: Wall) {
    // A new reason keeps the time of the first refusal.
    let first = Failure { since: now, cause: String::new() };
    let failure = refusals.entry(key.clone()).or_insert(first);
    if failure.cause != reason {
        let Key { pubsub, topic, consumer_id } = key;
        let group = consumer_id.as_deref();
        tracing::error!(target: log_scope::RECONCILER, %pubsub, %topic, group, %reason, "not subscribed");
        failure.cause = reason;
    }
}

/// Merges the subscriptions `declared` in resource files with the `programmatic` ones of the app: one per key, those
/// of the files first, as the reference implementation lists them.
pub(crate) fn merge(
    declared: &[Arc<Subscription>],
    programmatic: &[Arc<Subscription>],
) -> Vec<Arc<Subscription>> {
    let mut wanted: Vec<Arc<Subscription>> = Vec::new();
    let mut places = HashMap::new();
    for subscription in declared.iter().chain(programmatic) {
        let place = *places.entry(subscription.key()).or_insert(wanted.len());
        match wanted.get_mut(place) {
            None => wanted.push(Arc::clone(subscription)),
            Some(other) if subscription.kind == Kind::Programmatic => {
                *other = Arc::clone(subscription)
            }
            Some(_) => {}
        }
    }
    wanted
}

/// Logs a warning for each topic that `subscriptions`, all from one source, name twice; `used` says which one counts.
pub(crate) fn warn_of_duplicates<'a>(
    subscriptions: impl IntoIterator<Item = &'a Subscription>,
    used: &str,
) {
    let mut seen = HashSet::new();
    for subscription in subscriptions {
        let pubsub = &subscription.pubsub;
        let topic = &subscription.topic;
        if !seen.insert(subscription.key()) {
            tracing::warn!(%pubsub, %topic, "there are two subscriptions to this topic; {used} is used. To use both, give each its own consumerID");
        }
        if let Err(placeholder) = resources::consumer_id(&subscription.metadata) {
            tracing::warn!(%pubsub, %topic, "the consumerID {placeholder} is ignored: placeholders work only in components");
        }
    }
}

/// Logs the messages that a subscription has left unfinished.
pub(super) fn report_left(left: Left) {
    if left.abandoned > 0 {
        let messages = left.abandoned;
        tracing::warn!(target: log_scope::RECONCILER, messages, "messages that the app did not finish will be delivered again");
    }
}

#[cfg(test)]
mod tests {
    use super::{BULK_MESSAGES, BULK_WAIT, Kind, Rule, Subscription, batch, merge, without_policy};
    use std::{sync::Arc, time::Duration};

    fn wanted(kind: Kind, topic: &str, path: &str) -> Arc<Subscription> {
        Arc::new(Subscription::new(kind, "broker", topic, path))
    }

    #[test]
    fn the_app_overrides_files_and_the_first_file_wins() {
        let declared = [
            wanted(Kind::Declarative, "b", "/file"),
            wanted(Kind::Declarative, "a", "/first"),
            wanted(Kind::Declarative, "a", "/second"),
        ];
        let programmatic = [("c", "/new"), ("b", "/app"), ("b", "/late")]
            .map(|(topic, path)| wanted(Kind::Programmatic, topic, path));
        let merged = merge(&declared, &programmatic);
        let paths: Vec<_> =
            merged.iter().map(|one| (&*one.topic, one.default.as_deref())).collect();
        assert_eq!(paths, [("b", Some("/late")), ("a", Some("/first")), ("c", Some("/new"))]);
    }

    #[test]
    fn raw_payload_accepts_several_spellings() {
        for (name, value, raw) in [
            ("rawPayload", "true", true),
            ("rawpayload", "1", true),
            ("rawPayload", "false", false),
            ("rawPayload", "yes", false),
            ("other", "true", false),
        ] {
            let mut one = Subscription::new(Kind::Streaming, "broker", "t", "/");
            one.metadata.insert(name.to_owned(), value.to_owned());
            assert_eq!(one.is_raw(), raw, "{name}={value}");
        }
    }

    #[test]
    fn the_default_path_is_listed_as_the_last_rule() {
        let mut one = Subscription::new(Kind::Programmatic, "broker", "t", "/rest");
        one.rules.push(Rule { condition: "event.type == 'x'".to_owned(), path: "/x".to_owned() });
        assert_eq!(one.listed(Some("why")).metadata["notServed"], "why");
        let rules = one.listed(None).rules.unwrap_or_default().rules;
        let rules: Vec<_> = rules.iter().map(|r| (r.r#match.as_str(), r.path.as_str())).collect();
        assert_eq!(rules, [("event.type == 'x'", "/x"), ("", "/rest")]);
    }

    #[test]
    fn subscriptions_with_their_own_consumer_ids_are_not_merged() {
        let handler = |name: &str, value: &str| {
            let mut one = Subscription::new(Kind::Programmatic, "broker", "t", value);
            one.metadata.insert(name.to_owned(), value.to_owned());
            Arc::new(one)
        };
        let programmatic = [
            handler("consumerID", "invoice"),
            handler("consumerId", "mail"),
            handler("consumerID", ""),
            handler("consumerID", "{uuid}"),
        ];
        let merged = merge(&[], &programmatic);
        let paths: Vec<_> = merged.iter().filter_map(|one| one.default.as_deref()).collect();
        assert_eq!(paths, ["invoice", "mail", "{uuid}"]);
    }

    #[test]
    fn zero_is_the_default_of_a_batch() {
        let zero = batch(0, Duration::ZERO);
        assert_eq!((zero.max_messages, zero.max_wait), (BULK_MESSAGES, BULK_WAIT));
        assert!(batch(u32::MAX, Duration::MAX).max_wait < Duration::from_secs(3601));
    }

    #[test]
    fn default_retries_back_off_and_are_limited_only_with_dead_letters() {
        assert_eq!(without_policy(false).max_retries, None);
        let retry = without_policy(true);
        assert_eq!(retry.max_retries, Some(3));
        assert!(retry.backoff.delay(1, 0) < Duration::from_millis(151));
        assert!(retry.backoff.delay(100, u64::MAX) <= Duration::from_secs(15));
    }
}
