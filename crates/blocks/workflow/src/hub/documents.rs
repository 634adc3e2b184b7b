//! The settings that the app's `Workflow` and `Saga` documents give each workflow.
//!
//! An instance keeps the name that it has started with, so the former names of a renamed document have its settings too.

use crate::{
    events::start_among,
    flow::{Flows, Rule},
    record::{Destination, Instance},
};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_resources::saga::Options;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// The options of each workflow that has a document, by its name.
pub(crate) type OptionsByName = BTreeMap<String, Arc<Options>>;

/// What a process knows of its app's documents. The engines of the app share it.
#[derive(Default)]
pub(crate) struct Documents {
    names: Mutex<Names>,
    /// What follows from `names`: the options by current and by former names.
    options: Mutex<OptionsByName>,
    /// The flows among those, in the form in which the gates wait for their changes.
    pub(crate) flows: Arc<Flows>,
    destinations: Mutex<BTreeMap<String, Destination>>,
}

/// The documents, and the names that they have had.
#[derive(Default)]
struct Names {
    /// By their current names. `None` until they are loaded.
    loaded: Option<OptionsByName>,
    /// The first name of each name that a document has had. `None` if no block keeps track of that.
    first_names: Option<BTreeMap<String, String>>,
}

impl Names {
    fn first<'a>(&'a self, name: &'a str) -> &'a str {
        self.first_names
            .as_ref()
            .and_then(|first_names| first_names.get(name))
            .map_or(name, String::as_str)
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
    fn former_name(&self, options: &OptionsByName, name: &str) -> Option<String> {
        let first = self.first(name);
        (first != name && share_a_document(options, name, first)).then(|| first.to_owned())
    }

    /// Whether the document `name` may turn out to continue another one.
    fn lacks_first_name(&self, name: &str) -> bool {
        self.first_names.as_ref().is_some_and(|first_names| !first_names.contains_key(name))
            && self.loaded.as_ref().is_some_and(|loaded| loaded.contains_key(name))
    }
}

fn share_a_document(options: &OptionsByName, one: &str, other: &str) -> bool {
    options.get(one).zip(options.get(other)).is_some_and(|(one, other)| Arc::ptr_eq(one, other))
}

impl Documents {
    pub(crate) fn set_options(&self, options: OptionsByName) {
        self.change(|names| names.loaded = Some(options));
    }

    pub(crate) fn add_first_names(&self, first_names: impl IntoIterator<Item = (String, String)>) {
        self.change(|names| names.first_names.get_or_insert_default().extend(first_names));
    }

    fn change(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names.lock();
        change(&mut names);
        let Some(options) = names.options() else { return };
        self.options.lock().clone_from(&options);

        let mut rules = BTreeMap::new();
        for (name, of_workflow) in &options {
            if let Some(flow) = &of_workflow.flow {
                let first_name = names.former_name(&options, name);
                rules.insert(name.clone(), Rule { flow: Arc::new(flow.clone()), first_name });
            }
        }
        let is_settled = !rules.keys().any(|name| names.lacks_first_name(name));
        self.flows.set(rules, is_settled);
    }

    pub(crate) fn set_destinations(&self, destinations: &BTreeMap<String, Destination>) {
        self.destinations.lock().clone_from(destinations);
    }

    pub(crate) fn all_options(&self) -> OptionsByName {
        self.options.lock().clone()
    }

    pub(crate) fn options_of(&self, name: &str) -> Option<Arc<Options>> {
        self.options.lock().get(name).cloned()
    }

    /// Whether two names stand for one workflow, be it before or after a rename.
    pub(crate) fn is_same_workflow(&self, one: &str, other: &str) -> bool {
        one == other || share_a_document(&self.options.lock(), one, other)
    }

    /// Gives `record` the destination of its workflow, unless it has one.
    pub(crate) fn add_destination(&self, record: &mut Instance) {
        if record.destination.is_none() {
            record.destination = self.destinations.lock().get(&record.name).cloned().map(Box::new);
        }
    }

    /// Derives the tags of `record` from the start of a run, if that is among `events`.
    pub(crate) fn derive_tags(&self, record: &mut Instance, events: &[HistoryEvent]) {
        if let Some(start) = start_among(events)
            && let Some(options) = self.options_of(&record.name)
            && !options.tags.is_empty()
        {
            record.derive_tags(&options, start.input.as_deref());
        }
    }
}
