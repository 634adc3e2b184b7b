//! The settings that the app's `Workflow` and `Saga` documents give each workflow.

use crate::hub::{Hub, Workflows, locked};
use outrigger_resources::saga::Options;
use std::{collections::BTreeMap, sync::Arc};

/// The options of each workflow that has a document, by its name.
pub(crate) type OptionsByName = BTreeMap<String, Arc<Options>>;

impl Workflows {
    /// Sets the options of the workflows of all engines, by name.
    pub fn set_options(&self, options: impl IntoIterator<Item = (String, Options)>) {
        let options: OptionsByName =
            options.into_iter().map(|(name, options)| (name, Arc::new(options))).collect();
        for Self(hub) in self.engines() {
            locked(&hub.options).clone_from(&options);
            hub.flows.set(&options);
        }
    }

    /// The options of the workflow `name`. Only the processes of its own app know them.
    #[must_use]
    pub fn options_of(&self, name: &str) -> Option<Arc<Options>> {
        self.0.options_of(name)
    }
}

impl Hub {
    /// See [`Workflows::options_of`].
    pub(crate) fn options_of(&self, name: &str) -> Option<Arc<Options>> {
        locked(&self.options).get(name).cloned()
    }
}
