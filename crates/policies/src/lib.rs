//! # Policies: resources become what calls apply
//!
//! `outrigger-resources` parses the files, and `outrigger-calls` and `outrigger-resilience` apply settings to each request.
//! Neither side knows the other. This crate translates, once for each start or reload.
//!
//! | module | from | to |
//! |---|---|---|
//! | [`resiliency`] | Resiliency resources | the timeouts, retries, breakers and limits of each target, and their explanation |
//! | `breaker_condition` | a breaker's `trip` | a compiled condition |
//! | [`resolution`] | `nameResolution` of a Configuration | the lookup of apps on other hosts |
//! | `access_control` | `accessControl` of a Configuration | the [`access_list`] of an app's channel |
#![forbid(unsafe_code)]

mod access_control;
mod breaker_condition;
pub mod resiliency;
pub mod resolution;

pub use access_control::access_list;
