//! The group that the component of each app names. By this a new group is known to replace an earlier one.

use parking_lot::Mutex;
use std::collections::BTreeMap;

/// By app.
#[derive(Default)]
pub(crate) struct ComponentGroups(Mutex<BTreeMap<String, String>>);

impl ComponentGroups {
    pub(crate) fn set(&self, app: &str, group: &str) {
        let mut all = self.0.lock();
        all.insert(app.to_owned(), group.to_owned());
    }

    pub(crate) fn of(&self, app: &str) -> Option<String> {
        self.0.lock().get(app).cloned()
    }
}
