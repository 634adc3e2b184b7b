//! `outrigger cluster`: the nodes of a cluster, seen and changed from the data folder of one of them.

mod survey;

pub(super) use survey::Survey;

use super::{
    host::{self, NamedHostArgs},
    store::CommonArgs,
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
};
use outrigger_engine_local::{Options, replica};
use outrigger_engine_raft::{self as raft, Command, tls::HostKey};
use outrigger_identity::HostList;
use outrigger_kernel::{Deadline, World, within};
use outrigger_membership::cluster_file::ClusterFile;
use outrigger_settings::cluster;
use serde_json::json;
use std::{fmt::Display, path::Path, process::ExitCode, time::Duration};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the table of nodes waits for a leader after a command.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// See and change the cluster that a data folder belongs to.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ClusterArgs {
    #[command(subcommand)]
    subcommand: ClusterCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum ClusterCommand {
    /// Show every node. Fails when there is no leader.
    Status(CommonArgs),
    /// Print the token with which a node joins. It contains the cluster's secret, unless it is made with --host.
    Token {
        #[command(flatten)]
        named: NamedHostArgs,
        /// Bind the host's token to this isolated namespace. The store then refuses the host all else.
        #[arg(long, value_name = "NAME", requires = "host", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        namespace: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Pass leadership to another voter.
    HandOver(CommonArgs),
    /// Make five voters of three voters and two learners.
    Promote(CommonArgs),
    /// Remove a node. A learner, if there is one, takes the place of a voter.
    Remove {
        /// Its id or its address.
        node: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Move the data of this stopped node aside, so that it joins as a new one at its next start.
    Rejoin(CommonArgs),
    /// Found a new cluster from this stopped node, when the majority is lost for good.
    Recover {
        /// Confirm. Commits that only the lost nodes had are gone, and no other node's data can be used again.
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

const COLUMNS: [Column; 8] = [
    Column("NODE", "node"),
    Column("ADDRESS", "address"),
    Column("ROLE", "role"),
    Column("TERM", "term"),
    Column("LAST ENTRY", "lastEntry"),
    Column("REVISION", "revision"),
    Column("VERSION", "release"),
    Column("PROBLEM", "problem"),
];

pub(super) async fn run(ClusterArgs { subcommand }: ClusterArgs, context: Context) -> Outcome {
    let (ClusterCommand::Status(common)
    | ClusterCommand::Token { common, .. }
    | ClusterCommand::HandOver(common)
    | ClusterCommand::Promote(common)
    | ClusterCommand::Rejoin(common)
    | ClusterCommand::Remove { common, .. }
    | ClusterCommand::Recover { common, .. }) = &subcommand;

    let folder = common.data.folder(&context)?;
    let format = common.output.format();
    let file = ClusterFile::read(&folder).map_err(failed)?.ok_or_else(|| {
        Failure::new("OUTR-0022", Exit::NotFound, format!("{} is not a node of a cluster", folder.display()))
            .help("a new node counts only once it has reached the others; until then its log says `waiting for the cluster`")
            .help("name a node's folder with --data-dir, or create a cluster: outrigger run --cluster HOST:50002")
    });
    if let ClusterCommand::Rejoin(_) = subcommand {
        return rejoin(&folder, file.ok(), format, &context);
    }

    let file = file?;
    if let ClusterCommand::Token { named, namespace, .. } = &subcommand {
        return token(&file, named, namespace.as_deref(), common, &context).await;
    }

    let survey = Survey::take(&file, &context).await.map_err(failed)?;
    let command = match &subcommand {
        ClusterCommand::Recover { accept_loss, .. } => {
            return recover(&folder, file, &survey, *accept_loss, format, &context);
        }
        ClusterCommand::HandOver(_) => Command::HandOver,
        ClusterCommand::Promote(_) => Command::Promote,
        ClusterCommand::Remove { node, .. } => Command::Remove {
            node: survey.find(node).ok_or_else(|| {
                Failure::new(
                    "OUTR-0022",
                    Exit::NotFound,
                    format!("{node:?} does not match exactly one node of the cluster"),
                )
                .help("`outrigger cluster status` lists their ids")
            })?,
        },
        _ => return show(&survey, &file, format),
    };

    let client = file.client(context.world.clone()).map_err(failed)?;
    let world = &*context.world;
    let done = raft::command(&client, survey.leader().ok_or_else(no_leader)?, command);
    within(world, Deadline::after(world, COMMAND_TIMEOUT), done)
        .await
        .map_err(failed)?
        .map_err(failed)?;

    // If the leader has removed itself, an election may still be running.
    let election = Deadline::after(world, ELECTION_WAIT);
    let survey = loop {
        let survey = Survey::take(&file, &context).await.map_err(failed)?;
        if survey.leader().is_some() || election.expired(world.mono()) {
            break survey;
        }
        world.sleep(ELECTION_WAIT / 50).await;
    };
    output::rows(format, &COLUMNS, &survey.rows());

    let voters = survey.0.iter().filter(|node| node.member.is_voter).count();
    if voters < 3 && matches!(subcommand, ClusterCommand::Remove { .. }) {
        output::note(
            "with fewer than three voters, the cluster stops when one of them does; `outrigger cluster token` lets more join",
        );
    }
    Ok(ExitCode::SUCCESS)
}

async fn token(
    file: &ClusterFile,
    named: &NamedHostArgs,
    namespace: Option<&str>,
    common: &CommonArgs,
    context: &Context,
) -> Outcome {
    let format = common.output.format();
    let Some(name) = &named.host else {
        let token = cluster::token(&file.addresses(), &file.secret);
        output::done(format, &token, "token", &json!({ "token": token }));
        return Ok(ExitCode::SUCCESS);
    };
    let name = &common
        .data
        .with_store(context, async |store| host::token_name(store, name, namespace).await)
        .await??;
    let issue = async |list: HostList| list.issue(name, named.ttl).await;
    let host = host::with_list(&common.data, context, Some("IssueHostToken"), issue).await?;
    let key = HostKey::issue(&file.secret.0, &host.subject(), host.expires).map_err(failed)?;
    let token = cluster::host_token(&key);
    if format == OutputFormat::Table {
        let until = output::time(host.expires.0);
        let nodes = file.addresses().join(",");
        output::note(&format!(
            "for {name}, until {until}: OUTRIGGER_CLUSTER_SECRET=TOKEN outrigger run --store outrigger://{nodes} -- COMMAND"
        ));
    }
    output::done(format, &token, "token", &host::issued(&token, &host));
    Ok(ExitCode::SUCCESS)
}

fn show(survey: &Survey, file: &ClusterFile, format: OutputFormat) -> Outcome {
    output::rows(format, &COLUMNS, &survey.rows());
    if survey.0.iter().all(|node| node.member.address != file.address) {
        output::note(&format!(
            "this folder's node is not a member at {}. If it has moved, make sure that its old address no longer reaches it; if it was removed, `outrigger cluster rejoin` lets it join again",
            file.address
        ));
    }
    let failure = || replaced(survey).unwrap_or_else(no_leader);
    survey.leader().map(|_| ExitCode::SUCCESS).ok_or_else(failure)
}

/// The failure for a cluster without a leader, if one of its nodes seems to have been recovered.
fn replaced(survey: &Survey) -> Option<Failure> {
    let address = &survey.0.iter().find(|node| node.is_elsewhere)?.member.address;
    let what = format!("the cluster has no leader, and {address} belongs to another that has one");
    Some(Failure::new("OUTR-0038", Exit::Unavailable, what).help(
        "if that cluster was recovered from this one, stop this node and run `outrigger cluster rejoin`; if not, make sure that this machine does not reach it at that address",
    ))
}

fn rejoin(
    folder: &Path,
    file: Option<ClusterFile>,
    format: OutputFormat,
    context: &Context,
) -> Outcome {
    if !folder.is_dir() {
        return Err(Failure::new(
            "OUTR-0022",
            Exit::NotFound,
            format!("there is no data in {}", folder.display()),
        ));
    }

    let aside = folder.join(format!("aside-{}", context.world.wall().0));
    replica::move_aside(folder, &aside).map_err(failed)?;
    if let Some(file) = file {
        // The next start corrects the id too, so a full disk is no error here.
        drop(ClusterFile { cluster: None, ..file }.write(folder));
    }
    let message = format!(
        "the data is in {}; start the node, and delete that folder once it has joined",
        aside.display()
    );
    output::done(format, &message, "aside", &json!({ "aside": aside }));
    Ok(ExitCode::SUCCESS)
}

fn recover(
    folder: &Path,
    file: ClusterFile,
    survey: &Survey,
    accept_loss: bool,
    format: OutputFormat,
    context: &Context,
) -> Outcome {
    if let Some(leader) = survey.leader() {
        return Err(failed(format!("the cluster works: {leader} leads it"))
            .help("to replace this node's data, use `outrigger cluster rejoin`"));
    }
    replaced(survey).map_or(Ok(()), Err)?;
    if !accept_loss {
        return Err(Failure::new("OUTR-0001", Exit::Usage, "recovery loses the commits that only the lost nodes had")
            .help("make sure that they never start again, choose the survivor with the highest LAST ENTRY in `outrigger cluster status`, stop it, and repeat this there with --accept-loss"));
    }

    let storage = replica::open(folder, &*context.world, &Options::default()).map_err(failed)?;
    let last = raft::recover(storage, &file.address, &*context.world).map_err(failed)?;
    ClusterFile { cluster: None, nodes: vec![file.address.clone()], ..file }
        .write(folder)
        .map_err(failed)?;
    let revision = last.revision;
    let time = output::time(last.time.0);
    let message = format!(
        "this node is a cluster of its own, with all commits up to revision {revision}, {time}; start it, and let new nodes join"
    );
    output::done(format, &message, "revision", &json!({ "revision": revision, "time": time }));
    Ok(ExitCode::SUCCESS)
}

fn no_leader() -> Failure {
    Failure::new("OUTR-0038", Exit::Unavailable, "the cluster has no leader that answers")
        .help("make sure that this machine reaches the nodes, and start those that are down; if most are lost for good, see `outrigger cluster recover --help`")
}

fn failed(why: impl Display) -> Failure {
    Failure::new("OUTR-0038", Exit::Failed, "the cluster command failed").why(why)
}
