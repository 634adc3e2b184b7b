//! Resiliency policies in the API: for service invocation, for components, and the routes by which an operator inspects and
//! overrides them.

mod calls;
mod component;
pub mod http;
pub mod messages;

pub use calls::CallPolicies;
pub use component::ComponentPolicy;
pub use component::{OpenAttempts, given_up};
pub(crate) use http::ROUTES;
