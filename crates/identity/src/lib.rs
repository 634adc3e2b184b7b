//! # Identity: SPIFFE ids, a certificate authority, and mutual TLS between hosts
//!
//! ```text
//!   Authority (roots and tokens, in a key space)
//!       | signs a certificate request, given an unused token or a valid certificate
//!       v
//!   Workload (key, certificate, bundle; swapped while in use) --> rustls settings, for serving and for calling
//!       |
//!       v
//!   Trust: chain, validity, exactly one SPIFFE id, the trust domain, and the expected app
//! ```
//!
//! | file | what |
//! |---|---|
//! | `id.rs` | [`Identity`]: `spiffe://<trust domain>/ns/<namespace>/<app id>`, parsed strictly |
//! | `trust.rs` | [`Trust`]: checks certificate chains; pure but for the clock it is given |
//! | `signing.rs` | issuing roots, leaves and cross-signatures |
//! | `authority/` | [`Authority`]: roots and join tokens in a key space, rotation, enrolment |
//! | `hosts.rs` | [`HostCredential`]: what lets one named host use a store; [`HostList`]: those issued, and their revocation |
//! | `revocations.rs` | [`Revocations`]: the check of a peer against that list, which never waits for the store |
//! | `sealing.rs` | keys at rest |
//! | `token.rs` | [`JoinToken`]: the single-use secret with which a host joins |
//! | `enrolment.rs` | the messages of joining and renewing |
//! | `credentials.rs`, `root_status.rs` | [`Credentials`]: a key, its certificate and the roots; [`RootStatus`]: one such root |
//! | `enrolled.rs` | [`Enrolments`]: the credentials that a host keeps for its next start |
//! | `workload.rs` | [`Workload`]: the current certificate of one app |
//! | `tls.rs`, `workload_tls.rs` | rustls settings: those of all connections, and those of a workload |
//! | `crypto.rs`, `tables.rs`, `error.rs` | shared primitives; what is stored under which key; [`AuthorityError`] |
//! | `refused.rs` | [`Refused`]: every reason to refuse a proof, each with a stable code |
//!
//! The invariant: an identity comes from a verified certificate and nothing else. No header, address or host name
//! contributes to it, and an ambiguous certificate is refused.
//!
//! This crate is not a general certificate authority, a secret store, or an authorisation system. Permissions are
//! decided elsewhere, with the identity as input.
#![forbid(unsafe_code)]

mod authority;
mod credentials;
mod crypto;
mod enrolled;
mod enrolment;
mod error;
mod hosts;
mod id;
mod refused;
mod revocations;
mod root_status;
mod sealing;
mod signing;
mod tables;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod trust;
mod workload;
mod workload_tls;

pub use authority::{Authority, AuthoritySettings, AuthorityStatus};
pub use credentials::Credentials;
pub use crypto::fingerprint;
pub use enrolled::{Enrolled, Enrolments, EnrolmentsError};
pub use enrolment::{ENROL_PATH, EnrolAnswer, EnrolRequest, KeyRequest, MESSAGE_BYTES_MAX};
pub use error::AuthorityError;
pub use hosts::{HOST_TTL, HostCredential, HostEntry, HostList};
pub use id::{Identity, STORE};
pub use refused::Refused;
pub use revocations::Revocations;
pub use root_status::{RootState, RootStatus};
pub use sealing::SealKey;
pub use tls::{AUTHORITY_NAME, joining, peer};
pub use token::JoinToken;
use trust::{Trust, Usage};
pub use workload::Workload;
