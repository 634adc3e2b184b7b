//! # Events: durable topics, shared by groups of consumers
//!
//! A topic is a log in the key space. A publish appends to it in one commit; any number of groups read it, each at its
//! own pace, and within a group every message goes to one of the consumers.
//!
//! ```text
//!   publish --> one commit: messages ++ stamp --> watch --> dispatcher of group A --> consumer, consumer
//!                                                   +-----> dispatcher of group B --> consumer
//!   verdicts --> one commit for all that came meanwhile: cursor, failed messages, dead letters
//! ```
//!
//! ## Where to look
//!
//! A module imports only from its own section, without circles, and from the sections below it.
//!
//! | for apps and operators | |
//! |---|---|
//! | `block.rs`, `command/` | the block's description and lifecycle; its commands |
//! | `api/` | routes and methods; `operation.rs` turns a request into messages |
//! | `api/deliver/` | calling the app, and what its response means; `in_process.rs` serves pull, triggers and saga replies |
//! | `pull.rs` | a consumer that asks for its messages |
//! | `tail.rs` | the consumer behind `topic tail` |
//!
//! | other systems' brokers | |
//! |---|---|
//! | `outbox/` | the events that a state transaction has left for another broker |
//! | `external/` | [`AnyBroker`]; `driver/` reads and settles the events of an external broker |
//! | `relay/` | publishing a stored event there, and what happens if the broker refuses it |
//!
//! | the embedded broker | |
//! |---|---|
//! | `admin/`, `kept.rs` | dead letters, replay, pausing and skipping; topics that hold streams |
//! | `broker.rs` | [`Broker`], which builds the parts below |
//! | `publish.rs`, `later.rs` | appending to a topic; when a delayed event is published |
//! | `member/` | consumers in other processes, and when a group passes to one of those |
//! | `subscribe.rs`, `dispatchers.rs` | starting the dispatcher of a group; those that run |
//! | `dispatch/` | reading a topic for one group, and committing the verdicts |
//! | `ledger/` | a group's unsettled messages: how a failed one waits, and why a failing key blocks no other |
//! | `groups/` | whose a group is, and when a `{uuid}` group ends |
//! | `topic_limits/` | how much a topic may hold, and what happens when it is full |
//! | `sweep.rs`, `retention.rs` | how old events are removed |
//! | `patterns.rs` | how a topic keeps its events for a pattern that has not found it yet |
//! | `claim_check/` | how large payloads travel by reference |
//! | `stats.rs`, `survey.rs` | how far groups are behind |
//!
//! | for every broker | |
//! |---|---|
//! | `delivery/` | **the rules of delivery**: which consumer is next, and whether an event is retried or becomes a dead letter |
//! | `consumer.rs`, `connector.rs`, `peers.rs` | the traits that others implement |
//! | `message.rs`, `subscription.rs`, `identity.rs` | what is published; the options of a subscription; what identifies an event |
//! | `tables.rs`, `writes.rs` | what is stored under which key; the writes that append to a topic, and delete from it |
//!
//! ## Guarantees
//!
//! - **At least once.** A message whose publish succeeded is delivered to every group until a consumer of the group
//!   acknowledges or drops it, its retries are exhausted, it expires, or a limit drops it by choice,
//!   whatever crashes in between.
//! - **In order by key.** Each group handles messages with the same [key](NewMessage::key) one after the other, in
//!   topic order, across failures and restarts. A failed message blocks only later messages of its key.
//! - **Urgent first.** An [urgent](NewMessage::urgent) message is delivered before all waiting messages that are not.
//! - **Once by id.** A message whose [id](NewMessage::once) the topic has seen within the deduplication window is not
//!   published again.
//! - **Never early.** A [delayed](NewMessage::not_before) message is appended to its topic when it is due, and
//!   before messages of its key that are published after that time.
//! - **All or nothing.** A bulk is one commit. With [`Broker::plan`] a publish is part of another block's commit.
//! - **Nothing is given up silently.** A message that is given up goes to the dead-letter topic in the commit that
//!   settles it, so it is always in exactly one of the two places; without a dead-letter topic a warning with its id is
//!   logged.
//! - **A failing message blocks only itself** and messages with its key. Its attempt count and backoff survive a
//!   restart.
//! - **A new group starts at the earliest stored message.** Once [`Broker::subscribe`] has returned, no message is
//!   deleted that the group has not handled.
//! - **Limits everywhere** ([`limits`], [`BrokerSettings`]): exceeding one causes a specific error, or back-pressure.
//! - **A full store can be drained.** Publishing fails, consuming continues and frees space. Failed messages are then
//!   retried from memory, and dead letters wait for space.
//! - **A subscription reports that it has ended** ([`SubscriptionHandle::ended`]).
//! - **An idle broker does no work.** Dispatchers are woken by watches on the key space; they never poll.
//!
//! ## Not guaranteed
//!
//! - *Exactly once.* A verdict that was not committed before a crash is forgotten, and the message delivered again;
//!   consumers have to tolerate that. A dead letter may be published twice when the store cannot say whether a commit
//!   happened.
//! - *Order without a key.* Deliveries start in log order, but a retried message comes later, and concurrent deliveries
//!   overtake each other. A group's only consumer, with one message in flight and no retries, sees the log order.
//! - *Exact attempt counts* after a crash: attempts that were in progress, or made while the store was full, are not
//!   counted.
//! - *Bounded disk use* in a topic without a limit. Messages are kept until every registered group has handled them: a group without consumers
//!   keeps its topics growing until [`Broker::forget`]. A topic without groups keeps messages for the retention time,
//!   limited only by the disk ([`PublishError::Full`]). A broker in memory can discard messages of topics without a
//!   subscription ([`BrokerSettings::keeps_without_subscribers`]).
//!
//! ## Several processes
//!
//! Where processes share a key space ([`Broker::open_among`]), a group may have consumers in each, with the same
//! guarantees. One process dispatches, and the others subscribe there. When that process stops or dies, another takes
//! over and redelivers the messages of its consumers. The deliveries of the other processes go on.
//!
//! ## The API
//!
//! [`api`] has the routes and methods, and delivers events to the app. [`command`] has the commands.
//!
//! ## Out of scope
//!
//! The broker does not interpret payloads: [`envelope`] builds and parses CloudEvents and [`routes`] evaluates rules,
//! but publishers and implementations of [`Consumer`] decide whether to use them. Topics have no partitions: order is
//! kept per key.
#![forbid(unsafe_code)]

