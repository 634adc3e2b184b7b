//! `outrigger namespace create`.

use super::{Named, copy_progress, rules::topic_name, show_actions};
use crate::cli::store::{DataArgs, GRACE, audit, store_failed};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputFormat},
};
use outrigger_engine_local::folder_content;
use outrigger_kernel::DEFAULT_NAMESPACE;
use outrigger_keyspace::Space;
use outrigger_namespaces::{
    catalog,
    plan::{Action, Choice, Plan},
    pods::Leaving,
    receiver::missed,
    tables::{Grant, Granted, Phase},
    transfer,
};
use outrigger_node::BLOCKS;
use outrigger_schemas::Registry;
use std::{collections::BTreeSet, process::ExitCode};

/// The dataset of the schema registry.
const SCHEMAS: &str = "schemas";

#[derive(Debug, clap::Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    pub(super) named: Named,
    /// Only show the plan.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Give this dataset to the new namespace alone. The name may end in *; a lone * stands for all that are undecided.
    #[arg(long = "move", value_name = "DATASET")]
    moved: Vec<String>,
    /// Give the new namespace a copy of it. An app that runs on both sides gets the waiting events of a topic on both.
    #[arg(long, value_name = "DATASET")]
    copy: Vec<String>,
    /// Leave it to the other namespaces.
    #[arg(long, value_name = "DATASET")]
    leave: Vec<String>,
    /// Copy this topic, and grant the new namespace its future events in the same step.
    #[arg(long, value_name = "PUBSUB/TOPIC", value_parser = topic_name)]
    receive: Vec<String>,
}

/// Makes a store in a folder that is still empty, so that a namespace can be created before its first app starts.
pub(super) async fn ensure_store(data: &DataArgs, context: &Context) -> Result<(), Failure> {
    let folder = data.folder(context)?;
    let is_empty = folder_content(&folder).unwrap_or_default().is_empty();
    if is_empty && !data.is_elsewhere(context)? {
        outrigger_node::share(&folder, context.world.clone()).await?.close(GRACE).await;
        output::note(&format!("there was no store in {}, so this is a new one", folder.display()));
    }
    Ok(())
}

pub(super) async fn run(args: &CreateArgs, store: &Space, context: &Context) -> Outcome {
    let Named { name, common } = &args.named;
    let format = common.output.format();
    let choices = args.choices();
    let grants = args.grants();
    let namespace = catalog::get(store, name).await.map_err(store_failed)?;
    if namespace.phase() == Phase::Isolated {
        if !grants.iter().all(|grant| namespace.grants.contains(grant)) {
            let what = format!("{name} is isolated already, so it is too late for --receive");
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .help("share the topic's future events with `outrigger namespace grant`"));
        }
        if !args.dry_run {
            transfer::delete_originals(store, &BLOCKS, name).await?;
        }
        return args.named.done("is isolated already, and no further data has moved");
    }

    let plan = Plan::make(store, &BLOCKS, name, &choices).await?;
    show(&plan, format);
    plan.check()?;
    check_schemas(args, &plan, store).await?;
    note_split_topics(&plan, name, &args.receive);
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    common.data.check_upgraded(store, context).await?;
    let leaving = Leaving::read(store, name).await.map_err(store_failed)?;
    common.data.check_stopped(store, |app| leaving.contains(app), context).await?;
    audit(store, "CreateNamespace", context).await;

    let world = &*context.world;
    transfer::create_with_grants(
        store,
        &BLOCKS,
        name,
        &choices,
        &grants,
        &mut copy_progress(world),
    )
    .await?;
    for grant in &grants {
        let count @ 1.. = missed(store, grant).await.map_err(store_failed)? else { continue };
        output::note(&format!(
            "{name} has missed {count} of the granted events; see `outrigger doctor`"
        ));
    }

    // In other formats, the plan is the whole output.
    if format == OutputFormat::Table {
        args.named.done("is isolated")
    } else {
        Ok(ExitCode::SUCCESS)
    }
}

