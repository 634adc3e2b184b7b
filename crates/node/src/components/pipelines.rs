//! The middleware that a configuration puts before the API and before the app.

use super::Builder;
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::metadata::ServedBy;
use outrigger_resources::{Component, Configuration, Handler, Settings};
use outrigger_server::middleware::{self, Pipeline, Spec, TYPES};
use outrigger_settings::app::AppSettings;
use std::{fmt::Display, sync::Arc};

const BEFORE_APP: &str = "appHttpPipeline";

/// The pipelines before the API and before the app, each with its key.
pub(crate) fn of<'c>(
    configuration: &'c Configuration,
    app: &AppSettings,
) -> [(&'static str, &'c [Handler]); 2] {
    // A gateway has no app, and may share its configuration with one.
    let before_app =
        if app.gateway.is_some() { None } else { configuration.app_http_pipeline.as_deref() };
    [
        ("httpPipeline", configuration.http_pipeline.as_deref().unwrap_or_default()),
        (BEFORE_APP, before_app.unwrap_or_default()),
    ]
}

pub(crate) fn refused(handler: &Handler, place: &str, why: &dyn Display) -> Failure {
    let what = format!("the handler {} of {place} cannot be used", handler.name);
    Failure::new("OUTR-0015", Exit::Usage, what).at(&handler.origin).why(why)
}

/// The one of `components` that a handler of the pipeline `place` names, if `app` can use it there.
pub(crate) fn component_of<'c>(
    handler: &Handler,
    place: &str,
    components: &[&'c Component],
    app: &AppSettings,
    configuration: &Configuration,
) -> Result<&'c Component, Failure> {
    let Handler { name, type_name, .. } = handler;
    let refuse = |why: &str| Err(refused(handler, place, &why));
    let mut named = components.iter().filter(|component| component.head.name == *name);
    let Some(component) = named.clone().find(|component| component.type_name == *type_name) else {
        return refuse(&match named.next() {
            Some(other) => format!("the component {name} has the type {}", other.type_name),
            None => format!("there is no component {name} of type {type_name}"),
        });
    };
    if !configuration.component_allowed(type_name, &component.version) {
        return refuse("the configuration denies that type");
    }

    if place == BEFORE_APP
        && component.is_guard()
        && app.channel.as_ref().is_some_and(|app| app.is_grpc())
    {
        return refuse(
            "the app speaks gRPC, so its calls would pass unchecked; give it a configuration with accessControl instead",
        );
    }
    Ok(component)
}

impl Builder<'_> {
    /// Builds both pipelines. A missing component is an error, since skipping it could let forbidden requests pass.
    pub(super) fn add_pipelines(&mut self, components: &[&Component]) -> Result<(), Failure> {
        let [(api_place, before_api), (app_place, before_app)] = of(self.configuration, self.app);
        self.assembly.built.http_pipeline = self.pipeline(api_place, before_api, components)?;
        self.assembly.built.app_pipeline = self.pipeline(app_place, before_app, components)?;

        let served =
            components.iter().filter(|component| TYPES.contains(&component.type_name.as_str()));
        for component in served {
            let name = &component.head.name;
            let kind = &component.type_name;
            if before_api.iter().chain(before_app).any(|handler| handler.name == *name) {
                self.register(component, Vec::new(), None);
            } else if self.app.gateway.is_none() {
                self.assembly
                    .notices
                    .push(format!("{name} ({kind}) has no effect: no pipeline names it"));
            }
        }

        if !before_app.is_empty() && self.app.channel.as_ref().is_some_and(|app| app.is_grpc()) {
            self.assembly
                .notices
                .push("appHttpPipeline has no effect: the app speaks gRPC".to_owned());
        }

        // Not an error, as in Dapr: the gRPC port may be out of reach in another way.
        if self.app.api.api_token.is_none() && self.app.gateway.is_none() {
            let guard = components.iter().find(|component| {
                component.is_guard()
                    && before_api.iter().any(|handler| handler.name == component.head.name)
            });
            self.assembly.notices.extend(guard.map(|guard| {
                format!(
                    "{} in {api_place} does not check the gRPC API: set DAPR_API_TOKEN to protect that API",
                    guard.head.name
                )
            }));
        }
        Ok(())
    }

    fn pipeline(
        &mut self,
        place: &str,
        handlers: &[Handler],
        components: &[&Component],
    ) -> Result<Option<Arc<Pipeline>>, Failure> {
        let mut specs = Vec::with_capacity(handlers.len());
        for handler in handlers {
            let Handler { name, type_name, selector, .. } = handler;
            let component = component_of(handler, place, components, self.app, self.configuration)?;
            if !selector.is_empty() {
                self.assembly.notices.push(format!(
                    "the selector of {name} in {place} has no effect: every request passes the handler"
                ));
            }
            let settings = self.resolve(component)?;
            self.check_keys(component, &Settings::new(component, &settings), ServedBy::Connector)?;
            specs.push(Spec { name: name.clone(), type_name: type_name.clone(), settings });
        }
        middleware::pipeline(specs, &self.node.middleware_context())
            .map_err(|(index, why)| refused(&handlers[index], place, &why))
    }
}
