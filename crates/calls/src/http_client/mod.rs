//! The HTTP client: connections, and one exchange of request and response on one of them.
//!
//! ```text
//!   Pool --> Connector --> Host --> CountedStream (TCP or Unix, plain or TLS)
//!     |
//!     |-- Http1Connection  one exchange at a time, driven by the task that makes it
//!     `-- Http2Connection  many exchanges at once, driven by a task of its own
//! ```
//!
//! An HTTP/1.1 connection has no task: the future that sends a request polls the connection, and so does the body that reads
//! the response. A proxied call over HTTP/1.1 then runs from the first byte in to the last byte out on one task, without a
//! single hand-over between threads, which is most of what a proxy's latency is made of.

mod address_order;
mod admission;
mod body_error;
mod connector;
mod dialer;
mod exchange;
mod happy_eyeballs;
mod host;
mod http1;
mod http1_body;
mod http2;
mod idle_timeout;
mod keep_alive;
mod polling;
mod pool;
mod proxies;
mod proxy_route;
mod read_budget;
mod request;
mod resolver;
mod retry_buffer;
mod stream;
mod tcp_host;
pub(crate) mod timeout_headers;
mod timeouts;
mod tls;
mod tls_setup;
mod trust;
mod upgrade;

pub(crate) use admission::Admission;
pub use body_error::BodyError;
pub(crate) use body_error::grpc_code;
pub(crate) use connector::{Address, Connector, Protocol, TUNNEL_CONFIRM};
pub use dialer::Dialer;
pub use host::AddressScope;
pub(crate) use host::{Host, Reach, is_local_host, is_public};
#[cfg(test)]
pub(crate) use keep_alive::KeepAlive;
pub use polling::{DeferredWaker, LazyTimer};
pub(crate) use pool::{Pool, PoolSettings};
pub(crate) use proxies::Proxies;
pub(crate) use proxy_route::ProxyRoute;
pub use read_budget::poll_read_in_budget;
pub(crate) use request::{AGENT, Field, Outgoing, Upload, correct_length};
pub use request::{REPLAY_BYTES_MAX, is_hop_by_hop, remove_headers, strip_hop_by_hop};
pub use resolver::resolve;
pub(crate) use retry_buffer::{RetryMemory, Spare};
pub use tcp_host::TcpHost;
pub use timeouts::{IDLE_DEFAULT, STREAM_IDLE_DEFAULT, Timeouts};
pub use tls::ClientTls;
pub(crate) use tls::Security;
pub use tls_setup::BadTls;
pub use trust::Trust;
