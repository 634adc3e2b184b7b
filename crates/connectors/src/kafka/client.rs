//! What producers and consumers have in common: the login, the reason why brokers cannot be reached, and blocking calls.

use super::{
    fault::{KafkaFault, Trouble},
    native,
    options::Options,
    token::{Token, Tokens},
};
use crate::ConnectorContext;
use outrigger_kernel::{Deadline, Mono, World};
use parking_lot::Mutex;
use rdkafka::{
    ClientContext,
    client::Client,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode},
};
use std::{sync::Arc, thread, time::Duration};
use tokio::sync::oneshot;

/// How long a thread waits for events of its client before it looks at its other duties.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// How long a failure hides a less telling one. A host may refuse connections on one of its addresses only.
const TROUBLE_LASTS: Duration = Duration::from_secs(10);

/// The state of one client's connections.
pub(super) struct Link {
    pub(super) world: Arc<dyn World>,
    component: Arc<str>,
    tokens: Option<Arc<Tokens>>,
    /// The token that the client has.
    token: Mutex<Option<Arc<Token>>>,
    /// The last failure of a connection. The client itself retries, and in the end reports only a timeout.
    trouble: Mutex<Option<(Mono, Trouble)>>,
}

impl Link {
    pub(super) fn new(options: &Options, context: &ConnectorContext) -> Self {
        Self {
            world: Arc::clone(&context.world),
            component: Arc::clone(&context.component),
            tokens: options.login.tokens.clone(),
            token: Mutex::default(),
            trouble: Mutex::default(),
        }
    }

    /// Hands the client a newer token, if it logs in with tokens. To be called every [`TICK`].
    pub(super) fn renew_token(&self, client: &Client<impl ClientContext>) {
        let Some(latest) = self.tokens.as_ref().and_then(Tokens::latest) else { return };
        let previous = self.token.lock().replace(Arc::clone(&latest));
        if previous.is_none_or(|previous| !Arc::ptr_eq(&previous, &latest))
            && !native::set_token(client, &latest)
        {
            *self.trouble.lock() = Some((self.world.mono(), Trouble::malformed_token()));
        }
    }

    /// Takes a line of the client's log.
    pub(super) fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        let component = &*self.component;
        // Lines begin with the name of a thread.
        let line = line.split_once("]: ").map_or(line, |(_, rest)| rest);
        if facility == "OFFSET" && matches!(level, RDKafkaLogLevel::Warning) {
            tracing::warn!(
                component,
                line,
                "Kafka no longer has the offset of the group; reading from the oldest message that it keeps"
            );
            return;
        }

        if facility == "REQTMOUT" && line.contains("FetchRequest") {
            tracing::warn!(
                component,
                line,
                "a fetch from Kafka did not end in time, and is repeated: the broker is away, or the link to it is too slow"
            );
        }

        tracing::debug!(component, facility, line, "librdkafka");
        if facility == "FAIL" {
            let now = self.world.mono();
            let new = Trouble::of(line);
            let mut last = self.trouble.lock();
            let hides = |(at, old): &(Mono, Trouble)| {
                old.points_to_setting && !new.points_to_setting && now.since(*at) < TROUBLE_LASTS
            };
            if !last.as_ref().is_some_and(hides) {
                *last = Some((now, new));
            }
        }
    }

    /// A broker has answered, so earlier failures explain nothing any more.
    pub(super) fn has_answered(&self) {
        *self.trouble.lock() = None;
    }

    /// The fault for a failed call.
    pub(super) fn fault(&self, code: RDKafkaErrorCode) -> KafkaFault {
        let of_token = self.tokens.as_ref().and_then(|tokens| tokens.failure());
        let of_connection = || self.trouble.lock().as_ref().map(|(_, trouble)| trouble.clone());
        KafkaFault::of(code, of_token.map(|why| Trouble::no_token(&why)).or_else(of_connection))
    }
}

/// Blocks until the brokers know `topic`, which they may be creating. Returns its number of partitions.
pub(super) fn find_topic(
    client: &Client<impl ClientContext>,
    world: &dyn World,
    topic: &str,
    due: Deadline,
) -> Result<i32, RDKafkaErrorCode> {
    use RDKafkaErrorCode::{InvalidTopic, TopicAuthorizationFailed, UnknownTopicOrPartition};
    // The client would panic for a long name, and take one that begins with `^` for a pattern.
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=249).contains(&topic.len()) || !topic.bytes().all(is_legal) {
        return Err(InvalidTopic);
    }

    let mut answer = None;
    loop {
        let failure = match client.fetch_metadata(Some(topic), due.remaining(world.mono())) {
            Ok(metadata) => {
                let entry = metadata.topics().first();
                let count = entry.map_or(0, |entry| entry.partitions().len());
                match entry.and_then(|entry| entry.error()).map(RDKafkaErrorCode::from) {
                    Some(code @ (InvalidTopic | TopicAuthorizationFailed)) => return Err(code),
                    None if count > 0 => return Ok(count.try_into().unwrap_or(i32::MAX)),
                    code => *answer.insert(code.unwrap_or(UnknownTopicOrPartition)),
                }
            }
            Err(error) => answer.unwrap_or(code_of(&error)),
        };
        if due.remaining(world.mono()) <= TICK {
            return Err(failure);
        }
        thread::sleep(TICK);
    }
}

pub(super) fn code_of(error: &KafkaError) -> RDKafkaErrorCode {
    error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail)
}

/// Starts `work` on a thread of its own. Unlike a blocking task, that does not delay the end of the process.
pub(super) fn on_thread<T, W>(
    name: &str,
    work: W,
) -> Result<impl Future<Output = Result<T, KafkaFault>> + use<T, W>, KafkaFault>
where
    T: Send + 'static,
    W: FnOnce() -> Result<T, KafkaFault> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let started = thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(work())));
    started.map_err(|error| KafkaFault::no_thread(&error))?;
    Ok(async { receiver.await.unwrap_or_else(|_| Err(KafkaFault::ended())) })
}
