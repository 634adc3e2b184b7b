//! The middleware that a configuration puts before the API and before the app.

use super::Builder;
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::metadata::ServedBy;
use outrigger_resources::{Component, Handler, Settings};
use outrigger_server::middleware::{self, MiddlewareContext, Pipeline, Spec, TYPES};
use std::sync::Arc;

impl Builder<'_> {
    /// Builds both pipelines. A missing component is an error, since skipping it could let forbidden requests pass.
    pub(super) fn add_pipelines(&mut self, components: &[&Component]) -> Result<(), Failure> {
        let configuration = self.configuration;
        let before_api = configuration.http_pipeline.as_deref().unwrap_or_default();
        let before_app = configuration.app_http_pipeline.as_deref().unwrap_or_default();
        self.built.http_pipeline = self.pipeline("httpPipeline", before_api, components)?;
        self.built.app_pipeline = self.pipeline("appHttpPipeline", before_app, components)?;
        let served = components.iter().filter(|one| TYPES.contains(&one.type_name.as_str()));
        for component in served {
            let (name, kind) = (&component.head.name, &component.type_name);
            if before_api.iter().chain(before_app).any(|handler| handler.name == *name) {
                self.register(component, &[], None);
            } else {
                self.notices.push(format!("{name} ({kind}) has no effect: no pipeline names it"));
            }
        }
        if !before_app.is_empty() && self.app.channel.as_ref().is_some_and(|app| app.is_grpc()) {
            self.notices.push("appHttpPipeline has no effect: the app speaks gRPC".to_owned());
        }
        Ok(())
    }

    fn pipeline(
        &mut self,
        place: &str,
        handlers: &[Handler],
        components: &[&Component],
    ) -> Result<Option<Arc<Pipeline>>, Failure> {
        let refused = |handler: &Handler, why: &str| {
            let what = format!("the handler {} of {place} cannot be used", handler.name);
            Failure::new("OUTR-0015", Exit::Usage, what).at(&handler.origin).why(why)
        };
        let mut specs = Vec::with_capacity(handlers.len());
        for handler in handlers {
            let Handler { name, type_name, selector, .. } = handler;
            let named = |one: &&&Component| one.head.name == *name;
            let component = components.iter().find(|one| named(one) && one.type_name == *type_name);
            let Some(component) = component else {
                let why = match components.iter().find(named) {
                    Some(other) => format!("the component {name} has the type {}", other.type_name),
                    None => format!("there is no component {name} of type {type_name}"),
                };
                return Err(refused(handler, &why));
            };
            if !self.configuration.component_allowed(type_name, &component.version) {
                return Err(refused(handler, "the configuration denies that type"));
            }
            if !selector.is_empty() {
                self.notices.push(format!(
                    "the selector of {name} in {place} has no effect: every request passes the handler"
                ));
            }
            let settings = self.resolve(component)?;
            self.check_keys(component, &Settings::new(component, &settings), ServedBy::Connector)?;
            specs.push(Spec { name: name.clone(), type_name: type_name.clone(), settings });
        }
        let outbound = Arc::clone(self.node.invoker.outbound());
        let context = MiddlewareContext { world: Arc::clone(&self.node.world), outbound };
        middleware::pipeline(specs, &context)
            .map_err(|(index, why)| refused(&handlers[index], &why))
    }
}
