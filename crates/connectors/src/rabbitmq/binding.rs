//! `bindings.rabbitmq`: writes to one queue (`create`), and delivers the messages of that queue to the app, one at a time.

use super::{
    fault::Fault,
    intake::{CHECK_INTERVAL, Terms},
    message::{self, Outgoing, entry, short},
    options::{self, MAX_PRIORITY, QUEUE_TYPE},
    publisher::{Destination, Publisher},
    reader::QueueReader,
    server::Server,
    topology::Queue,
};
use crate::{ConnectorContext, absence::until_gone};
use lapin::types::{AMQPValue, FieldTable};
use outrigger_bindings::{Binding, BindingError, Event, Handler, Input, Output, Request, Response};
use outrigger_events::{PublishError, Reader, Received, dead_letter::Cause};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_resources::{Issue, Settings};
use outrigger_work::LoopBackoff;
use std::{
    sync::{Arc, Once},
    time::Duration,
};

/// The default of `prefetchCount`. The last of these messages must be handled within the server's `consumer_timeout`.
const PREFETCH: u16 = 16;
/// The backoff while one message after the other fails.
const RETRY_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// The delay before a failed reader is replaced.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// The binding that a component describes.
pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Binding, Issue> {
    if settings.text("connectionString").or(settings.text("hostname")).is_none() {
        settings.required("host")?;
    }

    let name = short("the name of a queue", settings.required("queueName")?)
        .map_err(|fault| settings.unusable("queueName", &fault.to_string()))?;
    let mut arguments = FieldTable::default();
    if let Some(lifetime) = options::lifetime(settings)? {
        let lifetime = AMQPValue::LongLongInt(message::milliseconds(lifetime));
        arguments.insert("x-message-ttl".into(), lifetime);
    }
    if let Some(levels) = settings.integer("maxPriority", 0..=i64::MAX)? {
        arguments.insert(MAX_PRIORITY.into(), options::max_priority(levels));
        // Only this type has that argument, and it may not be the server's default.
        arguments.insert(QUEUE_TYPE.into(), message::text_value("classic"));
    }

    let auto_delete = settings.switch("deleteWhenUnused")? == Some(true);
    let exclusive = settings.switch("exclusive")? == Some(true);
    let mut durable = settings.switch("durable")?;
    // Not `queueType`: Dapr ignores that in a binding, so a file may have it beside an existing classic queue.
    if settings.switch("quorum")? == Some(true) {
        if auto_delete || exclusive || arguments.contains_key(MAX_PRIORITY) {
            let why = "a quorum queue cannot have deleteWhenUnused, exclusive or maxPriority";
            return Err(settings.unusable("quorum", why));
        }
        arguments.insert(QUEUE_TYPE.into(), message::text_value("quorum"));
        durable = Some(true);
    }

    if durable.is_none() {
        tracing::warn!(
            "a restart of RabbitMQ deletes the queue {name} with its messages: to keep them, use a queue with durable set to true {}",
            context.origin()
        );
    }

    let binding = Arc::new(QueueBinding {
        publisher: Arc::new(Publisher::new(Server::open(settings, context)?)),
        queue: Queue { name, durable: durable == Some(true), auto_delete, exclusive, arguments },
        prefetch: options::prefetch(settings)?.unwrap_or(PREFETCH),
        renew_after: options::renew_after(settings)?,
        deletion_warning: Once::new(),
    });
    Ok(Binding { output: Some(Arc::clone(&binding) as _), input: Some(binding) })
}

struct QueueBinding {
    publisher: Arc<Publisher>,
    queue: Queue,
    prefetch: u16,
    renew_after: Option<i64>,
    deletion_warning: Once,
}

/// What became of a message that was offered to the app.
#[derive(PartialEq)]
enum Outcome {
    Handled,
    Failed,
    BackInQueue,
    /// Other instances should read.
    AppGone,
}

impl Output for QueueBinding {
    fn operations(&self) -> Vec<&'static str> {
        vec!["create"]
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move {
            let fault = match within(self.world(), due, self.send(request)).await {
                Ok(Ok(())) => return Ok(Response::default()),
                Ok(Err(fault)) => fault,
                Err(elapsed) => Fault::Unconfirmed(elapsed.to_string()),
            };
            Err(match fault.into_publish_error(&self.publisher.server.context.origin()) {
                PublishError::Invalid(why) => BindingError::Invalid(why),
                PublishError::Unavailable(why) => BindingError::Unavailable(why),
                PublishError::Unknown(why) => BindingError::Unknown(why),
                other => BindingError::Failed(other.to_string()),
            })
        })
    }
}

