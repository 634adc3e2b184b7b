//! Tests of the cluster engine, with the durable engine's storage on simulated disks.

mod clocks;
mod conformance;
mod faults;
mod giving_way;
mod hosts;
mod load;
mod operations;
mod readiness;
mod slow_links;
mod storage_suite;

use outrigger_kernel::{World, disk::Disk};
use outrigger_keyspace::replica::Replica;
use outrigger_sim::disk::SimDisk;
use std::sync::Arc;

/// The storage on `disk`, with sizes at which log segments rotate and runs are merged within a short test.
fn storage(
    disk: &SimDisk,
    world: &dyn World,
) -> Result<Replica, outrigger_engine_local::OpenError> {
    let options = outrigger_engine_local::Options {
        layer_bytes_max: 8 << 10,
        log_first_bytes: 16 << 10,
        log_max_bytes: 32 << 10,
        ..Default::default()
    };
    outrigger_engine_local::replica::open_on(
        &(Arc::new(disk.clone()) as Arc<dyn Disk>),
        world,
        &options,
    )
}
