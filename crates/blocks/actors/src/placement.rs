//! What a host knows of the owners of the slots of one type.

use outrigger_coordination::GroupStatus;
use outrigger_kernel::Mono;
use outrigger_work::Slots;
use std::{collections::BTreeMap, sync::Arc};

/// The group of a type, and its status when that was last read.
pub(crate) struct Placement {
    pub(crate) slots: Slots,
    pub(crate) known: tokio::sync::Mutex<Option<(Mono, Arc<Owners>)>>,
}

pub(crate) struct Owners {
    pub(crate) status: GroupStatus,
    pub(crate) by_slot: BTreeMap<u32, String>,
}
