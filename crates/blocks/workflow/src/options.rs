//! The settings that the app's `Workflow` and `Saga` documents give each workflow.
//!
//! An instance keeps the name that it has started with, so the former names of a renamed document have its settings too.

use crate::hub::{Hub, Workflows, locked};
use outrigger_resources::saga::Options;
use std::{collections::BTreeMap, sync::Arc};

/// The options of each workflow that has a document, by its name.
pub(crate) type OptionsByName = BTreeMap<String, Arc<Options>>;

/// What a process knows of its app's documents.
#[derive(Default)]
pub(crate) struct Documents {
    /// By their current names. `None` until they are loaded.
    loaded: Option<OptionsByName>,
    /// The first name of each name that a document has had. `None` if no block keeps track of that.
    first_names: Option<BTreeMap<String, String>>,
}

impl Documents {
    fn first<'a>(&'a self, name: &'a str) -> &'a str {
        self.first_names.as_ref().and_then(|all| all.get(name)).map_or(name, String::as_str)
    }

    /// The options by current and by former names.
    fn options(&self) -> Option<OptionsByName> {
        let loaded = self.loaded.as_ref()?;
        let mut options = loaded.clone();
        for (name, first) in self.first_names.iter().flatten() {
            let mut heirs = loaded.iter().filter(|(current, _)| self.first(current) == first);
            if let (Some((_, inherited)), None) = (heirs.next(), heirs.next()) {
                for former in [name, first] {
                    options.entry(former.clone()).or_insert_with(|| Arc::clone(inherited));
                }
            }
        }
        Some(options)
    }

    /// The first name of the document that `name` has its `options` from, if that is another name.
    pub(crate) fn former_name(&self, options: &OptionsByName, name: &str) -> Option<String> {
        let first = self.first(name);
        (first != name && share_a_document(options, name, first)).then(|| first.to_owned())
    }

    /// Whether the document `name` may turn out to continue another one.
    pub(crate) fn lacks_first_name(&self, name: &str) -> bool {
        self.first_names.as_ref().is_some_and(|all| !all.contains_key(name))
            && self.loaded.as_ref().is_some_and(|loaded| loaded.contains_key(name))
    }
}

fn share_a_document(options: &OptionsByName, one: &str, other: &str) -> bool {
    options.get(one).zip(options.get(other)).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
}

impl Workflows {
    /// Sets the options of the workflows of all engines, by name.
    pub fn set_options(&self, options: impl IntoIterator<Item = (String, Options)>) {
        let options = options.into_iter().map(|(name, options)| (name, Arc::new(options)));
        self.change_documents(|documents| documents.loaded = Some(options.collect()));
    }

    /// Adds names that documents have had, each with its document's first name.
    ///
    /// After the first call, which may add none, flows wait until the first names of their documents are known.
    pub fn add_first_names(&self, names: impl IntoIterator<Item = (String, String)>) {
        self.change_documents(|documents| {
            documents.first_names.get_or_insert_default().extend(names);
        });
    }

    fn change_documents(&self, change: impl FnOnce(&mut Documents)) {
        let mut documents = locked(&self.0.documents);
        change(&mut documents);
        let Some(options) = documents.options() else { return };
        for Self(hub) in self.engines() {
            locked(&hub.options).clone_from(&options);
            hub.flows.set(&options, &documents);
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

    /// Whether two names stand for one workflow, be it before or after a rename.
    pub(crate) fn is_same_workflow(&self, one: &str, other: &str) -> bool {
        one == other || share_a_document(&locked(&self.options), one, other)
    }
}
