//! Bindings over HTTP and gRPC: systems that the app calls by a component's name, and that call the app.
//!
//! ```text
//!   http, grpc --> operation --> bindings::Output     the app calls
//!   bindings::Input --> inputs --> deliver --> the app     the app is called; its response may save state and call outputs
//! ```

mod deliver;
mod grpc;
mod http;
mod inputs;
mod operation;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use inputs::InputBindings;
pub use operation::{BindingComponent, InputBinding};
