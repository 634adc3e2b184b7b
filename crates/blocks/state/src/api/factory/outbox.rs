//! The transactional outbox of a state store: the topic that its transactions publish to, and how the events get there.
//!
//! | state | topic | way |
//! |---|---|---|
//! | embedded | in the same store | the commit itself |
//! | embedded | in another one, or in another system | a [`Relay`] in the state's store |
//! | in another system | anywhere | an [`OutboxPublisher`], by a key in that system |

use crate::{
    AnyStore, Feature,
    api::{Outbox, OutboxPublisher, StateComponent, outbox_cipher::OutboxCipher},
};
use outrigger_command::failure::Failure;
use outrigger_events::{
    AnyBroker, Cipher, Relay,
    api::{PubsubComponent, factory::Brokers},
};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Backend, Spec, unusable},
};
use std::sync::Arc;

pub(super) const PUBSUB: &str = "outboxPublishPubsub";
pub(super) const TOPIC: &str = "outboxPublishTopic";
const ENCRYPT: &str = "encryptOutbox";

/// Starts the outbox of `state`, if its settings name a broker and a topic.
pub(super) fn start(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    state: &StateComponent,
    adopts: Option<&Adopts>,
) -> Result<Option<Outbox>, Failure> {
    let Spec { name, ref settings, .. } = *spec;
    settings.switch("outboxDiscardWhenMissingState")?;
    let (pubsub, topic) = match [PUBSUB, TOPIC].map(|setting| settings.text(setting)) {
        [Some(pubsub), Some(topic)] => (pubsub, topic),
        _ if adopts.is_some() => {
            let why = format!(
                "a state store adopts only the events of an outbox, and needs {PUBSUB} and {TOPIC} for them"
            );
            return Err(settings.unusable(Adopts::SETTING, &why).into());
        }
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

    let broker = found.broker.clone();
    let is_in_memory = assembly
        .built
        .registered
        .iter()
        .any(|built| built.name == pubsub && built.type_name == "pubsub.in-memory");
    if adopts.is_some() && is_in_memory {
        return Err(settings
            .unusable(Adopts::SETTING, "a broker in memory would lose the events")
            .into());
    }

    // New events queue up behind adopted ones, under the former name, which keeps their order.
    let relayed = match (&state.store, &broker, adopts) {
        (AnyStore::Embedded(store), AnyBroker::Embedded(to), None) if to.is_in(store.space()) => {
            None
        }
        (_, _, Some(Adopts { name, is_embedded: true })) if spec.backend != Backend::Memory => {
            Some((Backend::Engine, &**name))
        }
        (AnyStore::Embedded(_), ..) => {
            Some((spec.backend, adopts.map_or(name, |adopts| &adopts.name)))
        }
        (AnyStore::External(_), ..) => None,
    };

    if let Some(queue) = relayed {
        let cipher = cipher(assembly, spec, state)?;
        outbox.relay = Some(relay(assembly, spec, queue, (broker.clone(), topic), cipher)?);
    }

    if let AnyStore::External(store) = &state.store {
        let queue = adopts.filter(|adopts| !adopts.is_embedded).map_or(name, |adopts| &adopts.name);
        outbox.publisher = Some(OutboxPublisher::start_when_released(
            assembly.runtime.space(Backend::Engine).ok(),
            (Arc::clone(store), state.encryption.clone()),
            (broker, topic.to_owned()),
            (assembly.namespace, assembly.app_id, queue),
            &state.prefix,
            assembly.world(),
        ));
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
    if store.is_partitioned() {
        let why = "a transaction of this store stays within one partition, where no other instance would find its events after a crash";
        return Err(spec.settings.unusable(PUBSUB, why).into());
    }
    if let Err(lacking) = store.may_support(Feature::Outbox) {
        return Err(spec.settings.unusable(PUBSUB, &lacking.to_string()).into());
    }
    // Its transactions are refused, so nothing is lost, and its other requests work.
    let Err(lacking) = store.capabilities().check(Feature::Outbox) else { return Ok(()) };
    let remedy = format!("remove {PUBSUB} and {TOPIC}, or use another store");
    assembly.warn_or_refuse(spec.component, &lacking.to_string(), remedy)
}

fn relay(
    assembly: &Assembly<'_>,
    spec: &Spec<'_>,
    (backend, queue): (Backend, &str),
    (to, topic): (AnyBroker, &str),
    cipher: Arc<dyn Cipher>,
) -> Result<Relay, Failure> {
    let brokers = assembly.service::<Arc<dyn Brokers>>()?;
    let open = |namespace| brokers.open(backend, &Relay::broker_name(namespace, queue));
    let here = open(assembly.namespace)?;
    let mut relay =
        Relay::start_with_cipher(here, (assembly.app_id, topic), to.clone(), Some(cipher))
            .map_err(|error| unusable(spec.component, &error))?;
    if assembly.own_namespace().is_some() {
        relay.adopt(open("")?, to);
    }
    Ok(relay)
}

/// Encrypting is opt-in, because a runtime of a release before 0.4 would publish the ciphertext.
fn cipher(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    state: &StateComponent,
) -> Result<Arc<dyn Cipher>, Failure> {
    let encrypts = spec.settings.switch(ENCRYPT)?;
    let has_key = state.encryption.primary.is_some();
    if encrypts == Some(true) && !has_key {
        return Err(spec
            .settings
            .unusable(ENCRYPT, "the store has no primaryEncryptionKey")
            .into());
    }

    if encrypts.is_none() && has_key && spec.backend == Backend::Engine {
        assembly.notices.push(format!(
            "the events of {} wait unencrypted in its outbox: set {ENCRYPT} to true once all runtimes of the app know that entry",
            spec.name
        ));
    }
    Ok(Arc::new(OutboxCipher { keys: state.encryption.clone(), encrypts: encrypts == Some(true) }))
}
