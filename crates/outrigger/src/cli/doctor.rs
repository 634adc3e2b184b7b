//! `outrigger doctor`: checks the requirements of a runtime on this machine, with a hint for each problem.

mod problems;
mod versions;

use super::{
    check::{self, SystemArgs},
    cluster::Survey,
    registry,
};
use outrigger_command::{
    Context, Outcome,
    failure::Exit,
    output::{self, OutputArgs, OutputFormat},
    running::Running,
};
use outrigger_connectors::build_features;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE};
use outrigger_membership::cluster_file::ClusterFile;
use outrigger_platform as platform;
use outrigger_policies::resolution::{Resolution, format_endpoint};
use outrigger_resources::{Body, Resource, Severity};
use outrigger_settings::{
    Layers,
    app::AppSettings,
    data_dir,
    flags::Flags,
    node::StoreDatabase,
    ports::{ReservedPorts, WhenTaken, bind},
};
use outrigger_telemetry::logging::{Sink, coloured};
use serde_json::json;
use std::{collections::BTreeSet, path::Path, process::ExitCode, sync::Arc};

/// List the problems of this machine and of all apps. With --data-dir, runtimes of other data folders are left out.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct DoctorArgs {
    #[command(flatten)]
    output: OutputArgs,
    /// Resolve this app (`id` or `id.namespace`) with the configured name resolution, and show its addresses.
    #[arg(long, value_name = "APP")]
    resolve: Option<String>,
    #[command(flatten)]
    system: SystemArgs,
    #[command(flatten)]
    flags: Flags,
}

/// Clock skew from which a warning is shown: half of how far timestamps of other machines may be ahead.
const SKEW_MAX_MS: i64 = 250;
/// Silence of another host, which is probed every ten seconds, after which a warning is shown.
const HOST_SILENT_MAX_MS: u64 = 30_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grade {
    Passed,
    Warning,
    Error,
}

struct Finding {
    group: &'static str,
    check: String,
    grade: Grade,
    hint: String,
}

/// A finding that has passed if `hint` is empty, and is a warning otherwise.
fn warn_if_hint(group: &'static str, check: impl Into<String>, hint: impl Into<String>) -> Finding {
    let hint = hint.into();
    let grade = if hint.is_empty() { Grade::Passed } else { Grade::Warning };
    Finding { group, check: check.into(), grade, hint }
}

fn passed(group: &'static str, check: impl Into<String>) -> Finding {
    warn_if_hint(group, check, "")
}

fn failed(group: &'static str, check: impl Into<String>, hint: impl ToString) -> Finding {
    Finding { group, check: check.into(), grade: Grade::Error, hint: hint.to_string() }
}

pub(super) async fn run(args: DoctorArgs, context: Context) -> Outcome {
    let context = &context;
    let mut findings = Vec::new();
    match args.flags.layers_in(context) {
        Err(failure) => findings.push(failed("settings", "the settings can be read", failure)),
        Ok((layers, file)) => {
            let from = file
                .map_or_else(|| "no settings file".to_owned(), |path| path.display().to_string());
            findings.push(passed("settings", format!("the settings can be read ({from})")));
            data_folder(&layers, context, &mut findings);
            database(&layers, context, &mut findings).await;
            ports(&layers, context, &mut findings);

            let folder = data_dir::choose(layers.text("data.dir"), &context.environment);
            let folder = folder.ok().and_then(|path| path.canonicalize().ok());
            let mut running = context.running();
            if layers.is_set("data.dir") {
                running.retain(|runtime| !has_another_folder(runtime, folder.as_deref()));
            }

            resources(args.system, &layers, &running, context, &mut findings);
            runtimes(&running, context, &mut findings).await;
            versions::check(&running, context, &mut findings).await;
            cluster(&layers, context, &mut findings).await;
            problems::check(running, folder.is_some(), context, &mut findings).await;
            if let Some(app) = &args.resolve {
                resolve(app, &layers, context, &mut findings).await;
            }
        }
    }

    machine(&mut findings);
    show(args.output.format(), &findings);
    let failed = findings.iter().filter(|finding| finding.grade == Grade::Error).count();
    Ok(if failed == 0 { ExitCode::SUCCESS } else { Exit::Problems.into() })
}

