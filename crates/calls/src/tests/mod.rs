//! Calls against real servers on the loopback interface. Time is real here, so bounds are small and generous.

mod caller_limits;
mod response_cache;
mod restart;
mod servers;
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
mod standing;
