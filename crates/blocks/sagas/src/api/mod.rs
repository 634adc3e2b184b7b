//! Sagas in a runtime: their actions, what starts them, and their routes.
//!
//! | file | what |
//! |---|---|
//! | `actions.rs` | calls, publishes and marks, and what their answers mean |
//! | `calls.rs`, `outgoing.rs` | one call; what calls and events carry |
//! | `duties.rs`, `reload.rs` | which triggers and reply topics are served, from one reload to the next |
//! | `topics.rs`, `schedules/` | serving one of them |
//! | `starts.rs`, `stream_events.rs` | the start of an instance by a trigger |
//! | `renamed_triggers.rs` | renames of sagas that would skip or repeat events |
//! | `announcer.rs` | publishing the starts and ends of instances |
//! | `http.rs`, `problems.rs` | the routes; sagas that need an operator or are overdue |

mod actions;
mod announcer;
mod app_wait;
mod calls;
pub(crate) mod codes;
mod duties;
pub mod http;
mod outgoing;
mod problems;
mod reload;
pub mod renamed_triggers;
mod renames;
pub mod schedules;
mod starts;
mod stream_events;
mod topics;

pub(crate) use duties::{Duties, Store};
pub(crate) use problems::problems;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] =
    &[http::ROUTES, schedules::http::ROUTES];