/// Whether `runtime` keeps its data in a folder, and that is not the canonical `folder`.
fn has_another_folder(runtime: &Running, folder: Option<&Path>) -> bool {
    let data_dir = runtime.data_dir.as_ref().and_then(|path| path.canonicalize().ok());
    data_dir.is_some_and(|data_dir| Some(&*data_dir) != folder)
}

/// If the data folder is a cluster node: checks that the cluster survives the loss of a node, and the health of each.
async fn cluster(layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    let group = "cluster";
    let Ok(folder) = data_dir::choose(layers.text("data.dir"), &context.environment) else {
        return;
    };
    let Some(file) = ClusterFile::read(&folder).transpose() else { return };
    let survey = match async { Survey::take(&file?, context).await }.await {
        Ok(survey) => survey,
        Err(error) => return findings.push(failed(group, "its nodes can be queried", error)),
    };
    findings.push(match survey.leader() {
        Some(leader) => passed(group, format!("it has a leader ({leader})")),
        None => failed(group, "it has no leader", "start the nodes that do not answer"),
    });

    let voters = survey.0.iter().filter(|node| node.member.is_voter).count();
    let hint = if voters < 3 {
        "it survives the loss of a node only with three; `outrigger cluster token` lets more join"
    } else {
        ""
    };
    findings.push(warn_if_hint(group, format!("it has three voters or more ({voters})"), hint));
    for node in &survey.0 {
        let state = if node.problem().is_some() { "has a problem" } else { "is healthy" };
        findings.push(warn_if_hint(
            group,
            format!("{} {state}", node.member.address),
            node.problem().unwrap_or_default(),
        ));
    }
}

/// Checks that the running runtimes send heartbeats and that their clocks agree.
async fn runtimes(running: &[Running], context: &Context, findings: &mut Vec<Finding>) {
    let group = "runtimes";
    let registry::RegistryReport { instances, hosts } = registry::query_all(running, context).await;
    for runtime in running {
        let reported = instances.get(&i64::from(runtime.pid)).and_then(|reported| reported.first());
        let check = format!("process {} sends heartbeats", runtime.pid);
        match reported {
            Some(reported) if reported.health != "silent" => findings.push(passed(group, check)),
            _ => findings.push(warn_if_hint(
                group,
                format!("process {} sends no heartbeats", runtime.pid),
                "calls skip it; it is stopped (kill -CONT wakes it), or the machine is too busy"
                    .to_owned(),
            )),
        }

        let ahead_ms = reported
            .and_then(|reported| reported.heartbeats.as_ref()?.clock_skew_ms)
            .unwrap_or_default();
        if ahead_ms.abs() >= SKEW_MAX_MS {
            let check = format!("its clock agrees with the others ({ahead_ms} ms ahead)");
            findings.push(warn_if_hint(group, check, "synchronise the clock with NTP".to_owned()));
        }
    }

    for (address, host) in hosts {
        let ahead_ms = host.clock_skew_ms.unwrap_or_default();
        let hint = if host.silent_ms > HOST_SILENT_MAX_MS {
            "its runtime does not answer; is it running, and reachable over the network?"
        } else if ahead_ms.abs() >= SKEW_MAX_MS {
            "synchronise the clocks of both hosts with NTP"
        } else {
            ""
        };
        let check =
            format!("host {address} sends heartbeats, and its clock agrees ({ahead_ms} ms ahead)");
        findings.push(warn_if_hint(group, check, hint));
    }
}

