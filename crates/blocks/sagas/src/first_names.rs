//! The *first name* of a saga or workflow, after which its triggers name their consumer groups, schedules and instances.
//!
//! A renamed saga keeps its first name. Runtimes with the old and the new document then share one group and give an event the
//! same instance id, on any broker. The first runtime that loads a name decides on its first name, and that is never changed:
//! a trigger that moved to another group would skip or repeat events.

use crate::{
    engine::short_hash,
    tables::{DEFINITIONS, NAMES, NameEntry, Names},
};
use outrigger_kernel::{Deadline, StorageName, Wall};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_resources::saga::{Trigger, WorkflowResource};
use outrigger_work::Scan;
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

/// How long after a saga's removal an equal one counts as its new name. Later, the old group's backlog may be unwanted.
const RENAMED_WITHIN: Duration = Duration::from_secs(3_600);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// Beyond so many names of an app, those are forgotten that are removed and are their own first name.
const NAMES_KEPT: usize = 1_000;

impl Names {
    pub(crate) async fn read(space: &Space, app: &StorageName) -> Result<Self, StoreFault> {
        let key = NAMES.key(&(app.clone(),));
        let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
        Ok(value.map(|row| NAMES.decode(row.bytes)).transpose()?.unwrap_or_default())
    }

    /// The stored names, with the first names that [`Self::record`] would add.
    pub(crate) async fn preview(
        space: &Space,
        app: &StorageName,
        documents: &[WorkflowResource],
    ) -> Result<Self, StoreFault> {
        let stored = Self::read(space, app).await?;
        if documents.iter().all(|document| stored.entries.contains_key(&document.head.name)) {
            return Ok(stored);
        }
        // In this order, a definition that is stored meanwhile is not taken for one of 0.3.
        let defined = defined_names(space, app).await?;
        Ok(Self::read(space, app).await?.with(documents, &defined, space.world().wall()))
    }

    /// Stores that `documents` are in force. Call it before their definitions are stored.
    pub(crate) async fn record(
        space: &Space,
        app: &StorageName,
        documents: &[WorkflowResource],
    ) -> Result<Self, StoreFault> {
        let world = &**space.world();
        let defined = &defined_names(space, app).await?;
        let key = &(app.clone(),);
        let update = |tx: Tx| async move {
            let stored = tx.get(&NAMES, key).await?.map(|(names, _)| names).unwrap_or_default();
            let names = stored.clone().with(documents, defined, world.wall());
            if names != stored {
                tx.put(&NAMES, key, &names, None);
                // Triggers wait for this, and a full store needs them to work off its backlog.
                tx.making_room();
            }
            Ok::<_, TransactError<StoreFault>>(names)
        };
        let result = space.transact(Deadline::after(world, COMMIT_WITHIN), update).await;
        result.map(|(names, _)| names).map_err(TransactError::into_error)
    }

    pub(crate) fn first<'a>(&'a self, name: &'a str) -> &'a str {
        self.entries.get(name).map_or(name, |entry| entry.first_name.as_str())
    }

