//! The requests and responses of pull consumers.

use super::PublishedMessage;
use crate::Pulled;
use outrigger_server::clock::rfc3339;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Which events to receive.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ReceiveBody {
    /// The consumer group. The default is that of the app's subscriptions.
    pub group: Option<String>,
    /// The most events, from 1 to 1,000. The default is 1.
    pub max: Option<usize>,
    /// How long the request waits for the first event. The default is 10.
    pub wait_in_seconds: Option<f64>,
    /// How long the events are leased, up to a day. The default is 60.
    pub lease_in_seconds: Option<f64>,
    /// The topic that gets the events that are given up.
    pub dead_letter_topic: Option<String>,
}

/// The events that a worker has leased.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReceivedEvents {
    /// The events. There are none if none came in time.
    pub events: Vec<ReceivedEvent>,
}

/// A leased event.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReceivedEvent {
    /// What the worker gives to settle the event or to extend its lease.
    pub receipt: String,
    /// Its id in the topic, which is the same at every attempt.
    pub id: String,
    /// The number of the attempt, counted from 1.
    pub attempt: u32,
    /// When it was published.
    pub time: String,
    /// What was published.
    #[serde(flatten)]
    pub published: PublishedMessage,
}

impl From<Pulled> for ReceivedEvent {
    fn from(Pulled { receipt, delivery }: Pulled) -> Self {
        Self {
            receipt,
            id: delivery.id,
            attempt: delivery.attempt,
            time: rfc3339(delivery.published_at),
            published: PublishedMessage::new(
                delivery.content_type,
                &delivery.data,
                delivery.metadata,
            ),
        }
    }
}

/// A worker's verdict on leased events.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SettleBody {
    /// The receipts of the events.
    pub receipts: Vec<String>,
    /// `SUCCESS`, `RETRY`, `DROP`, or `RELEASE` to give them back without a failed attempt.
    pub status: String,
    /// Why they are retried or dropped.
    #[serde(default)]
    pub reason: Option<String>,
}

/// Leases to extend.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExtendBody {
    /// The receipts of the events.
    pub receipts: Vec<String>,
    /// How long they are leased from now on, up to a day. The default is 60.
    #[serde(default)]
    pub lease_in_seconds: Option<f64>,
}

/// What became of the receipts of a request.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReceiptOutcome {
    /// How many were accepted.
    pub done: usize,
    /// The others, such as those whose leases have ended.
    pub unknown: Vec<String>,
}
