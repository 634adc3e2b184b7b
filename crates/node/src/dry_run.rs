//! A node that only looks at its store, and plans what other resources would change: for `outrigger check --plan`.

use crate::{Node, components, other_runtimes::Others, resources};
use outrigger_changes::{
    Plan,
    review::{self, Outside},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::AppName;
use outrigger_keyspace::Hold;
use outrigger_settings::app::AppSettings;

impl Node {
    /// Opens the store of a node whose settings ask for a dry run, in place of [`Node::open_store`].
    ///
    /// # Errors
    /// When the store cannot be opened, or the node's namespaces may not use it.
    pub async fn open_store_for_dry_run(&self) -> Result<(), Failure> {
        self.engines.refuse_unfinished_restore()?;
        self.engines.prepare().await;
        // An outbox begins to publish as soon as it is built, unless the store is on hold.
        self.store()?.set_hold(Hold::Held);
        Ok(self.follow_home().await?)
    }

    /// What it would do to start `app` with its resources, or to reload them. The node must be one for a dry run.
    ///
    /// # Errors
    /// When the resources cannot be used, or the store cannot be read.
    pub async fn plan(&self, app: &AppSettings) -> Result<Plan, Failure> {
        let (configuration, _) = resources::configuration(self, app)?;
        let loaded = self.resources.read(&app.resources);
        let built = Box::pin(components::build(self, app, &configuration, &loaded, None)).await?;
        let mut moves = Vec::new();
        for unrecorded in &built.unrecorded {
            moves.extend(Box::pin(unrecorded.preview(self)).await?);
        }
        let name = AppName::new(&app.namespace, &app.id);
        let others = Others { node: self, app: name };
        let outside = Outside { moves, ..Outside::new(&built.components, &others) };
        let plan = review::from_outside(&self.changing(name, None), outside).await;
        plan.map_err(|error| Failure::new("OUTR-0030", Exit::Failed, error.to_string()))
    }
}
