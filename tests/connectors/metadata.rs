//! The tables of metadata keys agree with what the connectors read.

use crate::component::component;
use outrigger_connectors::{
    bindings, configuration, locks,
    metadata::{ServedBy, keys},
    pubsub, secrets, state,
};
use outrigger_resources::Support;

#[tokio::test]
async fn a_connector_reads_the_keys_that_its_table_calls_used() {
    let redis = [("redisHost", "127.0.0.1:1"), ("failover", "true"), ("sentinelMasterName", "m")];
    let postgres = [("url", "host=127.0.0.1 port=1"), ("table", "t"), ("outboxTable", "t")];
    let nats = |policy| {
        [
            ("natsURL", "127.0.0.1:1"),
            ("deliverPolicy", policy),
            ("startTime", "1"),
            ("startSequence", "1"),
        ]
    };
    let rabbitmq = [("hostname", "127.0.0.1:1"), ("queueName", "q")];
    let vault = [("vaultToken", "t"), ("vaultAddr", "http://127.0.0.1:1")];
    for (kind, variants) in [
        ("state.redis", &[&redis[..]][..]),
        ("pubsub.redis", &[&redis]),
        ("lock.redis", &[&redis]),
        ("configuration.redis", &[&redis]),
        ("bindings.redis", &[&redis]),
        ("state.postgresql/v1", &[&postgres]),
        ("state.postgresql/v2", &[&postgres]),
        ("configuration.postgresql", &[&postgres]),
        ("bindings.postgresql", &[&postgres]),
        ("pubsub.jetstream", &[&nats("time"), &nats("sequence")]),
        ("pubsub.rabbitmq", &[&rabbitmq]),
        ("bindings.rabbitmq", &[&rabbitmq]),
        ("bindings.http", &[&[("url", "http://127.0.0.1:1")]]),
        ("secretstores.hashicorp.vault", &[&vault]),
    ] {
        let (name, version) = kind.split_once('/').unwrap_or((kind, "v1"));
        let read = variants.iter().flat_map(|entries| {
            component(kind, entries, |settings, context| {
                // Only the block of the type opens anything.
                state::open(name, settings, context).unwrap();
                pubsub::open(name, settings, context).unwrap();
                locks::open(name, settings, context).unwrap();
                configuration::open(name, settings, context).unwrap();
                bindings::open(name, settings, context).unwrap();
                secrets::open(name, settings, context).unwrap();
                settings.asked()
            })
        });
        let read: Vec<&str> = read.collect();
        let table = keys(name, version, ServedBy::Connector).keys;
        let of_block = keys(name, version, ServedBy::Pluggable).keys;
        for name in &read {
            assert!(
                table.iter().any(|key| key.is(name)),
                "{kind} reads {name}, which its table lacks"
            );
        }
        let used =
            table.iter().filter(|key| key.support == Support::Used && !of_block.contains(key));
        for name in used.flat_map(|key| key.names.split(' ')) {
            assert!(read.contains(&name), "{kind} does not read {name}");
        }
    }
}
