//! Resiliency policies in the API: for service invocation, for components, and the routes by which an operator inspects and
//! overrides them.

mod component;
pub mod http;
pub mod messages;

pub use crate::components::{call_policies::CallPolicies, policy::ComponentPolicy};
pub use component::{OpenAttempts, given_up};
pub(crate) use http::ROUTES;
