//! A node that only looks at its store, and plans what other resources would change: for `outrigger check --plan`.

use crate::{Node, components, other_runtimes::Others, resources, workflow_stores::Proposal};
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
        let new = &built.components;
        Proposal { node: self, app, loaded: &loaded, new, old: None }.admit().await?;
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

#[cfg(test)]
mod tests {
    use crate::Node;
    use outrigger_command::Environment;
    use outrigger_kernel::TokioWorld;
    use outrigger_settings::{
        Layers,
        app::AppSettings,
        node::{ComponentsMode, NodeSettings},
        read_environment,
    };
    use std::{fs, os::unix::fs::PermissionsExt, sync::Arc};

    const RESOURCES: &str = "
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: bus}
spec: {type: pubsub.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: db}
spec:
  type: state.mongodb
  version: v1
  metadata:
    - {name: host, value: 'db.invalid:27017'}
    - {name: outboxPublishPubsub, value: bus}
    - {name: outboxPublishTopic, value: orders}
";

    #[tokio::test]
    async fn a_store_of_the_companion_is_planned_without_the_companion() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("resources.yaml");
        fs::write(&file, RESOURCES).unwrap();
        let program = folder.path().join("companion");
        fs::write(&program, "#!/bin/sh\ntouch \"$0.started\"\n").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();

        let environment = Environment::of(&[("OUTRIGGER__DATA__EPHEMERAL", "true")]);
        let mut layers = Layers::default();
        read_environment(&mut layers, &environment).unwrap();
        let mut app = AppSettings::read(&layers, "shop", false).unwrap();
        app.resources = vec![file];
        let mut settings = NodeSettings::read(&layers, &environment, ComponentsMode::Auto).unwrap();
        settings.is_dry_run = true;
        settings.components_program = Some(program.clone());
        let node = Node::open(settings, environment, TokioWorld::new(), Arc::new(|_, _| {}));
        node.open_store_for_dry_run().await.unwrap();

        let plan = Box::pin(node.plan(&app)).await.unwrap();
        let step = plan.steps.iter().find(|step| step.subject == "db").unwrap().to_string();
        assert!(
            step.starts_with("db is added as state.mongodb (state.mongodb db.invalid"),
            "{step}"
        );
        assert!(!program.with_extension("started").exists());
    }
}
