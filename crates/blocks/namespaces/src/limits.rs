//! The limits of the catalog, and how soon a change of it is known everywhere.

use std::time::Duration;

pub(crate) const NAME_BYTES_MAX: usize = 63;
pub(crate) const NAMESPACES_MAX: usize = 20_000;
pub(crate) const GRANTS_MAX: usize = 2_000;
/// With more, the copies of a batch of delayed events would not fit into one commit.
pub(crate) const RECEIVERS_MAX: usize = 30;
/// Nodes and runtimes that are connected have heard of a change by then, so that the next line of a script can rely on it.
pub const HEARD_WITHIN: Duration = Duration::from_millis(500);
