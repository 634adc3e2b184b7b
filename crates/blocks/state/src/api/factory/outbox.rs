//! The transactional outbox of a state store: the topic that its transactions publish to, and how the events get there.
//!
//! | state | topic | way |
//! |---|---|---|
//! | embedded | in the same store | the commit itself |
//! | embedded | in another one, or in another system | a [`Relay`] in the state's store |
//! | in another system | anywhere | an [`OutboxPublisher`], by a key in that system |

use crate::{
    AnyStore, Feature,
    api::{Outbox, OutboxPublisher, StateComponent},
};
use outrigger_command::failure::Failure;
use outrigger_events::{
    AnyBroker, Relay,
    api::{PubsubComponent, factory::Brokers},
};
use outrigger_server::factory::{Assembly, Spec, unusable};
use std::sync::Arc;

const PUBSUB: &str = "outboxPublishPubsub";
const TOPIC: &str = "outboxPublishTopic";

/// Starts the outbox of `state`, if its settings name a broker and a topic.
pub(super) fn start(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    state: &StateComponent,
) -> Result<Option<Outbox>, Failure> {
    let Spec { name, ref settings, .. } = *spec;
    settings.switch("outboxDiscardWhenMissingState")?;
    let (pubsub, topic) = match [PUBSUB, TOPIC].map(|setting| settings.text(setting)) {
        [Some(pubsub), Some(topic)] => (pubsub, topic),
        [None, None] => return Ok(None),
        [pubsub, _] => {
            let [given, missing] = if pubsub.is_some() { [PUBSUB, TOPIC] } else { [TOPIC, PUBSUB] };
            assembly.notices.push(format!(
                "{given} of the component {name} has no effect without {missing}: transactions publish no events"
            ));
            return Ok(None);
        }
    };
    check_capabilities(assembly, spec, &state.store)?;
    let mut outbox =
        Outbox { pubsub: pubsub.to_owned(), topic: topic.to_owned(), relay: None, publisher: None };
    let Some(found) = assembly.built.of::<PubsubComponent>().get(pubsub) else {
        assembly.notices.push(format!(
            "transactions on {name} fail: its outbox publishes to {pubsub}, and the app has no such broker"
        ));
        return Ok(Some(outbox));
    };
    match (&state.store, found.broker.clone()) {
        (AnyStore::Embedded(store), AnyBroker::Embedded(broker)) if broker.is_in(store.space()) => {
        }
        (AnyStore::Embedded(_), broker) => {
            outbox.relay = Some(relay(assembly, spec, broker, topic)?)
        }
        (AnyStore::External(store), broker) => {
            outbox.publisher = Some(OutboxPublisher::start(
                (Arc::clone(store), state.encryption.clone()),
                (broker, topic.to_owned()),
                (assembly.namespace, assembly.app_id, name),
                &state.prefix,
                assembly.world(),
            ));
        }
    }
    Ok(Some(outbox))
}

fn check_capabilities(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    store: &AnyStore,
) -> Result<(), Failure> {
    if !store.can_list() && !store.has_etags() {
        let why = "the store can neither list keys nor compare etags, so a crash would lose events; use a store with the feature ETAG";
        return Err(spec.settings.unusable(PUBSUB, why).into());
    }
    // Its transactions are refused, so nothing is lost, and its other requests work.
    let Err(lacking) = store.capabilities().check(Feature::Outbox) else { return Ok(()) };
    let remedy = format!("remove {PUBSUB} and {TOPIC}, or use another store");
    assembly.warn_or_refuse(spec.component, &lacking.to_string(), remedy)
}

fn relay(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    to: AnyBroker,
    topic: &str,
) -> Result<Relay, Failure> {
    let brokers = assembly.service::<Arc<dyn Brokers>>()?;
    let open = |namespace| brokers.open(spec.backend, &Relay::broker_name(namespace, spec.name));
    let mut relay = Relay::start(open(assembly.namespace)?, (assembly.app_id, topic), to.clone())
        .map_err(|error| unusable(spec.component, &error))?;
    if assembly.own_namespace().is_some() {
        relay.adopt(open("")?, to);
    }
    Ok(relay)
}
