//! # Shards: one state store on top of several
//!
//! Every shard holds a copy of the *map* in its *guard*, one key whose etag each read and write depends on. So a runtime with an
//! old map cannot use a shard that has a newer one, and neither a directory service nor a clock is needed. A new map is decided by
//! one write at the first shard; anyone may then bring it to the others.
//!
//! ```text
//!   settled --change--> moving: old shards are frozen for the keys that leave them, and each key is copied once,
//!      ^                   |    by the first request for it or by the mover, together with a marker
//!      '--- sweeping <-----'    then the old keys and the markers are deleted
//! ```
//!
//! The invariant: at each moment one shard takes the writes of a key, and it has all earlier ones.
//!
//! | file | what |
//! |---|---|
//! | `key.rs`, `map.rs` | the shard key of a key, and its shard |
//! | `guards.rs`, `first_map.rs` | reading, deciding and spreading maps |
//! | `scan.rs`, `eviction.rs` | what one shard holds, and whether it keeps that |
//! | `store.rs`, `read.rs`, `list.rs` | the requests of apps |
//! | `map_change.rs`, `plan.rs`, `survey.rs`, `change.rs` | what an operator changes, and which keys move for that |
//! | `copy.rs`, `mover.rs` | copying a key; passing over all, and deleting the old ones |
#![forbid(unsafe_code)]

mod actors;
pub mod api;
mod block;
mod change;
mod codes;
mod command;
mod component;
mod copy;
mod eviction;
mod first_map;
mod guards;
mod key;
mod list;
mod map;
mod map_change;
pub mod messages;
mod metrics;
mod mover;
mod plan;
mod read;
mod recent;
mod refusals;
mod scan;
mod store;
mod survey;

pub use block::ShardsBlock;
pub use component::ShardedComponent;
pub use guards::{ShardSettings, Sharded};
pub use map::Strategy;
pub use map_change::MapChange;