fn data_folder(layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    let group = "data";
    if layers.switch("data.ephemeral") {
        findings.push(warn_if_hint(
            group,
            "data is kept",
            "--ephemeral keeps everything in memory; leave it out to keep data".to_owned(),
        ));
        return;
    }

    let folder = match data_dir::choose(layers.text("data.dir"), &context.environment) {
        Ok(folder) => folder,
        Err(failure) => {
            return findings.push(failed(group, "there is a data folder", failure));
        }
    };

    let shown = folder.display();
    let existing = folder.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    match nix::unistd::access(existing, nix::unistd::AccessFlags::W_OK) {
        Ok(()) => findings.push(passed(group, format!("{shown} can be written"))),
        Err(error) => findings.push(failed(
            group,
            format!("{shown} can be written"),
            format!(
                "{}: {error}; correct its permissions or choose another folder with --data-dir",
                existing.display()
            ),
        )),
    }

    let running = context.running();
    let is_folder = |other: &Path| {
        other.canonicalize().is_ok_and(|path| Some(path) == folder.canonicalize().ok())
    };
    let holder = running.iter().find(|runtime| runtime.data_dir.as_deref().is_some_and(is_folder));
    match holder {
        // The holder of a database keeps only its keys and sockets there.
        None if StoreDatabase::of(layers, &context.environment).is_some() => {}
        None => findings.push(passed(group, "no runtime has it open".to_owned())),
        Some(runtime) => findings.push(passed(
            group,
            format!("process {} has it open; the next `run` shares it", runtime.pid),
        )),
    }

    if let Ok(space) = nix::sys::statvfs::statvfs(existing) {
        let free_mb = platform::DiskRoom::from(space).free_bytes >> 20;
        let check = format!("the disk has room ({free_mb} MiB free)");
        let hint = "below 1 GiB a busy store fills it soon; make room or move the folder";
        findings.push(warn_if_hint(group, check, if free_mb < 1024 { hint } else { "" }));
    }
}

/// Checks that a store in PostgreSQL survives a failover.
#[cfg(feature = "postgres")]
async fn database(layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    use super::postgres;
    use outrigger_engine_postgres::{Replication, Standby};

    let group = "PostgreSQL";
    let Some(Ok(store)) = StoreDatabase::of(layers, &context.environment) else { return };
    let query = async { postgres::Database::read(&store.url, context)?.replication(context).await };
    let Replication { standby, lost_commits, may_have_lost } = match query.await {
        Ok(replication) => replication,
        Err(failure) => return findings.push(failed(group, "the database answers", failure)),
    };
    let check = "a synchronous standby is connected";
    let hint = standby.warning().unwrap_or_default();
    findings.push(match standby {
        Standby::Disconnected => failed(group, check, hint),
        Standby::Synchronous | Standby::NotRequired => warn_if_hint(group, check, hint),
    });

    let hint = match lost_commits {
        0 if may_have_lost => "the server failed over while the holder changed; unless the new primary was a synchronous standby, commits may be lost. The table outrigger_loss says when".to_owned(),
        0 => String::new(),
        _ => format!("{lost_commits} acknowledged commits were lost; the table outrigger_loss says when"),
    };
    findings.push(warn_if_hint(group, "no loss of commits was recorded in the last 7 days", hint));
}

/// Reports a store in PostgreSQL, which this build cannot use.
#[cfg(not(feature = "postgres"))]
async fn database(layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    if let Some(Err(failure)) =
        outrigger_node::left_out::store_database(layers, &context.environment)
    {
        findings.push(failed("PostgreSQL", "this build can use the database", failure));
    }
}

