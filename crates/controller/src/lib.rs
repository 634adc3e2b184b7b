//! # The Kubernetes controller
//!
//! It adds sidecars to pods, gives them the resources of their namespace, and runs gateways. It keeps nothing of its own
//! outside the API server, and no request of an app passes through it.
//!
//! Every replica serves the webhooks and the sidecars. Only the holder of a Lease writes statuses, Services and Deployments.
//! The Lease only avoids conflicts: a write of a replaced leader is corrected by the next one.
//!
//! | file | what |
//! |---|---|
//! | `run.rs` | start and shutdown |
//! | `api.rs`, `watch.rs`, `trimmed.rs` | the API server, with all objects as JSON |
//! | `installation.rs` | what must exist before a replica can serve: `certificate.rs`, `definitions.rs` |
//! | `server.rs`, `routes.rs` | the two ports; the webhooks are in `admission.rs`, `injection.rs` and `conversion.rs` |
//! | `services.rs` | the Service `ID-dapr` of each app |
//! | `document.rs`, `last_good.rs` | an object as a document, and its last version that was valid |
//! | `resources/` | resources and secrets for sidecars, and their status |
//! | `gateways/` | the Gateway API |
#![forbid(unsafe_code)]

mod admission;
pub mod api;
mod bodies;
mod certificate;
mod context;
mod conversion;
mod definitions;
mod document;
mod gateway_marks;
mod gateways;
mod injection;
mod installation;
mod last_good;
mod lease;
mod metrics;
mod namespaces;
mod object;
mod resources;
mod routes;
mod run;
mod server;
mod services;
mod status;
mod trimmed;
mod watch;

pub use api::{Api, ApiError, Kind};
pub use certificate::CertificateError;
pub use context::Settings;
pub use definitions::KINDS;
pub use document::document;
pub use injection::Inject;
pub use installation::{InstallError, take_over_conversion};
pub use resources::Check;
pub use run::{StartError, run};
