//! `outrigger policy`: the resiliency policies of a target, in order and with their origins; their state in a running
//! runtime; and an operator's overrides there.

use clap::Subcommand;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs, OutputFormat},
    running::RunningApp,
    target::TargetArgs,
};
use outrigger_node::{Notice, ineffective, resource_paths, resources};
use outrigger_policies::resiliency::{Policies, PolicyPart};
use outrigger_resources::{
    Body, ComponentBlock, Direction, PolicyKind, Resource, SettingRow, Severity, policy_settings,
    resiliency_schema,
    system::{AppGroup, System},
};
use outrigger_server::{
    http::Operation,
    policies::{
        http::{GetPolicy, SetPolicy},
        messages::{BreakerStatus, CacheStatus, FaultsStatus, PolicyStatus},
    },
};
use outrigger_settings::{Layers, app::AppSettings, flags::Flags};
use serde_json::{Value, json};
use std::{path::Path, process::ExitCode};

/// Inspect and override resiliency policies.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PolicyArgs {
    #[command(subcommand)]
    subcommand: PolicyCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum PolicyCommand {
    /// Print the policy of a target, outermost part first, and where each part comes from.
    Explain(PolicyExplainArgs),
    /// Print the state of a target's policy in a running runtime: breakers, faults, cache.
    Status(LiveArgs),
    /// Force the circuit breakers of a target open: all calls of this instance are rejected.
    Open(LiveArgs),
    /// Force the circuit breakers closed: all calls pass, whatever fails.
    Close(LiveArgs),
    /// Return the circuit breakers to automatic operation.
    Auto(LiveArgs),
    /// Stop fault injection early.
    StopFaults(LiveArgs),
    /// Clear the target's response cache.
    ClearCache(LiveArgs),
    /// Print the settings that policies can have in resources of kind Resiliency.
    Settings(SettingsArgs),
    /// Print the JSON Schema of these resources, with which editors check them.
    Schema,
}

