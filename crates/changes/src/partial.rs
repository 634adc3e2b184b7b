//! [`Partial`]: wanted resources that may be only a part of a change, and the signs that they are.
//!
//! Files are read as a whole, but the resources of a pod arrive one by one, and a broken one is passed over. So a rename is an
//! addition and a removal, and each of them alone looks harmless.

use crate::setup::Setup;
use outrigger_resources::saga::{Trigger, WorkflowResource};
use std::collections::{BTreeMap, BTreeSet};

/// How the resources that a pod tries differ from those that it has, and from those that exist. A new pod has the default.
#[derive(Clone, Debug, Default)]
pub struct Partial {
    /// The names of the components whose documents change.
    pub changed: BTreeSet<String>,
    /// Why components are left out although the configuration allows them, by name.
    pub left_out: BTreeMap<String, String>,
    /// The name of a component whose newest version is not among the wanted resources.
    pub lagging_component: Option<String>,
    /// The name of a saga that exists, and is not among them.
    pub missing_saga: Option<String>,
    /// The names of the sagas that are among them, although they have been deleted.
    pub deleted_sagas: BTreeSet<String>,
    /// The name of the store that actors would get so far, whether or not the app hosts any.
    pub actor_store: Option<String>,
}

impl Partial {
    /// Describes two sagas on one topic, with equal steps or with `renamed`. In files, two equal sagas are meant.
    pub(crate) fn both_names(&self, before: &Setup, wanted: &Setup) -> Option<String> {
        for saga in &wanted.workflows {
            let name = &saga.head.name;
            for other in wanted.workflows.iter().filter(|workflow| workflow.head.name != *name) {
                let other_name = &other.head.name;
                let (relation, may_divide) = if other.new_name(name) == Some(other_name.as_str()) {
                    ("are an old and a new name", false)
                } else if saga.saga.is_some() && other.saga == saga.saga {
                    // They may divide the events by `when`, unless the one is on its way out as the other arrives.
                    let is_replaced =
                        self.deleted_sagas.contains(name) && !has_saga(before, other_name);
                    ("have the same steps", !is_replaced)
                } else {
                    continue;
                };

                if let Some(topic) = common_topic(saga, other, may_divide) {
                    return Some(format!(
                        "the sagas {name} and {other_name} {relation}, and both read the topic {topic}: to rename a saga, delete the old one too"
                    ));
                }
            }
        }
        None
    }

    /// The name of a saga that is removed while another, which may be its new name, is missing. With a description.
    pub(crate) fn neither_name<'a>(
        &self,
        before: &'a Setup,
        wanted: &Setup,
    ) -> Option<(&'a str, String)> {
        let heir = self.missing_saga.as_ref()?;
        let name = saga_names(before).find(|name| !has_saga(wanted, name))?;
        Some((name, format!("it may have been renamed to Saga/{heir}, which is not loaded")))
    }

    /// Describes how actors would get a store by default, while the one that they are meant to get may be the one that lags.
    pub(crate) fn actors_fall_back(&self, wanted: &Setup) -> Option<String> {
        let lagging = self.lagging_component.as_ref()?;
        let store = wanted.actor_store.as_ref()?;
        if self.actor_store.as_ref() == Some(store) || self.changed.contains(store) {
            return None;
        }
        Some(format!(
            "actors would move to the store {store} while Component/{lagging} is not loaded"
        ))
    }

    /// The components that work, and that their new documents would leave out, as a typo in the type does. Each has the reason.
    pub(crate) fn broken_components<'a>(
        &'a self,
        before: &'a Setup,
    ) -> impl Iterator<Item = (&'a String, &'a String)> {
        let left_out = self.left_out.iter();
        left_out
            .filter(|(name, _)| self.changed.contains(*name) && before.records.contains_key(*name))
    }
}

fn saga_names(setup: &Setup) -> impl Iterator<Item = &str> {
    let sagas = setup.workflows.iter().filter(|workflow| workflow.saga.is_some());
    sagas.map(|saga| saga.head.name.as_str())
}

fn has_saga(setup: &Setup, name: &str) -> bool {
    saga_names(setup).any(|known| known == name)
}

/// A topic that triggers both. If they `may_divide` it, only equal conditions count.
fn common_topic<'a>(
    saga: &'a WorkflowResource,
    other: &WorkflowResource,
    may_divide: bool,
) -> Option<&'a str> {
    saga.triggers.iter().find_map(|(_, trigger)| {
        let Trigger::Topic { topic, when, .. } = trigger else { return None };
        let is_common = other.triggers.iter().any(|(_, trigger)| {
            matches!(trigger, Trigger::Topic { topic: other_topic, when: other_when, .. }
                if other_topic == topic && (!may_divide || other_when == when))
        });
        is_common.then_some(topic.topic.as_str())
    })
}
