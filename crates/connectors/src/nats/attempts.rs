//! The limit on attempts at an event, `maxDeliver`, which the runtime applies in place of the server.
//!
//! The server counts every delivery, also of an event that was only read ahead or whose attempt was interrupted, and after the
//! last one it forgets the event without telling a reader. So a consumer's `max_deliver` is lifted, and its metadata keep the number.

use async_nats::jetstream::consumer::Config;

/// The entry of a consumer's metadata that has the limit.
const NOTE: &str = "outrigger.max-deliver";
/// Stands for no limit beside a `backoff`, where early releases of server 2.10 refuse -1.
const UNREACHABLE: i64 = i32::MAX as i64;

/// After how many deliveries the server forgets an event of this consumer.
pub(super) fn deliveries_max(config: &Config) -> Option<u32> {
    if !(1..UNREACHABLE).contains(&config.max_deliver) {
        return None;
    }
    u32::try_from(config.max_deliver).ok()
}

/// The most attempts at an event: the component's `max_deliver`, or the consumer's limit if that is 0.
pub(super) fn attempts_max(config: &Config, max_deliver: i64) -> Option<u32> {
    match max_deliver {
        0 => deliveries_max(config).or_else(|| config.metadata.get(NOTE)?.parse().ok()),
        named => u32::try_from(named).ok(),
    }
}

/// `config` with the limit in its metadata, and none on the server.
pub(super) fn lifted(mut config: Config, max_deliver: i64) -> Config {
    let max = attempts_max(&config, max_deliver);
    if max.is_some() || deliveries_max(&config).is_some() {
        config.max_deliver = if config.backoff.is_empty() { -1 } else { UNREACHABLE };
    }
    config.metadata.remove(NOTE);
    config.metadata.extend(max.map(|max| (NOTE.to_owned(), max.to_string())));
    config
}
