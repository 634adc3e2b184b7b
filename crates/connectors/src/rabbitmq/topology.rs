//! Exchanges and queues, and their declaration.
//!
//! What exists with another definition is an error, except if only the flag `auto-delete` differs. Otherwise no app could change
//! `deletedWhenUnused` until all apps of its topics had stopped. `definition.rs` has the further exceptions for queues.

use super::{
    definition::{Definition, Lifetime},
    fault::{Fault, refusal},
    server::Server,
};
use lapin::{
    Channel, ExchangeKind,
    options::{ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions},
    protocol::{AMQPSoftError, constants::REPLY_SUCCESS},
    types::{FieldTable, ShortString},
};

pub(super) struct Exchange {
    pub(super) name: ShortString,
    pub(super) kind: ExchangeKind,
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
}

impl Exchange {
    pub(super) async fn declare(&self, server: &Server) -> Result<(), Fault> {
        let declare = |auto_delete| async move {
            let channel = server.channel().await?;
            let options =
                ExchangeDeclareOptions { durable: self.durable, auto_delete, ..Default::default() };
            let name = self.name.clone();
            let kind = self.kind.clone();
            server
                .request(channel.exchange_declare(name, kind, options, FieldTable::default()))
                .await
        };
        with_either_flag(self.auto_delete, declare).await.map(drop)
    }
}

#[derive(Default)]
pub(super) struct Queue {
    pub(super) name: ShortString,
    pub(super) durable: bool,
    pub(super) auto_delete: bool,
    pub(super) exclusive: bool,
    pub(super) arguments: FieldTable,
}

impl Queue {
    /// Returns whether the queue, as it exists, is deleted with its last consumer.
    pub(super) async fn declare(&self, server: &Server) -> Result<bool, Fault> {
        let lifetime = Lifetime { durable: self.durable, auto_delete: self.auto_delete };
        let mut definition = Definition::new(lifetime, self.arguments.clone());
        let mut conflict = None;
        loop {
            let error = match Box::pin(self.declare_as(server, &definition)).await {
                Ok(()) => return Ok(definition.auto_delete),
                Err(Fault::Client(error)) => error,
                Err(fault) => return Err(fault),
            };
            if definition.adapt(&error.to_string()) {
                continue;
            }

            let text = match refusal(&error) {
                Some((AMQPSoftError::PRECONDITIONFAILED, text)) => text.to_owned(),
                Some((AMQPSoftError::ACCESSREFUSED, text)) => {
                    return Err(Fault::Refused(text.to_owned()));
                }
                _ => return Err(error.into()),
            };
            if let Some(first) = conflict {
                let is_about_flag = text.contains("'auto_delete'");
                return Err(Fault::Conflict(if is_about_flag { first } else { text }));
            }

            // The server also says this of a definition that is invalid. The other flag must never create a queue: one that deletes
            // itself would lose messages.
            if Box::pin(self.exists(server)).await? {
                definition.auto_delete = !definition.auto_delete;
                conflict = Some(text);
            } else {
                return Err(Fault::Refused(text));
            }
        }
    }

    async fn declare_as(&self, server: &Server, definition: &Definition) -> Result<(), Fault> {
        let declare = |channel: Channel| async move {
            let options = QueueDeclareOptions {
                durable: definition.durable,
                exclusive: self.exclusive,
                auto_delete: definition.auto_delete,
                ..Default::default()
            };
            let arguments = definition.arguments.clone();
            let request = channel.queue_declare(self.name.clone(), options, arguments);
            server.request(request).await.map(drop)
        };
        if definition.durable || self.exclusive {
            return declare(server.channel().await?).await;
        }

        // A server that denies transient queues ends the whole connection, and with it all consumers and their temporary queues.
        let connection = server.spare_connection().await?;
        let result = declare(server.request(connection.create_channel()).await?).await;
        if connection.status().connected() {
            drop(server.request(connection.close(REPLY_SUCCESS, ShortString::default())).await);
        }
        result
    }

