//! Puts the change of a running app before the [planner](outrigger_changes).

use crate::{Node, components::Fingerprint, other_runtimes::Others, resources::Loaded};
use outrigger_changes::{
    POSTPONED, Plan, Rule,
    review::{self, Reload},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::AppName;
use outrigger_server::{Components, Host, queues::OpenQueue};
use std::{collections::BTreeSet, sync::Arc};

/// The change of a running app to the resources `loaded`.
pub(crate) struct Change<'a> {
    pub(crate) node: &'a Node,
    pub(crate) host: &'a Arc<Host>,
    pub(crate) loaded: &'a Loaded,
}

impl Change<'_> {
    /// Fails if the documents alone hold it back. `declared` has the names of all components that the app's files have had.
    pub(crate) fn admit_documents(&self, declared: &BTreeSet<String>) -> Result<(), Failure> {
        let documents = self.loaded.documents(&self.host.app_id, &self.host.namespace);
        self.admit(&review::before_building(&self.host.components.load(), declared, &documents))
    }

    /// Fails if `new` must not replace the components in use. Returns the queues that have to linger after that.
    pub(crate) async fn admit_components(
        &self,
        new: &Components,
    ) -> Result<Vec<OpenQueue>, Failure> {
        let (plan, abandoned) = self.plan(new).await?;
        self.admit(&plan)?;
        Ok(abandoned)
    }

    pub(crate) async fn plan(&self, new: &Components) -> Result<(Plan, Vec<OpenQueue>), Failure> {
        let Self { node, host, loaded } = *self;
        let old = host.components.load_full();
        let mut changed = Vec::new();
        for component in loaded.components(&host.app_id, &host.namespace) {
            let name = &component.head.name;
            let [before, after] = [&*old, new].map(|all| all.of::<Fingerprint>().get(name));
            // A part of another component has none, and is tried in any case.
            if after.is_none() || before != after {
                changed.push(name.as_str());
            }
        }

        let name = AppName::new(&host.namespace, &host.app_id);
        let reload = Reload { old: &old, new, changed, others: &Others { node, app: name } };
        let planned = review::at_reload(&node.changing(name, Some(host)), reload).await;
        planned.map_err(|error| Failure::new(POSTPONED, Exit::Failed, error.to_string()))
    }

    fn admit(&self, plan: &Plan) -> Result<(), Failure> {
        let app_id = &self.host.app_id;
        let occasion = self.node.occasion_of_reload();
        let Err(step) = plan.admit(app_id, occasion) else { return Ok(()) };
        let failure = step.failure(occasion);
        // For the other rules, the mistake may as well be in another document.
        let is_at_fault = matches!(step.rule, Rule::ServerSilent | Rule::ActorsMove);
        let components = self.loaded.components(app_id, &self.host.namespace);
        match components.into_iter().find(|component| component.head.name == step.subject) {
            Some(component) if is_at_fault => Err(failure.at(&component.origin)),
            _ => Err(failure),
        }
    }
}
