//! # Testkit: a runtime for the tests of an application, and `simulate`
//!
//! The test runtime is an ordinary node with its store in memory, in a world whose wall clock can jump. Proxies stand between the
//! node and everything else. They record each request, respond in place of a stub, and inject faults.
//!
//! ```text
//!   test --> proxy with the test routes --.          .--> proxy --> app, or its stub
//!                                         +-- node --+
//!   app ---> proxy -----------------------'          '--> proxy --> stubs of external systems
//! ```
//!
//! The test routes belong to a proxy and to no block, so no other runtime can serve them. [`simulate`] is only a client of these
//! routes: it starts a test runtime as a child process for each run.
#![forbid(unsafe_code)]

mod fault;
mod fault_kind;
mod interaction;
mod messages;
mod orphans;
pub mod runtime;
pub mod simulate;
mod surroundings;

/// The code of the failure that an app, or the test runtime, does not get ready.
const NOT_READY: &str = "OUTR-0046";
