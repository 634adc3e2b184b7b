//! Instances in several stores. A hash of its id puts an instance into a *partition*, and the app's *map* puts that into a store.
//!
//! ```text
//!   the rest of the crate --> view --+--> main store: maps, groups, settings, and the instances of apps without a map
//!                                    +--> store a: guard, partitions 0, 3, ... --- parcels ---.
//!                                    '--> store b: guard, partitions 1, 2, ... <--------------'
//! ```
//!
//! Invariants:
//!
//! - A new map is decided by one commit in the main store. Each store has a copy, its *guard*, which anyone may bring up to date.
//! - Reads and commits of a partition depend on a guard that [serves](map::Map::serves) it. At most one guard does.
//! - A commit goes to one store, and may read only there. What it writes for a partition that it has not read takes effect later, once and in order.
//! - A snapshot is consistent for each partition, but not across stores.
//! - The revisions and stamps of a partition grow, also when it moves.
//!
//! | file | what |
//! |---|---|
//! | `map.rs`, `tables.rs` | the map and the next step towards an even one: pure; the stored rows |
//! | `layout.rs`, `stored_form.rs` | the partition of a key; how a key differs in the store that has it: pure |
//! | `guard.rs`, `directory.rs` | whether a store is the right one; the maps and stores that a process knows |
//! | `snapshot.rs`, `commit.rs`, `watch.rs`, `view.rs` | the view |
//! | `relay.rs` | delivering parcels |
//! | `split.rs` | work on the instances of several partitions |
//! | `copy.rs`, `sweep.rs`, `mover.rs` | moving partitions, and deleting what they leave behind |
//! | `change.rs` | adding and draining stores |

mod change;
mod commit;
mod copy;
mod directory;
mod guard;
mod layout;
mod map;
mod mover;
mod relay;
mod snapshot;
mod split;
mod stored_form;
mod sweep;
mod tables;
mod view;
mod watch;

pub use change::{ChangeError, StoreState, StoresStatus, TransferStatus};
pub(crate) use directory::Directory;
pub use directory::StoreAccess;
pub use guard::{WrongStore, added_stores, check_store, identifying_ranges, name_of_store};
pub(crate) use layout::{Partition, owner_key, slot_of_partition};
pub(crate) use map::PARTITIONS;
pub(crate) use relay::waiting_parcels;
pub(crate) use snapshot::Skipped;
pub(crate) use split::Conditional;
pub use tables::STORE_HOLDERS;
pub(crate) use tables::{OWNERS, Owner, Unchanged};

use futures_util::future::{join, join_all};
use outrigger_kernel::StorageName;
use outrigger_work::{Slot, Slots};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The lock store that has the groups of relays.
const RELAYS: &str = "workflow-relays";
/// Among how many processes the relays of an app are shared.
const RELAY_SLOTS: u32 = 64;
/// The slot whose owner also moves the partitions.
const MOVER_SLOT: u32 = 0;

impl Directory {
    /// Takes part in delivering the parcels of `app` and in moving its partitions, from when it has a map until `stop`.
    pub(crate) async fn serve(
        self: Arc<Self>,
        app: StorageName,
        lease: Duration,
        stop: CancellationToken,
    ) {
        if stop.run_until_cancelled(self.until_mapped(&app)).await.is_none() {
            return;
        }

        let relay = |slot: Slot| {
            let directory = Arc::clone(&self);
            // The last number stands for the main store.
            let numbers = (slot.number..=PARTITIONS).step_by(RELAY_SLOTS as usize);
            let sources = Vec::from_iter(numbers.map(|number| Partition::new(&app, number)));
            let app = app.clone();
            async move {
                let relays = join_all(sources.iter().map(|source| relay::run(&directory, source)));
                let mover = async {
                    if slot.number == MOVER_SLOT {
                        Box::pin(mover::run(&directory, &app)).await;
                    }
                };
                slot.draining.run_until_cancelled(join(relays, mover)).await;
            }
        };

        let slots = Slots::new(self.main(), RELAYS, &app, RELAY_SLOTS).with_lease(lease);
        slots.run(stop.cancelled(), relay).await;
    }
}
