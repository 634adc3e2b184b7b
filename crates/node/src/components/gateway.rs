//! Builds the routes of an app that is a gateway.

use super::Builder;
use crate::{
    Notice,
    resources::{self, Loaded},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_gateway::{Gateway, GatewaySettings, Table};
use outrigger_resources::{Body, Issue, Origin, Severity, codes, gateway::GatewayResource};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_settings::app::AppSettings;
use std::{net::SocketAddr, path::Path, sync::Arc};

/// The notice of a gateway without routes.
pub(crate) const NO_ROUTES: &str =
    "the gateway has no routes: name their folder with --resources-path";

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
    let (table, issues) =
        compile_routes(loaded, &app.id, &app.namespace, settings.listen, context, previous);
    let mut table = usable(table, &issues)?;
    table.notices.extend(issues.iter().map(|issue| Notice::from(issue).text));
    Ok(table)
}

fn usable(table: Table, issues: &[Issue]) -> Result<Table, Failure> {
    let heading = |count| {
        Failure::new(
            "OUTR-0016",
            Exit::Usage,
            format!("the routes cannot be used: {count} mistakes"),
        )
    };
    resources::check(issues, heading).map(|()| table)
}

/// The table of the gateway `id`, and its issues. With an error among those, the table must not be served.
pub(crate) fn compile_routes(
    loaded: &Loaded,
    id: &str,
    namespace: &str,
    listen: SocketAddr,
    context: &MiddlewareContext,
    previous: Option<&Table>,
) -> (Table, Vec<Issue>) {
    let all = loaded.resources.iter().filter_map(|resource| {
        if let Body::Gateway(resource) = &resource.body { Some(&**resource) } else { None }
    });
    let (own, others): (Vec<_>, Vec<_>) =
        all.partition(|resource| resource.head.applies_to(id, Some(namespace)));
    let mut mistakes = Vec::new();
    let mut left_out = Vec::new();
    for resource in &own {
        let Err(issues) = &resource.spec else { continue };
        // Release 0.4 has skipped these kinds, so their mistakes stop no gateway. Nor may a mistake take a route from its clients.
        let is_served = previous.is_some_and(|table| table.has_tcp_route(resource));
        if resource.is_portable_tcp_route() && !is_served {
            left_out.extend(issues.iter().map(|issue| {
                let GatewayResource { kind, head, .. } = resource;
                format!(
                    "the {kind} {} is not served: {} ({})",
                    head.name, issue.message, issue.origin
                )
            }));
        } else {
            mistakes.extend_from_slice(issues);
        }
    }
    if !mistakes.is_empty() {
        return (Table::default(), mistakes);
    }

    let mut table = match Table::compile(&own, listen, context, previous) {
        Ok(table) => table,
        Err(failure) => {
            return (
                Table::default(),
                vec![failure.into_issue(&Origin::file(Path::new("the routes")))],
            );
        }
    };
    table.notices.extend(left_out);
    if !own.iter().any(|resource| resource.is_route()) {
        table.notices.push(NO_ROUTES.to_owned());
    }

    let mut issues = table.lost_guards(&own, &others);
    issues.extend(of_other_namespaces(&own, &others, id, namespace));
    (table, issues)
}

/// The listeners and routes that the gateway skips only for their namespace. It is an error if no route is left.
fn of_other_namespaces(
    own: &[&GatewayResource],
    others: &[&GatewayResource],
    id: &str,
    namespace: &str,
) -> Vec<Issue> {
    let has_routes = own.iter().any(|resource| resource.is_route());
    let skipped = others.iter().filter(|other| {
        other.head.applies_to(id, None) && (other.is_route() || other.kind == "Gateway")
    });
    let issue = |resource: &&GatewayResource| {
        let theirs = resource.head.namespace.as_deref().unwrap_or_default();
        Issue {
            severity: if has_routes { Severity::Warning } else { Severity::Error },
            code: codes::BAD_ROUTE.id,
            origin: resource.origin.clone(),
            message: format!(
                "the {} {} is not served: its namespace is {theirs}, and that of the gateway is {namespace}",
                resource.kind, resource.head.name
            ),
            remedy: format!(
                "Remove its metadata.namespace, start the gateway with --namespace {theirs}, or give it the scopes of the gateway that it is for."
            ),
        }
    };
    skipped.map(issue).collect()
}

impl Builder<'_> {
    pub(super) fn add_gateway(&mut self, loaded: &Loaded) -> Result<(), Failure> {
        let Some(settings) = &self.app.gateway else { return Ok(()) };
        let context = self.node.middleware_context();
        let previous = self.assembly.previous.and_then(Gateway::among);
        let AppSettings { id, namespace, .. } = self.app;
        let (table, issues) = compile_routes(
            loaded,
            id,
            namespace,
            settings.listen,
            &context,
            previous.map(|routes| routes.table()),
        );

        let table = usable(table, &issues)?;
        for service in table.services() {
            self.assembly.built.insert(service.name.clone(), Arc::clone(service));
            self.assembly.built.endpoints.push(service.name.clone());
        }
        self.assembly.issues.extend(issues);
        self.assembly.notices.extend(table.notices.iter().cloned());
        self.assembly
            .built
            .insert(String::new(), Arc::new(Gateway::open(table, settings, previous)?));
        Ok(())
    }
}
