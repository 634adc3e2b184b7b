//! The paths at which earlier releases had the items of [`outrigger_membership::cluster`].

pub use outrigger_membership::{
    cluster::{is_listed_at, status_of},
    cluster_file::ClusterFile,
    locations::resolve,
};
