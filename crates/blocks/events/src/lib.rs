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
//! | file | what |
//! |---|---|
//! | `publish.rs`, `identity.rs` | appending to a topic; what identifies an event |
//! | `later.rs` | when a delayed event is published |
//! | `relay/` | who publishes a stored event to an external broker, and what happens if the broker refuses it |
//! | `groups.rs` | where the group of a trigger begins, and when a `{uuid}` group ends |
//! | `dispatch/` | reading a topic for one group; `inheritance.rs` has what a renamed group keeps |
//! | `member/` | when a group passes to another process |
//! | `delivery/fate.rs` | whether an event is retried or becomes a dead letter, for every broker and receiver |
//! | `ledger/parking.rs`, `ledger/spill.rs` | how a failed event waits for its next attempt; why a failing key blocks no other key |
//! | `external/driver/` | how the events of an external broker are read and settled |
//! | `sweep.rs` | how retention removes old events |
//! | `claim_check/` | how large payloads travel by reference |
//! | `api/deliver/` | calling the app; `in_process.rs` serves pull, triggers and saga replies |
//! | `api/upcast.rs` | how an event of an older schema version is converted |
//!
//! ## Guarantees
//!
//! - **At least once.** A message whose publish succeeded is delivered to every group until a consumer of the group
//!   acknowledges or drops it, its retries are exhausted, or it expires, whatever crashes in between.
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
//! - *Bounded disk use.* Messages are kept until every registered group has handled them: a group without consumers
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

mod adoption;
pub mod api;
mod block;
mod broker;
mod claim_check;
pub mod command;
mod compaction;
mod consumers;
pub mod dead_letter;
mod dead_letters;
mod delivery;
mod dispatch;
pub mod envelope;
mod error;
mod external;
mod groups;
mod history;
mod identity;
mod kept;
mod lanes;
mod later;
mod ledger;
pub mod limits;
mod member;
mod message;
mod metrics;
mod notice;
mod once;
mod ownership;
mod publish;
mod pull;
mod relay;
mod replay;
mod retention;
pub mod routes;
mod skip;
mod stats;
mod subscribe;
mod subscription;
mod survey;
mod sweep;
mod tables;
mod text_search;
mod topic_log;

pub use adoption::DelayedEvents;
pub use block::EventsBlock;
pub use broker::{Broker, BrokerSettings, KeepHandled};
pub use claim_check::{
    BlobError, BlobStore, ClaimCheck,
    collector::{all_blobs, stored_blobs},
    granted::TopicGrants,
};
pub use consumers::{Consumer, Delivery, StartOrder, Verdict, deliver_until};
pub use dead_letters::{
    DEAD_LETTERS_MAX, DeadLetter, DeadLetterAction, DeadLetterError, DeadLetterPage, Filter, Moved,
};
pub use error::{IllegalName, PublishError, StoreError, SubscribeError};
pub use external::{
    AnyBroker, DeleteGroupError, External, ExternalBroker, ForgetError, Reader, Receipt, Received,
    Redelivery, Streak,
};
pub use history::StoredMessage;
pub use identity::EventIdentity;
pub use kept::Handling;
pub use member::{Connection, Peers, serve_member};
pub use message::{NewMessage, Once, REPEATS};
pub use ownership::ownership_of_topic;
pub use pull::{Pulled, Puller};
pub use relay::{Cipher, CipherError, OutboxQueues, Relay, StoredIn, forward};
pub use replay::{GroupError, Place, Replayed};
pub use stats::{DispatchStats, GroupStats, TopicStats};
pub use subscription::{
    Batch, Left, REPLY_GROUP, SubscribeOptions, SubscriptionHandle, TAIL_GROUP,
};
pub use survey::{find_unread_topic, find_waiting_group, is_broker_used};
pub use tables::{id as message_id, parse_id as parse_message_id};
pub use topic_log::TopicLog;

#[cfg(test)]
mod tests;
