//! # Sites: one state store in several key spaces, which go on writing while they are cut off
//!
//! Each write has a *dot*: the id of its site, and the revision of its commit. A row has at most one *version* from each site. A
//! write replaces the versions that it sees, and its commit appends it to the site's *log*. Each site follows the logs of the others,
//! applies in order what its *vector* does not cover, and appends that to its own log. So order is causal through any relay.
//!
//! There are no tombstones: a dot that the vector covers and no row has was replaced or deleted.
//!
//! The invariant: unless a copy is being merged, the rows of a site are the replay of exactly the writes that its vector covers.
//!
//! | file | what |
//! |---|---|
//! | `site.rs`, `row.rs`, `rows.rs`, `vector.rs` | a site's identity, its versions, and what it has seen |
//! | `log.rs`, `heard.rs`, `writer.rs` | its log; what it knows of its peers; which site takes writes |
//! | `write.rs`, `session.rs` | the requests of apps |
//! | `serve.rs`, `follow.rs`, `link.rs`, `exchange.rs` | the two ends of a link, their messages, and the greeting |
//! | `copy.rs` | catching up when the log no longer reaches back |
//! | `reencrypt.rs` | changing the encryption key |
//! | `upkeep.rs`, `network.rs`, `announce.rs` | trimming and promotion; connections; conflicts as events |
#![forbid(unsafe_code)]

mod announce;
pub mod api;
mod block;
mod codes;
mod command;
mod component;
mod copy;
mod exchange;
mod follow;
mod heard;
mod link;
mod log;
pub mod messages;
mod metrics;
mod network;
mod reencrypt;
mod row;
mod rows;
mod serve;
mod session;
mod site;
mod status;
mod tables;
mod upkeep;
mod vector;
mod write;
mod writer;

pub use block::SitesBlock;
pub use component::ReplicatedComponent;
pub use link::{Link, Message};
pub use network::Network;
pub use row::Row;
pub use rows::Version;
pub use session::Session;
pub use site::{Site, SiteError, SiteSettings};
pub use vector::Vector;
