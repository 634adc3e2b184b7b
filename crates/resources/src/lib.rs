//! # Resources: parsing and validation of YAML resource files and run files
//!
//! Users bring YAML (or JSON) files that say which components exist, who may use them, how calls are retried and which
//! apps to start. This crate reads them: bytes in, structs and [`Issue`]s out. It resolves nothing, connects to nothing
//! and keeps nothing; apart from opening the files it is a pure function, so every case is a table row in a test.
//!
//! - [`load()`] reads resource files and folders, [`load_configuration`] the files given by `--config`,
//!   [`run_file::load`] a run file.
//! - [`resolve()`] turns a component's references to secrets and environment into text; [`Settings`] and its
//!   views read that text as durations, switches, topic scopes.
//! - [`system`] looks up the names in the documents of several apps, and says which protections are in force.
//! - [`type_catalog`] knows the component types there are and where the systems behind them are to be found.
//! - [`codes`] lists what can be wrong; [`render()`] shows an issue with its line and a caret.
//!
//! | file | what |
//! |---|---|
//! | `protective/` | which settings protect something |
//! | `protection/`, `skipped.rs` | which mistakes in them are refused |
//! | `metadata_keys.rs` | the check of a component's metadata keys |
//! | `load/folder.rs` | why a reload sees one version of the files |
//! | `saga/` | the document that defines a saga |
//! | `json.rs` | how a user's JSON is changed without rounding its numbers |
//!
//! ```
//! use outrigger_resources::{parse, render};
//! use std::path::Path;
//!
//! let source = "\
//! apiVersion: dapr.io/v1alpha1
//! kind: Component
//! metadata:
//!   name: statestore
//! spec:
//!   type: state.redis
//!   verison: v1
//! ";
//! let (resources, issues) = parse(Path::new("store.yaml"), source.as_bytes());
//! assert_eq!(resources[0].head().name, "statestore");
//! assert_eq!(issues[0].remedy, "Did you mean version?");
//! assert!(render(&issues[0], source).contains("store.yaml:7:3"));
//! ```
//!
//! The invariants: no input makes it panic, recurse deeply or take time out of proportion to its size (size, depth and
//! alias budgets are checked while reading); one bad document never hides another; every issue says where, what and
//! what to do.
//!
//! The crate does not validate the settings of external systems. A setting that only a component's driver understands
//! is kept as text.
#![forbid(unsafe_code)]

pub mod codes;
mod component;
mod configuration;
mod document;
mod fields;
pub mod gateway;
mod http_endpoint;
mod instance_variables;
mod issue;
pub mod json;
mod leaves;
mod load;
mod manifest;
mod mention;
mod metadata_keys;
mod node_text;
mod plain_value;
mod protection;
mod protective;
mod render;
mod report;
mod resiliency;
mod resolve;
mod resource;
pub mod run_file;
pub mod saga;
mod settings;
mod skipped;
pub mod spellings;
mod subscription;
pub mod system;
mod topic_filter;
mod topic_pattern;
mod topic_scopes;
pub mod type_catalog;
mod value;
mod workflow_access;
mod yaml;

pub use component::{Component, INIT_TIMEOUT_DEFAULT};
pub use configuration::{
    AccessControl, Action, ApiAccess, ApiLogging, ApiProtocol, ApiRule, AppPolicy, Configuration,
    Feature, Handler, Idempotency, Metrics, Mtls, NameResolution, Operation, Otel, OtelProtocol,
    SecretScope, Tracing, Workflow,
};
pub use http_endpoint::{
    ClientTls, ConnectionLimits, EndpointRecords, HttpEndpoint, Renegotiation,
};
pub use issue::{Issue, Origin, Severity};
pub use leaves::{Leaf, leaves};
pub use load::{FilesVersion, check_together, load, load_configuration, parse};
pub use manifest::{Manifest, manifests};
pub use mention::Mentions;
pub use metadata_keys::{MetadataKey, MetadataKeys, Support};
pub use plain_value::{PlainValueError, plain_value};
#[cfg(any(test, feature = "slips"))]
pub use protection::slips;
pub use render::{excerpt, render};
pub use resiliency::{
    ActorTarget, AppTarget, BUILT_IN_POLICIES, BreakerPolicy, BreakerScope, BulkheadPolicy,
    CachePolicy, ComponentBlock, ComponentTarget, Direction, FallbackPolicy, FaultPolicy,
    GrpcAnswer, KeyBy, LoadBalancerPolicy, Policy, PolicyKind, PolicyNames, PolicySettings,
    PolicyTarget, RateLimitPolicy, Resiliency, RetryPolicy, RetryRules, SettingRow, ShardPolicy,
    StaticAnswer, Targets, TimeoutPolicy, default_policy_names, policy_settings, resiliency_schema,
};
pub use resolve::{
    EnvReader, SecretReader, Templates, TlsTexts, is_runtime_secret, require_secrets, resolve,
    resolve_headers, resolve_tls,
};
pub use resource::{Body, Other, Resource};
pub use settings::Settings;
pub use subscription::{BulkSubscribe, RouteRule, Routes, Subscription, consumer_id};
pub use topic_filter::{InvalidTopicFilter, TopicFilter};
pub use topic_pattern::{InvalidTopicPattern, TopicPattern, is_topic_pattern};
pub use topic_scopes::TopicScopes;
pub use value::{Head, NamedValue, ValueSource};
pub use workflow_access::{WorkflowAccessPolicy, WorkflowAccessRule};

#[cfg(test)]
mod tests;