    async fn exists(&self, server: &Server) -> Result<bool, Fault> {
        let channel = server.channel().await?;
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let request = channel.queue_declare(self.name.clone(), options, FieldTable::default());
        match server.request(request).await {
            Err(fault) if is_queue_missing(&fault) => Ok(false),
            other => other.map(|_| true),
        }
    }

    /// Declares `exchange`, and has it route messages with one of `keys` to this queue.
    pub(super) async fn bind(
        &self,
        server: &Server,
        exchange: &Exchange,
        keys: &[ShortString],
    ) -> Result<(), Fault> {
        exchange.declare(server).await?;
        self.bind_to_existing(server, exchange, keys).await
    }

    async fn bind_to_existing(
        &self,
        server: &Server,
        exchange: &Exchange,
        keys: &[ShortString],
    ) -> Result<(), Fault> {
        let channel = server.channel().await?;
        for key in keys {
            let request = channel.queue_bind(
                self.name.clone(),
                exchange.name.clone(),
                key.clone(),
                QueueBindOptions::default(),
                FieldTable::default(),
            );
            server.request(request).await?;
        }
        Ok(())
    }
}

/// Which messages of an exchange a queue gets.
pub(super) struct Routing {
    pub(super) exchange: Exchange,
    pub(super) queue: Queue,
    pub(super) keys: Vec<ShortString>,
}

impl Routing {
    /// Binds the queue again, and declares the exchange if that has gone.
    pub(super) async fn restore(&self, server: &Server) -> Result<(), Fault> {
        let Self { exchange, queue, keys } = self;
        match queue.bind_to_existing(server, exchange, keys).await {
            Err(Fault::Client(error))
                if matches!(refusal(&error), Some((AMQPSoftError::NOTFOUND, _))) =>
            {
                queue.bind(server, exchange, keys).await
            }
            other => other,
        }
    }
}

/// Whether a request has failed because its queue does not exist.
pub(super) fn is_queue_missing(fault: &Fault) -> bool {
    let Fault::Client(error) = fault else { return false };
    matches!(refusal(error), Some((AMQPSoftError::NOTFOUND, text)) if text.contains("no queue"))
}

/// Where a queue sends the messages that its consumers reject.
pub(super) struct DeadLetters {
    pub(super) exchange: Exchange,
    pub(super) queue: Queue,
}

impl DeadLetters {
    pub(super) async fn declare(&self, server: &Server) -> Result<(), Fault> {
        self.queue.declare(server).await?;
        self.queue.bind(server, &self.exchange, &[ShortString::default()]).await
    }

    /// Declares them again if one has gone.
    pub(super) async fn restore(&self, server: &Server) -> Result<(), Fault> {
        match self.queue.bind_to_existing(server, &self.exchange, &[ShortString::default()]).await {
            Err(Fault::Client(error)) if refusal(&error).is_some() => self.declare(server).await,
            other => other,
        }
    }
}

/// Declares with `auto_delete`, and after a conflict with its opposite. Returns the flag that the server has accepted.
async fn with_either_flag<F: Future<Output = Result<(), Fault>>>(
    auto_delete: bool,
    declare: impl Fn(bool) -> F,
) -> Result<bool, Fault> {
    let error = match Box::pin(declare(auto_delete)).await {
        Err(Fault::Client(error)) => error,
        other => return other.map(|()| auto_delete),
    };
    match refusal(&error) {
        Some((AMQPSoftError::PRECONDITIONFAILED, text)) => {
            match Box::pin(declare(!auto_delete)).await {
                Err(Fault::Client(again)) if refusal(&again).is_some() => {
                    Err(Fault::Conflict(text.to_owned()))
                }
                other => other.map(|()| !auto_delete),
            }
        }
        Some((AMQPSoftError::ACCESSREFUSED, text)) => Err(Fault::Refused(text.to_owned())),
        _ => Err(error.into()),
    }
}
