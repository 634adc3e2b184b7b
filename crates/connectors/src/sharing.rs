//! Notices two subscribers of one app that read a topic as the same group. The broker takes them for two instances, and gives
//! each a part of the events.

use crate::ConnectorContext;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// The readers of this process.
static READERS: Mutex<Vec<Weak<Membership>>> = Mutex::new(Vec::new());

/// Where a reader gets its events.
#[derive(PartialEq, Eq)]
pub(crate) struct Source {
    /// The address of the system.
    pub(crate) system: String,
    pub(crate) topic: String,
    /// The name of the group in that system.
    pub(crate) group: String,
}

/// A reader's place in a group, which lasts until it is dropped.
pub(crate) struct Membership {
    source: Source,
    app_id: Arc<str>,
    subscriber: Subscriber,
}

#[derive(PartialEq, Eq)]
struct Subscriber {
    component: Arc<str>,
    /// The group that it has asked for.
    group: String,
}

impl Membership {
    /// Registers a reader for a subscriber that has asked for `requested_group`, and warns if it takes events from another.
    pub(crate) fn join(
        context: &ConnectorContext,
        source: Source,
        requested_group: &str,
    ) -> Arc<Self> {
        let subscriber = Subscriber {
            component: Arc::clone(&context.component),
            group: requested_group.to_owned(),
        };
        let membership = Arc::new(Self { source, app_id: Arc::clone(&context.app_id), subscriber });
        if let Some(rival) = membership.register() {
            let Source { topic, group, .. } = &membership.source;
            let other = &rival.subscriber.component;
            let theirs = &rival.subscriber.group;
            tracing::warn!(
                app_id = &*membership.app_id,
                subscribers = format!("{theirs}, {requested_group}"),
                "subscribers of the components {other} and {} read the topic {topic} as the same group {group}, so each gets only a part of its events: give each a consumerID of its own (or a component with its own consumerGroup or durableName, where that is set) {}",
                context.component,
                context.origin()
            );
        }
        membership
    }

    /// Returns another subscriber of the app that has the same source.
    fn register(self: &Arc<Self>) -> Option<Arc<Self>> {
        let mut readers = READERS.lock();
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(self));
        readers.iter().filter_map(Weak::upgrade).find(|other| {
            other.app_id == self.app_id
                && other.source == self.source
                && other.subscriber != self.subscriber
        })
    }
}

#[cfg(test)]
#[test]
fn only_another_subscriber_of_the_same_app_group_and_topic_is_a_rival() {
    let reader = |[app, component, topic, group]: [&str; 4]| {
        let system = "a".to_owned();
        let topic = topic.to_owned();
        let group = group.to_owned();
        let source = Source { system, topic, group };
        let subscriber = Subscriber { component: component.into(), group: String::new() };
        Arc::new(Membership { source, app_id: app.into(), subscriber })
    };
    let first = reader(["shop", "audit", "t", "g"]);
    assert!(first.register().is_none());
    assert!(reader(["shop", "pay", "t", "g"]).register().is_some());

    for other in [
        ["shop", "audit", "t", "g"],
        ["shop", "pay", "u", "g"],
        ["shop", "pay", "t", "h"],
        ["bank", "pay", "t", "g"],
    ] {
        assert!(reader(other).register().is_none(), "{other:?}");
    }
    drop(first);
    assert!(reader(["shop", "pay", "t", "g"]).register().is_none());
}
