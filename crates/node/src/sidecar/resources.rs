//! Puts the resources that a start or a reload has built into use.

use super::Sidecar;
use crate::{
    BLOCKS, Node, Notice,
    check::{VARIABLE_NOT_SET, list_as_problem},
    components::{Built, Fetched},
    resources::Loaded,
};
use futures_util::future::join_all;
use outrigger_calls::HttpEndpoint;
use outrigger_policies::access_list;
use outrigger_resources::{Configuration, Head, Severity, system::is_unresolved};
use outrigger_server::Registered;
use outrigger_telemetry::traces;
use std::sync::Arc;

impl Sidecar {
    /// Applies resources, and lets the blocks follow them.
    pub(crate) async fn refresh(
        &self,
        node: &Node,
        built: Built,
        configuration: Configuration,
        loaded: &Loaded,
    ) {
        let is_attached = self.use_resources(node, built, configuration, loaded);
        join_all(BLOCKS.lifecycle().map(|block| block.reload(&self.host, is_attached))).await;
    }

    /// Applies resources, keeping the unchanged ones. Returns whether the app is attached.
    fn use_resources(
        &self,
        node: &Node,
        built: Built,
        configuration: Configuration,
        loaded: &Loaded,
    ) -> bool {
        for Registered { name, type_name, version, .. } in &built.components.registered {
            tracing::info!(
                scope = "dapr.runtime.processor",
                app_id = self.app_id(),
                "Component loaded: {name} ({type_name}/{version})"
            );
        }

        for change in built.on_use {
            change();
        }
        node.notice(built.notices.into_iter().map(Notice::plain));
        let warning = |(code, text)| Notice { code: Some(code), text };
        node.notice(built.warnings.into_iter().map(warning));

        let milder = loaded.issues.iter().filter(|issue| issue.severity != Severity::Error);
        let milder = milder.chain(&built.issues);
        node.notice(milder.map(Notice::from));
        let unresolved = built
            .issues
            .iter()
            .filter(|issue| is_unresolved(issue) || issue.code == VARIABLE_NOT_SET);
        let unresolved = unresolved.map(|issue| list_as_problem(&self.host, issue)).collect();
        let metrics = self.host.metrics.configure(&configuration.metrics);
        node.notice(metrics.err().map(|error| Notice::plain(error.to_string())));

        let configuration = Arc::new(configuration);
        let mut components = built.components.with_state_of(&self.host.components.load());
        components.configuration = Some(Arc::clone(&configuration));
        if let Some(channel) = &self.channel {
            let filter = components.app_pipeline.clone().map(|pipeline| pipeline as _);
            channel.set_guards(access_list(&configuration.access_control), filter);
            let inbound = match (built.inbound, channel.inbound()) {
                (Some(inbound), Some(before)) => Some(inbound.with_state_of(&before)),
                (inbound, _) => inbound,
            };
            if let Some(inbound) = &inbound {
                self.host.watch_inbound(inbound);
            }
            channel.set_inbound(inbound.map(Arc::new));
        }

        let sampling = traces::sampling(&node.environment, &configuration.tracing);
        self.host.settings.sampling_rate.set(sampling);
        // The restrictions come first, so that a new component is never there without them.
        self.host.configuration.store(configuration);
        self.host.use_components(Arc::new(components));
        node.use_workflow_stores(&self.host);
        let mut state = self.state();
        state.unresolved = unresolved;
        state.endpoints = built.endpoints;
        state.secrets = Arc::new(built.secrets);
        state.default_resources = loaded.defaults;
        state.attached && !state.leaving && self.held_store().is_none()
    }

    pub(crate) fn endpoints(&self) -> Vec<(Head, HttpEndpoint)> {
        self.state().endpoints.clone()
    }

    /// The secrets that its resources refer to.
    pub(crate) fn secrets(&self) -> Arc<Fetched> {
        Arc::clone(&self.state().secrets)
    }

    /// Whether the app uses the default components.
    pub(crate) fn has_default_resources(&self) -> bool {
        self.state().default_resources
    }
}
