//! The name by which balancers and sessions know an instance.

use crate::{AppChannel, AppTarget, marks::SessionInstance};
use std::sync::Arc;

/// The balancer's name for an instance. Usually the channel's identity, so a new channel to the same address starts
/// with fresh statistics. For sticky balancing the address, so that all processes map a session to the same instance.
pub(crate) fn name(channel: &Arc<AppChannel>, is_sticky: bool) -> String {
    if !is_sticky {
        return format!("{:p}", Arc::as_ptr(channel));
    }
    if let Some((host, address)) = channel.home() {
        return address.map_or_else(|| host.to_string(), |address| address.to_string());
    }
    let AppTarget { host, port, socket, .. } = channel.target();
    match socket {
        Some(path) => path.display().to_string(),
        None => format!("{host}:{port}"),
    }
}

impl SessionInstance {
    pub(crate) fn of(channel: &Arc<AppChannel>) -> Self {
        Self(outrigger_resilience::sticky_key(name(channel, true).as_bytes()))
    }
}
