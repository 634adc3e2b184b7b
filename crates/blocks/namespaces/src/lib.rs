//! # Namespaces that are isolated
//!
//! A namespace that was created has a range of the key space. Its runtimes get a view of that range, so no other block has to know.
//! All other namespaces share the *common range*, which is the rest.
//!
//! ```text
//!   runtime: blocks -> Prefixed ---------------------> Governor -> engine
//!                         `-- a bound host --> Confined --^
//! ```
//!
//! | module | |
//! |---|---|
//! | `tables`, `limits`, `catalog` | the namespaces with their ranges, quotas and grants |
//! | `confined` | what a host that is bound to a namespace may do with the store |
//! | `governor` | quotas and granted topics, applied to each commit where the engine runs |
//! | `sender`, `receiver` | the two sides of a granted topic |
//! | `split_topic` | a topic that a new namespace gets as a copy and by a grant |
//! | `survey` | what a range holds, by the blocks' word on each row |
//! | `plan`, `transfer`, `removal` | the data of a namespace when it is created or restored, and of an app that is removed |
//! | `pods`, `leaving` | the isolation of a Kubernetes namespace at its first pod |
//! | `erasure` | the request of `outrigger compact`, and the nodes' reports |
//! | `quotes` | the error messages and paths that blocks have copied, which `outrigger compact` erases first |
#![forbid(unsafe_code)]

pub mod api;
mod block;
pub mod catalog;
mod confined;
pub mod erasure;
mod error;
mod follower;
mod governor;
mod leaving;
mod limits;
pub mod plan;
pub mod pods;
pub mod process_name;
pub mod quotes;
pub mod receiver;
pub mod removal;
mod sender;
mod split_topic;
pub mod survey;
pub mod tables;
pub mod transfer;

pub use block::NamespacesBlock;
pub use confined::Confined;
pub use error::NamespaceError;
pub use follower::CatalogFollower;
pub use governor::Governor;
pub use sender::SenderGrants;
