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
//! | `workload.rs` | [`Workload`]: the current certificate of one app |
//! | `tls.rs` | rustls settings for workloads |
//! | `refused.rs` | [`Refused`]: every reason to refuse a proof, each with a stable code |
//!
//! The invariant: an identity comes from a verified certificate and nothing else. No header, address or host name
//! contributes to it, and an ambiguous certificate is refused.
//!
//! This crate is not a general certificate authority, a secret store, or an authorisation system. Permissions are
//! decided elsewhere, with the identity as input.
#![forbid(unsafe_code)]

mod authority;
mod enrolment;
mod hosts;
mod id;
mod refused;
mod revocations;
mod sealing;
mod signing;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod trust;
mod workload;

pub use authority::{
    Authority, AuthorityError, AuthoritySettings, AuthorityStatus, RootState, RootStatus,
};
pub use enrolment::{ENROL_PATH, EnrolAnswer, EnrolRequest, KeyRequest, MESSAGE_BYTES_MAX};
pub use hosts::{HOST_TTL, HostCredential, HostEntry, HostList};
pub use id::{Identity, STORE};
pub use refused::Refused;
pub use revocations::Revocations;
pub use sealing::SealKey;
pub use tls::{AUTHORITY_NAME, joining, peer};
pub use token::{JoinToken, fingerprint};
use trust::{Trust, Usage};
pub use workload::{Credentials, Enrolled, Enrolments, Workload};