fn ports(layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    let group = "ports";
    let app = match AppSettings::read(layers, "doctor", false) {
        Ok(app) => app,
        Err(failure) => {
            return findings.push(failed(group, "the app's settings are valid", failure));
        }
    };

    let runtime_pids: Vec<i32> = context.running().iter().map(|runtime| runtime.pid).collect();
    let listeners = [
        ("HTTP API", Some(&app.ports.http)),
        ("gRPC API", Some(&app.ports.grpc)),
        ("metrics", app.ports.metrics.as_ref()),
    ];
    for (what, port) in listeners.into_iter().filter_map(|(what, port)| Some((what, port?))) {
        let check = format!("port {} is free ({what})", port.number);
        let taken = format!("port {} is taken ({what})", port.number);
        match bind(&app.ports.addresses, port, WhenTaken::Fail, &ReservedPorts::default()) {
            Ok(_) => findings.push(passed(group, check)),
            Err(_) if port.number != 0 => {
                let holder = platform::holder(port.number);
                if let Some(pid) = holder
                    .as_ref()
                    .map(|holder| holder.pid)
                    .filter(|pid| runtime_pids.contains(pid))
                {
                    let check = format!(
                        "your runtime runs (process {pid}); another `run` takes the next free ports"
                    );
                    if !findings.iter().any(|finding| finding.check == check) {
                        findings.push(passed(group, check));
                    }
                    continue;
                }

                let who = holder
                    .map_or_else(|| "another process".to_owned(), |holder| holder.to_string());
                let hint = format!(
                    "{who} listens there; `run` takes the next free port, `sidecar` needs --{}",
                    port.flag
                );
                findings.push(warn_if_hint(group, taken, hint));
            }
            Err(failure) => findings.push(failed(group, taken, failure)),
        }
    }
}

/// A warning for a component whose connector this build has left out.
fn without_connector(group: &'static str, resource: &Resource) -> Option<Finding> {
    let Body::Component(component) = &resource.body else { return None };
    let feature = build_features::missing_for(&component.type_name)?;
    let check = format!("this build can reach the system of {}", component.head.name);
    Some(warn_if_hint(group, check, format!("{}; {}", feature.cause(), feature.remedy())))
}

/// The findings of `outrigger check`.
fn resources(
    system: SystemArgs,
    layers: &Layers,
    running: &[Running],
    context: &Context,
    findings: &mut Vec<Finding>,
) {
    let group = "resources";
    let (mut subject, issues) = match system.subject(layers, Vec::new()) {
        Ok(subject) => subject,
        Err(failure) => {
            return findings.push(failed(group, "the apps' settings are valid", failure));
        }
    };

    // A runtime lists by itself a configuration that it was not given. Without one, assume a start with these same flags.
    subject.is_folder_only &= !running.is_empty();
    let checked = check::checked(&subject, issues, layers, context);
    let paths: BTreeSet<_> = subject.apps.iter().flat_map(|app| app.resources.clone()).collect();
    let shown: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    let (resources, _) = outrigger_resources::load(&Vec::from_iter(paths));
    findings.extend(resources.iter().filter_map(|resource| without_connector(group, resource)));
    if shown.is_empty() {
        findings.push(passed(group, "no resource folder; the defaults are used"));
    } else if checked.findings.is_empty() {
        findings.push(passed(
            group,
            format!("{} resources in {} can be used", checked.documents, shown.join(", ")),
        ));
    }

    for issue in checked.findings {
        let grade = if issue.severity == Severity::Error { Grade::Error } else { Grade::Warning };
        let hint = format!("{}: {} {}\n{}", issue.origin, issue.severity, issue.code, issue.remedy);
        findings.push(Finding { group, check: issue.message, grade, hint });
    }
}

