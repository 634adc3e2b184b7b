//! Bindings over HTTP and gRPC: systems that the app calls by a component's name, and that call the app.
//!
//! ```text
//!   http, grpc --> operation --> bindings::Output     the app calls
//!   bindings::Input --> inputs --> deliver --> the app     the app is called; its response may save state and call outputs
//! ```

pub(crate) mod codes;
mod cron;
mod deliver;
pub(crate) mod factory;
mod grpc;
pub mod http;
mod inputs;
mod operation;
pub(crate) mod problems;

pub(crate) use inputs::InputBindings;
pub use operation::{BindingComponent, InputBinding};

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
