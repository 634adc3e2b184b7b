//! `outrigger namespace create`.

use super::{Named, copy_progress, show_actions};
use crate::cli::{
    restored::store_failed,
    store::{DataArgs, GRACE, audit},
};
use outrigger_command::{
    Context, Outcome,
    failure::Failure,
    output::{self, OutputFormat},
};
use outrigger_keyspace::Space;
use outrigger_namespaces::{
    catalog,
    plan::{Action, Choice, Plan},
    pods::Leaving,
    tables::Phase,
    transfer,
};
use outrigger_node::BLOCKS;
use std::{fs, process::ExitCode};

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
}

/// Makes a store in a folder that is still empty, so that a namespace can be created before its first app starts.
pub(super) async fn ensure_store(data: &DataArgs, context: &Context) -> Result<(), Failure> {
    let folder = data.folder(context)?;
    let is_empty = fs::read_dir(&folder).map_or(true, |mut names| names.next().is_none());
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
    if catalog::get(store, name).await.map_err(store_failed)?.phase() == Phase::Isolated {
        if !args.dry_run {
            transfer::delete_originals(store, &BLOCKS, name).await?;
        }
        return args.named.done("is isolated already, and no further data has moved");
    }
    let plan = Plan::make(store, &BLOCKS, name, &choices).await?;
    show(&plan, format);
    plan.check()?;
    note_split_topics(&plan, name);
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    common.data.check_upgraded(store, context).await?;
    let leaving = Leaving::read(store, name).await.map_err(store_failed)?;
    common.data.check_stopped(store, |app| leaving.contains(app), context).await?;
    audit(store, "CreateNamespace", context).await;
    transfer::create(store, &BLOCKS, name, &choices, &mut copy_progress(&*context.world)).await?;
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
            choices
                .extend(patterns.iter().map(|it| Choice { pattern: it.trim().to_owned(), action }));
        }
        choices
    }
}

/// The grant is left to the operator, who alone knows which side publishes, and whether the other may read that.
fn note_split_topics(plan: &Plan, name: &str) {
    for (dataset, (_, action)) in &plan.datasets {
        if dataset.kind == "topic" && *action == Action::Copy {
            let topic = &dataset.name;
            output::note(&format!(
                "new events of {topic} will stay on their own side. To share them, keep its publishers stopped from before the creation until `outrigger namespace grant default --to {name} --topic {topic}`, or the reverse grant, has run"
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
