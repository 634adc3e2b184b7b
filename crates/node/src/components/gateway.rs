//! Builds the routes of an app that is a gateway.

use super::Builder;
use crate::{
    resources::{self, Loaded},
    settings::app::AppSettings,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_gateway::{Gateway, GatewaySettings, Table};
use outrigger_resources::Body;
use outrigger_server::middleware::MiddlewareContext;
use std::sync::Arc;

/// Compiles the routes that `loaded` has for `app`.
///
/// # Errors
/// If one of their documents has a mistake.
pub fn route_table(
    loaded: &Loaded,
    (app, settings): (&AppSettings, &GatewaySettings),
    context: &MiddlewareContext,
    previous: Option<&Table>,
) -> Result<Table, Failure> {
    let all = loaded
        .applying(&app.id, &app.namespace)
        .filter_map(|it| if let Body::Gateway(it) = it { Some(&**it) } else { None });
    let all: Vec<_> = all.collect();
    let issues: Vec<_> =
        all.iter().filter_map(|it| it.spec.as_ref().err()).flatten().cloned().collect();
    resources::check(&issues, |count| {
        Failure::new(
            "OUTR-0016",
            Exit::Usage,
            format!("the routes cannot be used: {count} mistakes"),
        )
    })?;
    let mut table = Table::compile(&all, settings.listen, context, previous)?;
    if !all.iter().any(|it| it.is_route()) {
        table
            .notices
            .push("the gateway has no routes: name their folder with --resources-path".to_owned());
    }
    Ok(table)
}

impl Builder<'_> {
    pub(super) fn add_gateway(&mut self, loaded: &Loaded) -> Result<(), Failure> {
        let Some(settings) = &self.app.gateway else { return Ok(()) };
        let context = MiddlewareContext {
            world: Arc::clone(&self.node.world),
            outbound: Arc::clone(self.node.invoker.outbound()),
        };
        let previous = self.previous.and_then(Gateway::among);
        let table =
            route_table(loaded, (self.app, settings), &context, previous.map(|it| it.table()))?;
        self.notices.extend(table.notices.iter().cloned());
        self.built.insert(String::new(), Arc::new(Gateway::open(table, settings, previous)?));
        Ok(())
    }
}
