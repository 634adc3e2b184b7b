//! The group that the component of each app names. By this a new group is known to replace an earlier one.

use outrigger_kernel::StorageName;
use parking_lot::Mutex;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct ComponentGroups(Mutex<BTreeMap<StorageName, String>>);

impl ComponentGroups {
    pub(crate) fn set(&self, app: &StorageName, group: &str) {
        self.0.lock().insert(app.clone(), group.to_owned());
    }

    pub(crate) fn of(&self, app: &StorageName) -> Option<String> {
        self.0.lock().get(app).cloned()
    }
}
