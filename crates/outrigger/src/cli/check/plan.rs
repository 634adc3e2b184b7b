//! `outrigger check --plan`: what the files would change for apps that have run with a store. It writes nothing there.

use crate::cli::store::GRACE;
use outrigger_backups::FORMAT_FILE;
use outrigger_changes::{Plan, Verdict};
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
};
use outrigger_node::{Node, left_out::node_settings};
use outrigger_settings::{
    Layers,
    app::AppSettings,
    node::{ComponentsMode, DataLocation},
};
use serde::Serialize;
use std::sync::Arc;

/// One step of the plan of an app.
#[derive(Debug, Serialize)]
pub(super) struct PlannedStep {
    #[serde(rename = "app")]
    app_id: String,
    verdict: String,
    change: String,
    remedy: Option<String>,
}

/// The plans of all apps.
#[derive(Debug, Default)]
pub(super) struct Plans {
    pub(super) steps: Vec<PlannedStep>,
    /// The most serious verdict; `None` if nothing changes.
    pub(super) verdict: Option<Verdict>,
}

impl Plans {
    /// Compares the resources of `apps` with the store that `layers` name.
    pub(super) async fn of(
        apps: &[AppSettings],
        layers: &Layers,
        context: &Context,
    ) -> Result<Self, Failure> {
        if apps.iter().any(|app| app.id.is_empty()) {
            let failure = Failure::new("OUTR-0001", Exit::Usage, "a plan is made for an app");
            return Err(failure.help("give --app-id or a run file"));
        }
        // The store knows where it has stood in for a component.
        let mut settings = node_settings(layers, &context.environment, ComponentsMode::Auto)?;
        settings.is_dry_run = true;

        // Opening it would create a store, against which every plan passes.
        if let DataLocation::Folder(folder) = &settings.data
            && !folder.join(FORMAT_FILE).exists()
        {
            let what = format!("there is no data in {}", folder.display());
            return Err(Failure::new("OUTR-0022", Exit::NotFound, what)
                .help("name the store of the app with --data-dir or --store"));
        }

        let namespaces = Vec::from_iter(apps.iter().map(|app| app.namespace.as_str()));
        let node = Node::open_enrolled(
            &namespaces,
            settings,
            context.environment.clone(),
            Arc::clone(&context.world) as _,
            Arc::new(|_, _| {}),
        )
        .await?;

        let planning = async {
            node.open_store_for_dry_run().await?;
            let mut plans = Self::default();
            for app in apps {
                plans.add(app, &node.plan(app).await?);
            }
            Ok(plans)
        };
        let plans = Box::pin(planning).await;
        node.close_store(GRACE).await;
        plans
    }

    fn add(&mut self, app: &AppSettings, plan: &Plan) {
        for step in &plan.steps {
            let verdict = step.rule.verdict();
            self.verdict = self.verdict.max(Some(verdict));
            self.steps.push(PlannedStep {
                app_id: app.id.clone(),
                verdict: verdict.to_string(),
                change: step.to_string(),
                remedy: step.remedy(),
            });
        }
    }

    pub(super) fn print(&self) {
        if self.steps.is_empty() {
            return output::line(
                "No component is added, removed or moved, and no work is left behind.",
            );
        }

        let columns =
            [Column("APP", "app"), Column("VERDICT", "verdict"), Column("CHANGE", "change")];
        output::rows(OutputFormat::Table, &columns, &self.steps);
        for PlannedStep { change, remedy, .. } in &self.steps {
            if let Some(remedy) = remedy {
                output::line(&format!("\n{change}\n  help: {remedy}"));
            }
        }
        output::line("");
    }
}
