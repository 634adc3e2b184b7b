//! The workers of an app that are connected to this process, and when work may go to them.
//!
//! | file | what |
//! |---|---|
//! | `pool/` | the workers, and their work in flight |
//! | `worker.rs`, `cached.rs` | one worker; what it has cached |
//! | `stream.rs`, `wire.rs` | the stream of work items to one worker; its messages |
//! | `admission.rs` | when a turn or an activity may start; the queues of instances that wait for that |
//! | `class.rs`, `fair_queue.rs` | which work shares a queue; the order within one |
//! | `limits.rs`, `permits.rs`, `budget.rs` | the configured limits; those across all processes; limits on memory |

mod admission;
mod budget;
mod cached;
mod class;
mod fair_queue;
mod limits;
mod permits;
mod pool;
mod stream;
mod wire;
mod worker;

pub(crate) use admission::Admission;
pub(crate) use budget::Budget;
pub(crate) use cached::CachedTurn;
pub(crate) use class::{Class, Kind, SMALL_BYTES};
pub(crate) use fair_queue::FairQueue;
pub use limits::{Limit, Limits};
pub(crate) use permits::PermitSource;
pub use pool::WORKER_CONCURRENCY;
pub(crate) use pool::{
    AwaitedStep, Disconnect, MESSAGE_BYTES_MAX, REFUSALS_MAX, Recipient, Response, Sent, Ticket,
    Unanswered, Workers, hexadecimal, response_to, too_large,
};
pub use stream::WorkStream;
pub use wire::{TurnRequest, Work, WorkItem};
pub(crate) use worker::{Purpose, Queued, Task};