/// Resolves `address` with the configured name resolution, which finds apps of other hosts.
async fn resolve(address: &str, layers: &Layers, context: &Context, findings: &mut Vec<Finding>) {
    let group = "names";
    let check = format!("{address} is found");
    let name = AppName::from_address(address, DEFAULT_NAMESPACE);
    let id = name.id();
    let namespace = name.namespace();
    let env = |name: &str| context.environment.get(name).map(ToOwned::to_owned);
    let files: Vec<_> = layers.list("config.paths").into_iter().map(Into::into).collect();
    let (configuration, issues) =
        outrigger_resources::load_configuration(&files, &env, outrigger_node::BLOCKS.api_names());
    if let Some(issue) = issues.iter().find(|issue| issue.severity == Severity::Error) {
        return findings.push(failed(group, check, issue.to_string()));
    }

    let lookup = match Resolution::read(
        &configuration,
        &context.environment,
        &(Arc::clone(&context.world) as _),
    ) {
        Err(failure) => return findings.push(failed(group, check, failure)),
        Ok(Resolution { lookup: None, .. }) => {
            let hint = "no nameResolution is configured: only apps of this machine are found";
            return findings.push(warn_if_hint(group, check, hint));
        }
        Ok(Resolution { lookup: Some(lookup), .. }) => lookup,
    };
    findings.push(match lookup.look(id, namespace).await {
        Err(error) => failed(group, check, error),
        Ok(resolution) if resolution.endpoints.is_empty() => {
            warn_if_hint(group, check, "name resolution finds no address for it".to_owned())
        }
        Ok(resolution) => {
            let addresses: Vec<String> = resolution.endpoints.iter().map(format_endpoint).collect();
            let time = resolution.valid_for.map_or_else(
                || "until the configuration changes".to_owned(),
                |time| format!("for {time:?}"),
            );
            passed(group, format!("{address} is at {} ({time})", addresses.join(", ")))
        }
    });
}

fn machine(findings: &mut Vec<Finding>) {
    let group = "machine";
    // A runtime raises its own limit to the hard one.
    if let Ok((_, hard)) =
        nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE)
    {
        let check = format!("enough files may be open ({hard})");
        let hint = "each connection counts as an open file; raise the limit with `ulimit -n 65536`";
        findings.push(warn_if_hint(group, check, if hard < 4096 { hint } else { "" }));
    }

    if let Some(watches) = platform::file_watches_max() {
        let check = format!("files can be watched ({watches})");
        let hint = "hot reload falls back to polling; raise fs.inotify.max_user_watches";
        findings.push(warn_if_hint(group, check, if watches < 1024 { hint } else { "" }));
    }

    let check = "processes and their ports can be seen";
    let hint = "an app's port cannot be detected automatically; give --app-port";
    findings.push(warn_if_hint(
        group,
        check,
        if platform::ports_are_visible() { "" } else { hint },
    ));
}

fn show(format: OutputFormat, findings: &[Finding]) {
    if format != OutputFormat::Table {
        let row = |finding: &Finding| {
            let result = match finding.grade {
                Grade::Passed => "ok",
                Grade::Warning => "warning",
                Grade::Error => "error",
            };
            let Finding { check, group, hint, .. } = finding;
            json!({ "check": check, "group": group, "result": result, "hint": hint })
        };
        let rows: Vec<_> = findings.iter().map(row).collect();
        return output::rows(format, &[output::Column("CHECK", "check")], &rows);
    }

    let colour = coloured(Sink::Stdout);
    let mut group = "";
    for finding in findings {
        if finding.group != group {
            group = finding.group;
            output::line(&format!("{group}\n{}", "-".repeat(group.len())));
        }

        let (mark, code) = match finding.grade {
            Grade::Passed => ("\u{221a}", 32),
            Grade::Warning => ("\u{203c}", 33),
            Grade::Error => ("\u{d7}", 31),
        };
        let mark = if colour { format!("\u{1b}[{code}m{mark}\u{1b}[0m") } else { mark.to_owned() };
        output::line(&format!("{mark} {}", finding.check));
        if !finding.hint.is_empty() {
            output::line(&format!("    {}", finding.hint.replace('\n', "\n    ")));
        }
    }

    let has_error = findings.iter().any(|finding| finding.grade == Grade::Error);
    output::line(&format!(
        "\nStatus check results are {}",
        if has_error { "\u{d7}" } else { "\u{221a}" }
    ));
}