    /// Another of the `documents` that would share a consumer group or the ids of a schedule with the one called `name`.
    pub(crate) fn rival<'a>(
        &self,
        name: &str,
        documents: &'a [WorkflowResource],
    ) -> Option<&'a str> {
        let named = documents.iter().find(|document| document.head.name == name)?;
        let rival = documents.iter().find(|other| {
            other.head.name != name
                && self.first(&other.head.name) == self.first(name)
                && share_a_trigger(named, other)
        })?;
        Some(rival.head.name.as_str())
    }

    /// A former name in the `renamed` of `document` whose consumer group it does not continue, since it has another first name.
    pub(crate) fn unhonoured(
        &self,
        document: &WorkflowResource,
        documents: &[WorkflowResource],
    ) -> Option<&str> {
        let name = document.head.name.as_str();
        let (former, _) = self.entries.iter().find(|(former, entry)| {
            document.new_name(former) == Some(name)
                && entry.first_name != self.first(name)
                && topics(document).iter().any(|topic| entry.topics.contains(topic))
                && documents.iter().all(|other| other.head.name != **former)
        })?;
        Some(former.as_str())
    }

    /// These names, once `documents` are loaded. `defined` has the names in the stored definitions.
    fn with(
        mut self,
        documents: &[WorkflowResource],
        defined: &BTreeSet<String>,
        now: Wall,
    ) -> Self {
        for entry in self.entries.values_mut() {
            entry.removed_at_ms.get_or_insert(now.0);
        }
        for document in documents {
            let name = &document.head.name;
            let fingerprint = fingerprint(document);
            // A name that is only in `defined` has got its groups from 0.3, which stores no first names.
            let inherited = if self.entries.contains_key(name) || defined.contains(name) {
                None
            } else {
                self.declared(document, defined)
                    .or_else(|| self.recognised(fingerprint.as_deref()?, documents, now))
            };

            let entry = NameEntry {
                first_name: inherited.unwrap_or_else(|| self.first(name).to_owned()),
                fingerprint,
                topics: topics(document),
                removed_at_ms: None,
            };
            self.entries.insert(name.clone(), entry);
        }

        if self.entries.len() > NAMES_KEPT {
            self.entries
                .retain(|name, entry| entry.removed_at_ms.is_none() || entry.first_name != *name);
        }
        self
    }

    /// The first name that follows from `renamed`. Only known names count, since that field also lists apps and components.
    fn declared(&self, document: &WorkflowResource, defined: &BTreeSet<String>) -> Option<String> {
        let all_names = self.entries.keys().chain(defined);
        let formers = all_names
            .filter(|former| document.new_name(former) == Some(document.head.name.as_str()));
        only(formers.map(|former| self.first(former)).collect())
    }

    /// The first name of the saga with this fingerprint that has just left the `documents`.
    fn recognised(
        &self,
        fingerprint: &str,
        documents: &[WorkflowResource],
        now: Wall,
    ) -> Option<String> {
        let formers = self.entries.values().filter(|entry| {
            entry.fingerprint.as_deref() == Some(fingerprint)
                && entry.removed_at_ms.is_some_and(|at| now <= Wall(at).plus(RENAMED_WITHIN))
                && documents.iter().all(|other| self.first(&other.head.name) != entry.first_name)
        });
        only(formers.map(|entry| entry.first_name.as_str()).collect())
    }
}

fn only(names: BTreeSet<&str>) -> Option<String> {
    if names.len() == 1 { names.into_iter().next().map(str::to_owned) } else { None }
}

async fn defined_names(space: &Space, app: &StorageName) -> Result<BTreeSet<String>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let range = DEFINITIONS.range(&(app.clone(),));
    let rows = Scan::new(&*snapshot, &DEFINITIONS, range).rows().await?;
    Ok(rows.into_iter().flat_map(|row| row.value.names).collect())
}

/// Equal for sagas that do the same work for the same events, so that it does not matter which of them gets an event.
/// `None` without triggers, and for a workflow in code, whose work is not known.
fn fingerprint(document: &WorkflowResource) -> Option<String> {
    let saga = document.saga.as_ref()?;
    let numbered = document.triggers.iter().enumerate();
    let triggers = Vec::from_iter(numbered.map(|(index, (name, trigger))| match trigger {
        Trigger::Topic { topic, when, id, input, .. } => {
            json!([name, topic, when, id, input, document.reads_history(index)])
        }
        Trigger::Schedule { schedule, input } => json!([name, schedule, input]),
    }));
    (!triggers.is_empty()).then(|| short_hash([json!([saga, triggers]).to_string().as_bytes()]))
}

fn topics(document: &WorkflowResource) -> Vec<String> {
    let topics = document.triggers.iter().filter_map(|(_, trigger)| match trigger {
        Trigger::Topic { topic, .. } => Some(topic.topic.clone()),
        Trigger::Schedule { .. } => None,
    });
    topics.collect()
}