impl CreateArgs {
    fn choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for (patterns, action) in
            [(&self.moved, Action::Move), (&self.copy, Action::Copy), (&self.leave, Action::Leave)]
        {
            choices.extend(
                patterns.iter().map(|text| Choice { pattern: text.trim().to_owned(), action }),
            );
        }

        // Last, so that they overrule another choice for the same topic.
        for topic in &self.receive {
            choices.push(Choice { pattern: format!("topic/{topic}"), action: Action::Copy });
        }
        choices
    }

    fn grants(&self) -> Vec<Grant> {
        let grant = |topic: &String| Grant {
            from: DEFAULT_NAMESPACE.to_owned(),
            to: self.named.name.clone(),
            granted: Some(Granted::Topic(topic.clone())),
            ..Grant::default()
        };
        BTreeSet::from_iter(&self.receive).into_iter().map(grant).collect()
    }
}

/// Refuses to part a topic from its schemas, whose events would no longer be checked or upcast. It only warns if the operator has
/// decided on the schemas by their name.
async fn check_schemas(args: &CreateArgs, plan: &Plan, store: &Space) -> Result<(), Failure> {
    let schemas = plan.datasets.iter().find(|(dataset, _)| dataset.kind == SCHEMAS);
    let Some((_, (_, schemas @ (Action::Move | Action::Leave)))) = schemas else { return Ok(()) };
    let versions = Registry::new(store.clone()).list().await.map_err(store_failed)?;
    let typed =
        BTreeSet::from_iter(versions.iter().filter_map(|version| version.0.strip_suffix("-value")));
    let mut parted = Vec::new();
    for (dataset, (_, action)) in
        plan.datasets.iter().filter(|(dataset, _)| dataset.kind == "topic")
    {
        let is_typed = dataset.name.split_once('/').is_some_and(|(_, topic)| typed.contains(topic));
        // A received topic is upcast by the schemas of its sender.
        let is_served = *schemas == Action::Leave && args.receive.contains(&dataset.name);
        if is_typed && action != schemas && !is_served {
            parted.push(dataset.name.as_str());
        }
    }

    if parted.is_empty() {
        return Ok(());
    }

    let side = if *schemas == Action::Leave { "in" } else { "outside" };
    let what = format!(
        "{side} {}, the events of {} would lose their schemas, and not be checked or upcast",
        args.named.name,
        parted.join(", ")
    );
    if args.choices().iter().any(|choice| choice.pattern == SCHEMAS) {
        output::note(&what);
        return Ok(());
    }

    let flag = if *schemas == Action::Leave { "--leave" } else { "--move" };
    Err(Failure::new("OUTR-0001", Exit::Usage, what)
        .help(format!("add `--copy {SCHEMAS}`, or `{flag} {SCHEMAS}` if you want that")))
}

/// The grant is left to the operator, who alone knows which side publishes, and whether the other may read that.
fn note_split_topics(plan: &Plan, name: &str, received: &[String]) {
    for (dataset, (_, action)) in &plan.datasets {
        if dataset.kind == "topic" && *action == Action::Copy && !received.contains(&dataset.name) {
            let topic = &dataset.name;
            output::note(&format!(
                "new events of {topic} will stay on their own side. If {name} needs those from outside, create it with `--receive {topic}`. If apps outside need those of {name}, run `outrigger namespace grant {name} --to default --topic {topic}` before you start its apps"
            ));
        }
    }
}

fn show(plan: &Plan, format: OutputFormat) {
    if plan.datasets.is_empty() && format == OutputFormat::Table {
        return output::note("it has no data yet");
    }

    let rows = plan.datasets.iter().map(|(dataset, (extent, action))| {
        let action = match action {
            Action::Move => "move",
            Action::Copy => "copy",
            Action::Leave => "leave",
            Action::Undecided => "undecided",
        };
        (dataset.to_string(), extent, action)
    });
    show_actions(format, rows);
}
