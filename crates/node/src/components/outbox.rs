//! The transactional outbox of a state store: the topic that its transactions publish to, and how the events get there.
//!
//! | state | topic | way |
//! |---|---|---|
//! | embedded | in the same store | the commit itself |
//! | embedded | in another one, or in another system | a [`Relay`] in the state's store |
//! | in another system | anywhere | an [`OutboxPublisher`], by a key in that system |

use super::{Builder, backend::Backend};
use outrigger_command::failure::Failure;
use outrigger_events::{AnyBroker, Relay, api::PubsubComponent};
use outrigger_resources::{Component, Settings};
use outrigger_state::{
    Encryption, ExternalStore, KeyPrefix,
    api::{Outbox, OutboxPublisher},
};
use std::sync::Arc;

impl Builder<'_> {
    /// The broker and topic that the transactions of a state store publish to, if its `settings` name both.
    pub(super) fn outbox_topic(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
    ) -> Result<Option<(String, String)>, Failure> {
        const SETTINGS: [&str; 2] = ["outboxPublishPubsub", "outboxPublishTopic"];
        let name = &component.head.name;
        settings.switch("outboxDiscardWhenMissingState")?;
        let (pubsub, topic) = match SETTINGS.map(|setting| settings.text(setting)) {
            [Some(pubsub), Some(topic)] => (pubsub.to_owned(), topic.to_owned()),
            [None, None] => return Ok(None),
            [first, _] => {
                let (given, missing) = if first.is_some() { (0, 1) } else { (1, 0) };
                self.notices.push(format!(
                    "{} of the component {name} has no effect without {}: transactions publish no events",
                    SETTINGS[given], SETTINGS[missing]
                ));
                return Ok(None);
            }
        };
        Ok(Some((pubsub, topic)))
    }

    /// The outbox of a state store that publishes to this broker and topic.
    pub(super) fn outbox(
        &mut self,
        component: &Component,
        backend: Backend,
        (pubsub, topic): (String, String),
    ) -> Result<Outbox, Failure> {
        let name = &component.head.name;
        let Some(broker) =
            self.built.of::<PubsubComponent>().get(&pubsub).map(|found| found.broker.clone())
        else {
            self.notices.push(format!(
                "transactions on {name} fail: its outbox publishes to {pubsub}, and the app has no such broker"
            ));
            return Ok(Outbox { pubsub, topic, relay: None, publisher: None });
        };
        if backend == Backend::External {
            return Ok(Outbox { pubsub, topic, relay: None, publisher: None });
        }
        let space = self.node.engines.space(backend)?;
        let relay = match &broker {
            AnyBroker::Embedded(same) if same.is_in(&space) => None,
            _ => {
                // No component has a colon in its name, so these names cannot collide.
                let open =
                    |name: &str| self.node.engines.broker(backend, &format!("outbox:{name}"));
                let unusable = |error| super::unusable(component, &error);
                let scoped = self.namespace().map(|namespace| format!("{namespace}/{name}"));
                let here = open(scoped.as_ref().unwrap_or(name))?;
                let mut relay =
                    Relay::start(here, (&self.app.id, &topic), broker.clone()).map_err(unusable)?;
                if scoped.is_some() {
                    relay.adopt(open(name)?, broker);
                }
                Some(relay)
            }
        };
        Ok(Outbox { pubsub, topic, relay, publisher: None })
    }

    /// Starts publishing the events that transactions write to an external state store.
    pub(super) fn start_outbox_publisher(
        &self,
        outbox: Option<&mut Outbox>,
        name: &str,
        prefix: &KeyPrefix,
        (store, encryption): (&Arc<dyn ExternalStore>, &Encryption),
    ) {
        let Some(outbox) = outbox else { return };
        let Some(broker) = self.built.of::<PubsubComponent>().get(&outbox.pubsub) else { return };
        let to = (broker.broker.clone(), outbox.topic.clone());
        let (store, world) =
            ((Arc::clone(store), encryption.clone()), Arc::clone(&self.node.world));
        let scope = (&*self.app.namespace, &*self.app.id, name);
        outbox.publisher = Some(OutboxPublisher::start(store, to, scope, prefix, world));
    }
}
