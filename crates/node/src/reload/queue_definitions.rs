//! Refuses a reload that would redefine a queue of RabbitMQ.
//!
//! The server cannot change a queue. A reader with another definition would stop, and a queue that ends with its last
//! consumer would be deleted with its messages.

use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{Body, ValueSource};
use outrigger_server::Registered;
use std::collections::BTreeMap;

const PUBSUB: &str = "pubsub.rabbitmq";
const BINDING: &str = "bindings.rabbitmq";

/// The metadata that is part of a declaration.
const OF_PUBSUB: &[&str] = &[
    "deletedWhenUnused",
    "durable",
    "enableDeadLetter",
    "exchangeKind",
    "maxLen",
    "maxLenBytes",
    "queueType",
];
const OF_BINDING: &[&str] =
    &["deleteWhenUnused", "durable", "exclusive", "maxPriority", "quorum", "ttl", "ttlInSeconds"];
const OF_SUBSCRIPTION: &[&str] =
    &["maxLen", "maxLenBytes", "maxPriority", "queueType", "singleActiveConsumer"];

/// The value of each such key, by a description of its resource and the key.
type Definitions = BTreeMap<(String, &'static str), Option<ValueSource>>;

/// Compares the resources of an app before and after a reload. `in_use` has the components that it runs.
pub(super) fn refuse_change<'a>(
    in_use: &[Registered],
    old: impl Iterator<Item = &'a Body>,
    new: impl Iterator<Item = &'a Body>,
) -> Result<(), Failure> {
    let old = definitions(in_use, old);
    let mut new = definitions(in_use, new).into_iter();
    let changed = new.find(|(place, value)| old.get(place).is_some_and(|former| former != value));
    let Some(((resource, key), _)) = changed else { return Ok(()) };
    Err(Failure::new("OUTR-0016", Exit::Usage, format!("a reload cannot change {key} of {resource}"))
        .why("RabbitMQ cannot redefine a queue, so undo the change, or restart as the manual says under \"Change a queue that exists\""))
}

fn definitions<'a>(in_use: &[Registered], bodies: impl Iterator<Item = &'a Body>) -> Definitions {
    let is_served = |name: &str, type_name: &str| {
        // The embedded store stands in only for a broker.
        let is_real = |it: &Registered| it.external || type_name == BINDING;
        in_use.iter().any(|it| it.name == name && it.type_name == type_name && is_real(it))
    };
    let mut all = Definitions::new();
    for body in bodies {
        match body {
            Body::Component(it) if is_served(&it.head.name, &it.type_name) => {
                let keys = match it.type_name.as_str() {
                    PUBSUB => OF_PUBSUB,
                    BINDING => OF_BINDING,
                    _ => continue,
                };
                for key in keys {
                    let entry =
                        it.metadata.iter().rfind(|entry| entry.name.eq_ignore_ascii_case(key));
                    all.insert((it.head.name.clone(), key), entry.map(|entry| entry.value.clone()));
                }
            }
            Body::Subscription(it) if is_served(&it.pubsub_name, PUBSUB) => {
                let resource = format!("the subscription to {} on {}", it.topic, it.pubsub_name);
                for key in OF_SUBSCRIPTION {
                    let entry = it.metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
                    let value = entry.map(|(_, value)| ValueSource::Literal(value.clone()));
                    all.insert((resource.clone(), key), value);
                }
            }
            _ => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::{PUBSUB, Registered, refuse_change};
    use std::path::Path;

    fn is_refused(external: bool, entry: &str, metadata: &str) -> bool {
        let [old, new] = [("", ""), (entry, metadata)].map(|(entry, metadata)| {
            let text = format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: bus}}\n\
                 spec: {{type: {PUBSUB}, version: v1, metadata: [{entry}]}}\n---\n\
                 apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata: {{name: orders}}\n\
                 spec: {{pubsubname: bus, topic: orders, routes: {{default: /a}}, metadata: {{{metadata}}}}}\n"
            );
            outrigger_resources::parse(Path::new("bus.yaml"), text.as_bytes()).0
        });
        let bus = Registered {
            name: "bus".to_owned(),
            type_name: PUBSUB.to_owned(),
            external,
            ..Registered::default()
        };
        refuse_change(&[bus], old.iter().map(|it| &it.body), new.iter().map(|it| &it.body)).is_err()
    }

    #[test]
    fn only_what_defines_a_real_queue_is_refused() {
        assert!(is_refused(true, "{name: queuetype, value: quorum}", ""));
        assert!(is_refused(true, "", "queueType: quorum"));
        assert!(!is_refused(true, "{name: password, value: new}", "routingKey: a"));
        assert!(!is_refused(false, "{name: queueType, value: quorum}", "queueType: quorum"));
    }
}
