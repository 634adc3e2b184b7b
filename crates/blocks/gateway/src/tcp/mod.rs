//! `TCPRoute` and `TLSRoute`: connections that are passed on whole.
//!
//! ```text
//!   client --> port --> (ClientHello) --> route --> addresses, maxOpen --> backend --> bytes in both directions
//! ```
//!
//! The invariants: a backend is chosen before the first byte is sent to any; a stream that has broken off never looks complete to its
//! receiver; an idle connection holds no buffer.
//!
//! | file | what |
//! |---|---|
//! | `relay.rs` | the life of a connection, through reloads and a stop |
//! | `table.rs` | which route a connection gets |
//! | `route.rs`, `backend.rs` | which backend it gets, and the health of those |
//! | `hello.rs`, `preamble.rs`, `copy.rs` | what is read first, what is written first, and the rest |
//! | `wake_filter.rs` | keeps the supervision of a connection out of the path of its bytes |

mod backend;
mod copy;
mod hello;
mod preamble;
mod relay;
mod route;
mod table;
mod wake_filter;

pub(crate) use relay::{Relay, limit_unsent_bytes};
pub(crate) use table::TcpTable;