#[derive(Clone, Debug, clap::Args)]
struct SettingsArgs {
    /// The key under `policies`, for instance `timeouts` [default: all].
    group: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct LiveArgs {
    /// An app's id, or the name of an HTTP endpoint or a component.
    target: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    runtime: TargetArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct PolicyExplainArgs {
    /// An app's id, the name of an HTTP endpoint, or the name of a component.
    target: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    flags: Flags,
}

/// The default app id of the caller.
const CALLER: &str = "app";

pub(super) async fn run(args: PolicyArgs, context: Context) -> Outcome {
    let (action, live) = match &args.subcommand {
        PolicyCommand::Explain(args) => return explain(args, &context),
        PolicyCommand::Settings(args) => return settings(args),
        PolicyCommand::Schema => {
            output::document(OutputFormat::Table, &resiliency_schema());
            return Ok(ExitCode::SUCCESS);
        }
        PolicyCommand::Status(live) => (None, live),
        PolicyCommand::Open(live) => (Some("open"), live),
        PolicyCommand::Close(live) => (Some("close"), live),
        PolicyCommand::Auto(live) => (Some("auto"), live),
        PolicyCommand::StopFaults(live) => (Some("stop-faults"), live),
        PolicyCommand::ClearCache(live) => (Some("clear-cache"), live),
    };

    let clients = live.runtime.clients(&context)?;
    let what = format!("the policy of {}", live.target);
    let mut rows = Vec::new();
    let mut failure = None;
    for (client, number) in clients.iter().zip(1..) {
        let reply = match action {
            None => GetPolicy::call(client, [&live.target]).send(&what).await,
            Some(action) => SetPolicy::call(client, [&live.target, action]).send(&what).await,
        };
        let instance = if clients.len() > 1 { Some(number) } else { None };
        match reply {
            Ok(reply) => rows.extend(status_rows(&reply, instance)),
            Err(error) => failure = Some(error),
        }
    }

    if failure.is_none() || !rows.is_empty() {
        let columns = &STATUS_COLUMNS[..STATUS_COLUMNS.len() - usize::from(clients.len() == 1)];
        output::rows(live.output.format(), columns, &rows);
        let until = if action.is_some() { ", until a restart" } else { "" };
        let count = if clients.len() == 1 { "one instance" } else { "the instances" };
        output::note(&format!(
            "this holds for {count} on this host{until}; the console reaches those of all hosts"
        ));
    }
    failure.map_or(Ok(ExitCode::SUCCESS), Err)
}

fn settings(args: &SettingsArgs) -> Outcome {
    let mut rows = Vec::new();
    let groups = PolicyKind::all()
        .filter(|kind| args.group.as_deref().is_none_or(|group| group == kind.group()));
    for kind in groups {
        for SettingRow { key, kind: values, default, means, .. } in policy_settings(kind) {
            rows.push(json!({
                "key": key, "policies": kind.group(), "values": values, "default": default, "means": means,
            }));
        }
    }

    if rows.is_empty() {
        let group = args.group.as_deref().unwrap_or_default();
        let what = format!("there are no policies under {group}");
        return Err(Failure::new("OUTR-0021", Exit::NotFound, what));
    }

    let columns = [
        Column("SETTING", "key"),
        Column("OF", "policies"),
        Column("VALUES", "values"),
        Column("DEFAULT", "default"),
        Column("MEANS", "means"),
    ];
    output::rows(args.output.format(), &columns, &rows);
    Ok(ExitCode::SUCCESS)
}

const STATUS_COLUMNS: [Column; 5] = [
    Column("PART", "part"),
    Column("OPERATION", "operation"),
    Column("STATE", "stands"),
    Column("DETAIL", "detail"),
    Column("INSTANCE", "instance"),
];

/// The state of a policy, one row for each part. `instance` is its number, if there are several.
fn status_rows(reply: &PolicyStatus, instance: Option<usize>) -> Vec<Value> {
    let mut rows = Vec::new();
    let mut add = |part: &str, operation: &str, state: &str, detail: String| {
        let mut row =
            json!({ "part": part, "operation": operation, "stands": state, "detail": detail });
        if let Some(number) = instance {
            row["instance"] = number.into();
        }
        rows.push(row);
    };

    if let Some(breakers) = &reply.breakers {
        add("breakers", "", &breakers.forced, String::new());
        for BreakerStatus { operation, phase, opened, wait_ms } in &breakers.operations {
            let wait = if *wait_ms > 0 { format!(", {wait_ms}ms to go") } else { String::new() };
            add("breaker", operation, phase, format!("opened {opened} times{wait}"));
        }
    }

    if let Some(FaultsStatus {
        seconds_left,
        active,
        delayed,
        aborted,
        dropped,
        corrupted,
        slowed,
    }) = reply.faults
    {
        let detail = format!(
            "{seconds_left}s to go; {delayed} delayed, {aborted} aborted, {dropped} dropped, {corrupted} corrupted, {slowed} slowed"
        );
        add("faults", "", if active { "on" } else { "off" }, detail);
    }

    if let Some(CacheStatus { addresses }) = reply.cache {
        add("cache", "", "on", format!("responses for {addresses} addresses"));
    }
    rows
}

fn explain(args: &PolicyExplainArgs, context: &Context) -> Outcome {
    let (layers, _) = args.flags.layers_in(context)?;
    let mut app = AppSettings::read(&layers, CALLER, false)?;
    if app.resources.is_empty() {
        // The resources of the running app, else the ones that `run` would read here.
        match running_app(&app.id, &layers, context) {
            Some(running) => {
                app.id = running.app_id;
                app.resources = running.resources;
            }
            None => app.resources = resource_paths(&[], Path::new("")),
        }
    }

    let loaded = resources::read(&app.resources);
    loaded.check()?;
    for issue in loaded.issues.iter().filter(|issue| issue.severity != Severity::Error) {
        output::note(&Notice::from(issue).text);
    }
    for warning in out_of_scope(&loaded.resources, &app) {
        output::note(&warning);
    }
    let group = AppGroup { resources: &loaded.resources, ..AppGroup::default() };
    for issue in (System { groups: vec![group], ..System::default() }).findings() {
        output::note(&Notice::from(&issue).text);
    }

    let bodies: Vec<&Body> = loaded.applying(&app.id, &app.namespace).collect();
    let without_effect = ineffective(&bodies, &loaded.resources, &app);
    without_effect.iter().for_each(|warning| output::note(warning));

    let resiliencies = bodies.iter().filter_map(|body| match body {
        Body::Resiliency(resiliency) => Some(&**resiliency),
        _ => None,
    });
    let policies = Policies::new(resiliencies.collect());
    let component = bodies.iter().find_map(|body| match body {
        Body::Component(component) if component.head.name == args.target => Some(component),
        _ => None,
    });
    let rows = match component {
        Some(component) => component_rows(&policies, &args.target, component.block())?,
        None => {
            let is_target = |body: &&Body| match body {
                Body::HttpEndpoint(endpoint) => endpoint.head.name == args.target,
                _ => false,
            };
            let is_external = args.target.contains("://") || bodies.iter().any(is_target);
            let end = end(&layers, &app);
            call_rows(&policies, &args.target, end, is_external)?
        }
    };
    print(args.output.format(), &rows);
    if args.output.format() == OutputFormat::Table && rows.is_empty() {
        output::note(
            "no policy applies: there is one attempt, and it ends at the caller's deadline",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the policies of the calls that `app` makes to `target`.
pub(super) fn print_for_calls(
    loaded: &resources::Loaded,
    layers: &Layers,
    app: &AppSettings,
    target: &str,
) -> Result<(), Failure> {
    let bodies = || loaded.applying(&app.id, &app.namespace);
    let resiliencies = bodies().filter_map(|body| match body {
        Body::Resiliency(resiliency) => Some(&**resiliency),
        _ => None,
    });
    let is_external = bodies()
        .any(|body| matches!(body, Body::HttpEndpoint(endpoint) if endpoint.head.name == target));
    let rows =
        call_rows(&Policies::new(resiliencies.collect()), target, end(layers, app), is_external)?;
    // The first part is the timeout of a sidecar's calls, in place of which the rule has its own.
    print(OutputFormat::Table, &rows[1..]);
    Ok(())
}

/// A warning for each resiliency resource whose scopes exclude `app`.
fn out_of_scope(resources: &[Resource], app: &AppSettings) -> Vec<String> {
    let namespace = Some(app.namespace.as_str());
    let policies = resources.iter().filter(|resource| matches!(resource.body, Body::Resiliency(_)));
    let others = policies.filter(|resource| !resource.applies_to(&app.id, namespace));
    let warnings = others.filter_map(|resource| {
        let head = resource.head();
        let first = head.scopes.first()?;
        Some(format!(
            "{} at {} is for calls of {} only: see them with --app-id {first}",
            head.name,
            resource.origin,
            head.scopes.join(", ")
        ))
    });
    warnings.collect()
}

/// The running app selected by id or port, else the first one.
fn running_app(id: &str, layers: &Layers, context: &Context) -> Option<RunningApp> {
    let port = if layers.is_set("http.port") { layers.entry("http.port") } else { None };
    let port = port.and_then(|port| port.values.first()?.parse::<u16>().ok());
    context
        .running_apps()
        .filter(|app| outrigger_command::target::is_meant(context, app, None))
        .find(|app| match port {
            _ if layers.is_set("app.id") => app.app_id == id,
            Some(port) => app.http_port == port,
            None => true,
        })
}

fn explained(direction_name: &str, part: &PolicyPart) -> Value {
    json!({ "way": direction_name, "part": part.part, "does": part.description, "from": part.from })
}

/// Describes the timeout that applies to every call.
fn end(layers: &Layers, app: &AppSettings) -> PolicyPart {
    let is_set = layers.is_set("calls.timeout");
    let idle_timeout = app.api.call_timeout;
    let (description, from) = match layers.origin("calls.timeout") {
        origin if is_set => (
            format!("at the caller's deadline, else after {idle_timeout:?} without traffic"),
            format!("calls.timeout: {origin}"),
        ),
        _ => (
            "at the caller's deadline, or when the caller disconnects".to_owned(),
            "built-in default".to_owned(),
        ),
    };
    PolicyPart { part: "end", description, from }
}

/// The policy rows for calls to an app or external service. An external service has no reconnect or inbound policy.
fn call_rows(
    policies: &Policies<'_>,
    target: &str,
    end: PolicyPart,
    is_external: bool,
) -> Result<Vec<Value>, Failure> {
    let effective = policies.app(Some(target))?;
    let mut parts = vec![end];
    parts.extend(effective.explained());
    for breaker in parts.iter_mut().filter(|part| part.part == "breaker") {
        breaker
            .description
            .push_str("; one for each path, and one for all when no instance can be reached");
    }
    if effective.policy.retry.is_none() && !is_external {
        parts.push(policies.reconnect_explained()?);
    }

    let mut rows: Vec<Value> = parts.iter().map(|part| explained("outbound", part)).collect();
    if let Some(inbound) = policies.inbound(target)?
        && !is_external
    {
        rows.extend(inbound.explained().iter().map(|part| explained("inbound", part)));
    }
    Ok(rows)
}

fn component_rows(
    policies: &Policies<'_>,
    target: &str,
    block: &str,
) -> Result<Vec<Value>, Failure> {
    let block = match block {
        "state" => ComponentBlock::Statestore,
        "pubsub" => ComponentBlock::Pubsub,
        "bindings" => ComponentBlock::Binding,
        "crypto" => ComponentBlock::Crypto,
        other => {
            let what =
                format!("{target} is a component of the block {other}, which has no policies");
            return Err(Failure::new("OUTR-0021", Exit::NotFound, what));
        }
    };

    let mut rows = Vec::new();
    for (direction_name, direction) in
        [("outbound", Direction::Outbound), ("inbound", Direction::Inbound)]
    {
        let effective = policies.of_component(target, block, direction)?;
        rows.extend(effective.explained().iter().map(|part| explained(direction_name, part)));
    }
    Ok(rows)
}

fn print(format: OutputFormat, rows: &[Value]) {
    let columns = [
        Column("PART", "part"),
        Column("WAY", "way"),
        Column("DOES", "does"),
        Column("FROM", "from"),
    ];
    output::rows(format, &columns, rows);
}

#[cfg(test)]
mod tests {
    use super::{Policies, PolicyPart, call_rows, out_of_scope};
    use outrigger_settings::{Layers, app::AppSettings};
    use std::path::Path;

    #[test]
    fn policies_scoped_to_other_callers_are_reported() {
        let text = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {name: shop}\nspec: {}\nscopes: [cart]\n";
        let (resources, _) = outrigger_resources::parse(Path::new("r.yaml"), text.as_bytes());
        let warnings = |id| {
            let app = AppSettings::read(&Layers::default(), id, false).unwrap();
            out_of_scope(&resources, &app)
        };
        assert!(warnings("app")[0].contains("--app-id cart"));
        assert!(warnings("cart").is_empty());
    }

    #[test]
    fn an_external_service_has_no_reconnect_policy() {
        let parts = |is_external| {
            let end = PolicyPart { part: "end", description: String::new(), from: String::new() };
            let rows = call_rows(&Policies::new(Vec::new()), "shop", end, is_external).unwrap();
            rows.iter().map(|row| row["part"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(parts(false), ["end", "reconnect"]);
        assert_eq!(parts(true), ["end"]);
    }
}