impl Input for QueueBinding {
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let server = &self.publisher.server;
            let mut unacknowledged = None;
            let mut failure = String::new();
            loop {
                // A queue that ends with its last consumer needs a successor at once.
                if !self.queue.auto_delete || failure.is_empty() {
                    handler.until_ready().await;
                }

                let ended = match self.open_reader().await {
                    Ok(reader) => {
                        failure.clear();
                        let ended = self.deliver(&reader, &*handler, &mut unacknowledged).await;
                        ended.map_err(|fault| reader.explain(fault))
                    }
                    Err(fault) => Err(server.locate(fault)),
                };
                let Err(fault) = ended else { continue };
                let why = fault.to_string();
                handler.report_stall(&why);
                if failure != why {
                    tracing::warn!(why, "not reading; trying again until it works");
                    failure = why;
                }
                self.world().sleep(REOPEN_DELAY).await;
            }
        })
    }
}

impl QueueBinding {
    fn world(&self) -> &dyn World {
        &*self.publisher.server.context.world
    }

    async fn send(&self, request: Request) -> Result<(), Fault> {
        let Request { data, metadata, .. } = request;
        let lifetime = entry(&metadata, "ttl").or(entry(&metadata, "ttlInSeconds"));
        let lifetime = lifetime.map(message::lifetime).transpose()?;
        let outgoing = Outgoing::new(data, metadata, lifetime, self.world())?;
        self.publisher.send_one(Destination::Queue(&self.queue), &outgoing).await
    }

    async fn open_reader(&self) -> Result<QueueReader, Fault> {
        let server = &self.publisher.server;
        let is_auto_deleted = self.queue.declare(server).await?;
        if is_auto_deleted && !self.queue.auto_delete {
            self.deletion_warning.call_once(|| {
                tracing::warn!(
                    "RabbitMQ deletes the existing queue {} with its messages whenever its last consumer disconnects, although deleteWhenUnused is not set: stop its senders, let the app empty it, and restart all instances together, so that it is created again {}",
                    self.queue.name,
                    server.context.origin()
                );
            });
        }

        let terms = Terms {
            queue: self.queue.name.clone(),
            is_auto_deleted,
            prefetch: self.prefetch,
            requeues: true,
            renew_after: self.renew_after,
            ..Terms::default()
        };
        QueueReader::open(&self.publisher, terms, None).await
    }

    /// Delivers messages until the app is gone or the reader fails. `unacknowledged` is a handled message whose channel has ended
    /// first. Without it, a handler that is slower than the server's `consumer_timeout` would get its message for ever.
    async fn deliver(
        &self,
        reader: &QueueReader,
        handler: &dyn Handler,
        unacknowledged: &mut Option<Received>,
    ) -> Result<(), Fault> {
        let mut failures = 0_u32;
        loop {
            let Some(message) = reader.read(1).await?.pop() else { continue };
            let receipt = message.receipt;
            let earlier = unacknowledged
                .take_if(|earlier| earlier.id == message.id && earlier.data == message.data);
            let outcome = match earlier {
                Some(_) => Outcome::Handled,
                None => self.offer(&message, reader, handler).await?,
            };
            match outcome {
                Outcome::Handled => failures = 0,
                Outcome::Failed => {
                    failures = failures.saturating_add(1);
                    self.world().sleep(RETRY_BACKOFF.after(failures)).await;
                    reader.give_up(receipt, Cause::Exhausted);
                }
                Outcome::BackInQueue => continue,
                Outcome::AppGone => {
                    reader.give_back(Vec::new()).await;
                    return Ok(());
                }
            }

            let settled = reader.answer_all(vec![receipt]).await;
            if settled.is_err() && outcome == Outcome::Handled && !message.id.is_empty() {
                *unacknowledged = Some(message);
            }
            settled?;
        }
    }

    async fn offer(
        &self,
        message: &Received,
        reader: &QueueReader,
        handler: &dyn Handler,
    ) -> Result<Outcome, Fault> {
        loop {
            let leaving = async {
                until_gone(self.world(), handler).await;
                while !reader.may_leave() {
                    self.world().sleep(CHECK_INTERVAL).await;
                    reader.check()?;
                }
                Ok::<_, Fault>(Outcome::AppGone)
            };

            tokio::select! {
                biased;
                () = handler.until_ready() => {}
                left = leaving => return left,
            }
            if !reader.begin(message.receipt) {
                return Ok(Outcome::BackInQueue);
            }

            let event = Event { data: message.data.clone(), metadata: message.metadata.clone() };
            if let Some(result) = handler.offer(event).await {
                return Ok(if result.is_ok() { Outcome::Handled } else { Outcome::Failed });
            }
            reader.put_off(message.receipt);
            self.world().sleep(RETRY_BACKOFF.after(1)).await;
        }
    }
}
