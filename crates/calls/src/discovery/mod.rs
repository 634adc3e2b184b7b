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
//! | `source.rs` | [`Source`], [`Endpoint`], and the static source [`FixedList`] |
//! | `refresh.rs` | [`Discovery`]: keeps the set of one source up to date |
//! | `merged.rs` | [`MergedSources`]: several sources as one |
//! | `apps.rs` | [`AppSources`]: which source has an app, by a list or by a name made of its id |
//! | `dns.rs` | [`DnsSource`] and the resolver under it |
//!
//! The invariant: a source that is down changes nothing. Its last set is used, and marked as stale, until it returns
//! another; only the very first calls wait for a source.
//!
//! This is not a registry: nothing is announced here, and callers check the health of endpoints themselves.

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
