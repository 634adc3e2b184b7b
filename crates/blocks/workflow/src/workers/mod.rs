//! The workers of an app that are connected to this process, and when work may go to them.
//!
//! | file | what |
//! |---|---|
//! | `pool.rs` | the workers, and their work in flight |
//! | `stream.rs`, `wire.rs` | the stream of work items to one worker; its messages |
//! | `admission.rs` | when a turn or an activity may start; the queues of instances that wait for that |
//! | `class.rs`, `fair_queue.rs` | which work shares a queue; the order within one |
//! | `limits.rs`, `permits.rs`, `budget.rs` | the configured limits; those across all processes; limits on memory |

mod admission;
mod budget;
mod class;
mod fair_queue;
mod limits;
mod permits;
mod pool;
mod stream;
mod wire;

pub(crate) use admission::Admission;
pub(crate) use budget::Budget;
pub(crate) use class::{Class, Kind, SMALL_BYTES};
pub(crate) use fair_queue::FairQueue;
pub use limits::{Limit, Limits};
pub(crate) use permits::PermitSource;
pub use pool::WORKER_CONCURRENCY;
pub(crate) use pool::{
    Disconnect, MESSAGE_BYTES_MAX, REFUSALS_MAX, Recipient, Response, Sent, Task, Ticket, Workers,
    response_to, too_large,
};
pub use stream::WorkStream;
pub use wire::{TurnRequest, Work, WorkItem};