/// Whether both have a trigger of the same name, either on the same topic or with a schedule.
fn share_a_trigger(one: &WorkflowResource, other: &WorkflowResource) -> bool {
    one.triggers.iter().any(|(name, trigger)| {
        let mut namesakes = other.triggers.iter().filter(|(other_name, _)| other_name == name);
        namesakes.any(|(_, namesake)| match (trigger, namesake) {
            (Trigger::Topic { topic, .. }, Trigger::Topic { topic: theirs, .. }) => topic == theirs,
            (Trigger::Schedule { .. }, Trigger::Schedule { .. }) => true,
            _ => false,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, Names, RENAMED_WITHIN, Wall, WorkflowResource};
    use outrigger_resources::{Body, parse};
    use std::path::Path;

    const ORDERS: &str = "triggers: [{pubsub: bus, topic: orders}]";
    const EDITED: &str = "triggers: [{pubsub: bus, topic: orders, when: 'event.data > 1'}]";
    const DECLARED: &str =
        "triggers: [{pubsub: bus, topic: orders, when: 'event.data > 1'}], renamed: {old: new}";

    fn sagas(specs: &[(&str, &str)]) -> Vec<WorkflowResource> {
        let read = |(name, more): &(&str, &str)| {
            let text = format!(
                "apiVersion: outrigger.dev/v1\nkind: Saga\nmetadata: {{name: {name}}}\nscopes: [shop]\n\
                 spec: {{steps: [{{name: a, wait: {{for: 1s}}}}], {more}}}\n"
            );
            let (resources, issues) = parse(Path::new("saga.yaml"), text.as_bytes());
            let Some(Body::Workflow(saga)) = resources.first().map(|resource| &resource.body)
            else {
                panic!("{issues:?}")
            };
            WorkflowResource::clone(saga)
        };
        specs.iter().map(read).collect()
    }

    fn after(deploys: &[&[(&str, &str)]]) -> Names {
        let none = BTreeSet::new();
        deploys
            .iter()
            .fold(Names::default(), |names, deploy| names.with(&sagas(deploy), &none, Wall(0)))
    }

    #[test]
    fn a_first_name_outlasts_renames_edits_and_rollbacks() {
        let old = [("old", ORDERS)];
        let names =
            after(&[&old, &[], &[("new", ORDERS)], &old, &[("new", EDITED)], &[("last", EDITED)]]);
        assert_eq!(["old", "new", "last"].map(|name| names.first(name)), ["old"; 3]);
    }

    #[test]
    fn an_edited_saga_must_declare_its_former_name_from_the_start() {
        let old = [("old", ORDERS)];
        assert_eq!(after(&[&old, &[("new", DECLARED)], &[("new", EDITED)]]).first("new"), "old");
        assert_eq!(after(&[&old, &[("new", EDITED)], &[("new", DECLARED)]]).first("new"), "new");
        assert_eq!(after(&[&[("new", DECLARED)]]).first("new"), "new", "old is an app");
    }

    #[test]
    fn a_copy_or_a_revival_is_no_rename() {
        let old = [("old", ORDERS)];
        assert_eq!(after(&[&old, &[("copy", ORDERS), ("old", ORDERS)]]).first("copy"), "copy");
        assert_eq!(after(&[&old, &[("new", ORDERS), ("copy", ORDERS)]]).first("copy"), "copy");
        let late = Wall(1).plus(RENAMED_WITHIN);
        let names = after(&[&old, &[]]).with(&sagas(&[("new", ORDERS)]), &BTreeSet::new(), late);
        assert_eq!(names.first("new"), "new");
    }

    #[test]
    fn a_name_that_an_earlier_release_has_run_keeps_its_own_groups() {
        let new = sagas(&[("new", DECLARED)]);
        let mut defined = BTreeSet::from(["old".to_owned()]);
        assert_eq!(Names::default().with(&new, &defined, Wall(0)).first("new"), "old");
        defined.insert("new".to_owned());
        assert_eq!(Names::default().with(&new, &defined, Wall(0)).first("new"), "new");
    }

    #[test]
    fn a_former_name_is_a_rival_only_with_the_same_trigger() {
        let names = after(&[&[("old", ORDERS)], &[("new", ORDERS)]]);
        for (spec, rival) in [
            (EDITED, Some("old")),
            ("triggers: [{pubsub: bus, topic: returns}]", None),
            ("triggers: [{name: second, pubsub: bus, topic: orders}]", None),
        ] {
            assert_eq!(names.rival("new", &sagas(&[("new", ORDERS), ("old", spec)])), rival);
        }
    }
}
