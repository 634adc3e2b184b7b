//! # Credentials: how a runtime proves who it is
//!
//! The crate `identity` says what a valid certificate is. This one obtains certificates, keeps them on disk, renews them, and shows
//! them to other hosts.
//!
//! | module | what |
//! |---|---|
//! | [`apps`] | a certificate for each app, and the port on which other hosts call the apps |
//! | [`pod`] | the certificate with which a Kubernetes pod uses its store |
//! | [`joining`] | requests to an authority on another host |
//! | [`files`] | a certificate in a folder |
//! | [`seal_file`] | the key that encrypts private keys in the store |
//!
//! The invariant: a certificate stays in use until the next one is there, so an authority that is down stops no call.
#![forbid(unsafe_code)]

pub mod apps;
pub mod files;
pub mod joining;
pub mod pod;
pub mod seal_file;