mod admin;
mod adoption;
pub mod api;
mod block;
mod broker;
mod claim_check;
pub mod command;
mod compaction;
mod connector;
mod consumer;
mod counters;
pub mod dead_letter;
mod delivery;
mod dispatch;
mod dispatchers;
pub mod envelope;
mod error;
mod external;
mod groups;
mod identity;
mod kept;
mod kept_topics;
mod later;
mod ledger;
pub mod limits;
mod log_scope;
mod member;
mod message;
mod metrics;
mod names;
mod outbox;
mod ownership;
mod patterns;
mod peers;
mod publish;
mod pull;
mod relay;
mod retention;
pub mod routes;
mod running;
mod settings;
mod stats;
mod subscribe;
mod subscription;
mod survey;
mod sweep;
mod tables;
pub mod tail;
mod text_search;
mod topic_limits;
mod topic_log;
mod volume;
mod writes;

pub use admin::{
    dead_letters::{
        DEAD_LETTERS_MAX, DeadLetter, DeadLetterAction, DeadLetterError, DeadLetterPage, Filter,
        Moved,
    },
    history::StoredMessage,
    replay::{GroupError, Place, Replayed},
};
pub use adoption::DelayedEvents;
pub use block::EventsBlock;
pub use broker::{Broker, serve_member};
pub use claim_check::{
    BlobError, BlobStore, ClaimCheck, TopicGrants,
    collector::{all_blobs, stored_blobs},
};
pub use connector::{
    ConnectorError, DeleteGroupError, ExternalBroker, ListTopicsError, Reader, Receipt, Received,
    Redelivery,
};
pub use consumer::{Consumer, Delivery, StartOrder, Verdict, deliver_until};
pub use counters::DispatchStats;
pub use delivery::SubscriptionHandle;
pub use error::{IllegalName, PublishError, StoreError, SubscribeError};
pub use external::{AnyBroker, External, ForgetError, StoredIn};
pub use identity::EventIdentity;
pub use kept::Handling;
pub use message::{NewMessage, Once, REPEATS};
pub use names::{REPLY_GROUP, TAIL_GROUP};
pub use outbox::{Cipher, CipherError, OutboxQueues, Relay};
pub use outrigger_work::Streak;
pub use ownership::ownership_of_topic;
pub use peers::{Connection, Peers};
pub use pull::{Pulled, Puller};
pub use relay::forward;
pub use retention::KeepHandled;
pub use settings::BrokerSettings;
pub use stats::{GroupStats, TopicStats};
pub use subscription::{AppVersion, Batch, Left, SubscribeOptions};
pub use survey::{find_unread_topic, find_waiting_group, is_broker_used};
pub use tables::{id as message_id, parse_id as parse_message_id};
pub use topic_limits::Admission;
pub use topic_log::TopicLog;

#[cfg(test)]
mod tests;
