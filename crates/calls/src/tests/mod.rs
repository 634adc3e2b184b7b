//! Calls against real servers on the loopback interface. Time is real here, so bounds are small and generous.

mod caller_limits;
mod response_cache;
mod restart;
pub(crate) mod servers;
mod spread;

mod body_flow;
mod bounds;
mod external;
mod fallback;
mod grpc_fallback;
mod grpc_proxy;
mod http1;
mod http2;
mod in_flight;
mod invocation;
mod lookup;
mod peers;
mod policies;
mod pools;
mod proxies;
mod redirects;
mod standing;

/// Headers from pairs; a name may occur more than once.
pub(crate) fn header_map(headers: &[(&'static str, &'static str)]) -> http::HeaderMap {
    let pairs = headers.iter();
    let pairs =
        pairs.map(|(n, v)| (http::HeaderName::from_static(n), http::HeaderValue::from_static(v)));
    let mut map = http::HeaderMap::new();
    for (name, value) in pairs {
        map.append(name, value);
    }
    map
}
