//! Service discovery: the endpoints behind a name, and how they change.
//!
//! ```text
//!   Source --find()--> Found { endpoints, valid_for } --Discovery--> the present set --> a balancer's update()
//!     |
//!     |-- FixedList     endpoints written down in the settings
//!     `-- DnsSource     A, AAAA or SRV records, for as long as their TTLs say; Kubernetes headless services by their name
//! ```
//!
//! | file | what |
//! |---|---|
//! | `source.rs` | [`Source`], [`Endpoint`], and the one that needs nothing else: [`FixedList`] |
//! | `refresh.rs` | [`Discovery`]: keeps the set of one source up to date |
//! | `merged.rs` | [`MergedSources`] sources as one |
//! | `apps.rs` | [`AppSources`]: which source has an app, by a list or by a name made of its id |
//! | `dns.rs` | [`DnsSource`] and the resolver under it |
//!
//! The invariant: a source that is down changes nothing. The last set it gave is used, and marked as stale, until it gives
//! another one; only the very first calls wait for a source.
//!
//! It is not: a registry. Nothing is announced here, and whether an endpoint is healthy is for its callers to find out.

mod apps;
mod dns;
mod merged;
mod refresh;
mod source;
#[cfg(test)]
pub(crate) mod tests;

pub use apps::{AppSources, DnsApps, ListedApps, listed};
pub use dns::{DnsClient, DnsSettings, DnsSource, Records, Service};
pub use merged::MergedSources;
pub use refresh::{Discovery, DiscoverySettings, EndpointSet};
pub use source::{
    BadEndpoint, ENDPOINTS_MAX, Endpoint, EndpointAddress, FindError, FixedList, Found, Source,
};
