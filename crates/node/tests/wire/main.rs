//! The API over real sockets: one host on the memory engine, an app beside it, clients that behave and clients that do
//! not.
//!
//! The scenarios of `tests/compat` run here too, in-process and in milliseconds; `tests/it` runs them against the built
//! binary.

#[cfg(test)]
mod admin;
#[cfg(test)]
mod app;
#[cfg(test)]
mod chain;
#[cfg(test)]
mod counts;
#[cfg(test)]
mod delivery;
#[cfg(test)]
mod encryption;
#[cfg(test)]
mod fences;
#[cfg(test)]
mod grpc;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod hosts;
#[cfg(test)]
mod invoke;
#[cfg(test)]
mod locks;
#[cfg(test)]
mod middleware;
#[cfg(test)]
mod node;
#[cfg(test)]
mod operator;
#[cfg(test)]
mod outbox;
#[cfg(test)]
mod outside;
#[cfg(test)]
mod payloads;
#[cfg(test)]
mod pending;
#[cfg(test)]
mod property;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod topics;
#[cfg(test)]
mod workflows;

#[cfg(test)]
#[expect(
    unreachable_pub,
    dead_code,
    reason = "shared with the end-to-end tests, a crate of their own"
)]
#[path = "../../../../tests/harness/http.rs"]
mod http;
#[cfg(test)]
#[expect(unreachable_pub, reason = "shared with the end-to-end tests, a crate of their own")]
#[path = "../../../../tests/harness/scenario.rs"]
mod scenario;
