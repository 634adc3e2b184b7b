//! `outrigger restored`: the work that waits for an operator after a restore, and the hold of `restore --hold`.

use super::store::{CommonArgs, audit, store_failed};
use futures_util::{StreamExt, stream};
use outrigger_backups::tables::{self, RESTORE};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::given_namespace,
};
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE};
use outrigger_keyspace::Space;
use outrigger_namespaces::catalog;
use outrigger_node::BLOCKS;
use outrigger_server::recovery::{CACHE_WRITE, LOST, Recovery, Ruling, Unfinished};
use serde_json::{Value, json};
use std::{collections::BTreeSet, process::ExitCode};

/// How many rulings are applied at once.
const CONCURRENCY: usize = 32;

/// Decide what becomes of the work that was in progress when a restored backup was taken.
#[derive(Debug, clap::Args)]
pub(super) struct RestoredArgs {
    #[command(subcommand)]
    subcommand: RestoredCommand,
}

#[derive(Debug, clap::Subcommand)]
enum RestoredCommand {
    /// Print the sagas, workflows, transactions and cache writes that wait.
    #[command(alias = "ls")]
    List(Selection),
    /// Let sagas and workflows go on, with the time that they had left; flush cache writes.
    Resume(Selection),
    /// End sagas and workflows as completed, without further steps; commit transactions; drop cache writes.
    Complete(Selection),
    /// Compensate sagas; abort transactions.
    Undo(Selection),
    /// End the hold of `restore --hold`.
    Release {
        /// Confirm that the old store is out of use, or that this one has other apps, components and claim checks.
        #[arg(long)]
        take_over: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// Only those with these ids.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// All that match the filters, except paused instances and lost-transactions. Cache writes need --kind as well.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Only those of this app; NAMESPACE/ID outside the default namespace.
    #[arg(long, short = 'a', value_name = "ID")]
    app_id: Option<String>,
    /// Only those of this kind.
    #[arg(long, value_parser = ["saga", "workflow", "transaction", LOST, CACHE_WRITE])]
    kind: Option<String>,
    /// Only the instances of this saga or workflow, or the writes of this cache.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The block and the range of a piece of work.
struct Place {
    recovery: &'static dyn Recovery,
    range: Space,
}

const COLUMNS: [Column; 6] = [
    Column("ID", "id"),
    Column("KIND", "kind"),
    Column("APP", "appID"),
    Column("NAME", "name"),
    Column("BEGAN", "beganAt"),
    Column("STATE", "state"),
];

fn row(work: &Unfinished, state: &str) -> Value {
    json!({ "id": work.id, "kind": work.kind, "appID": work.app, "name": work.name, "beganAt": output::time(work.began.0), "state": state })
}

pub(super) async fn run(RestoredArgs { subcommand }: RestoredArgs, context: Context) -> Outcome {
    let (selection, ruling) = match subcommand {
        RestoredCommand::List(selection) => (selection, None),
        RestoredCommand::Resume(selection) => (selection, Some(Ruling::Resume)),
        RestoredCommand::Complete(selection) => (selection, Some(Ruling::Complete)),
        RestoredCommand::Undo(selection) => (selection, Some(Ruling::Undo)),
        RestoredCommand::Release { take_over: false, .. } => {
            return Err(Failure::new("OUTR-0001", Exit::Usage, "a released store takes over the work of the old one")
                .why("it sends stored work out again, empties outboxes, and deletes the payloads of claim checks")
                .help("if the old store is out of use, or shares none of these, confirm with --take-over")
                .help("to end a drill, delete the restored store instead"));
        }
        RestoredCommand::Release { common: CommonArgs { data, output }, .. } => {
            return data
                .with_store(&context, async |space| release(space, output.format(), &context).await)
                .await?;
        }
    };

    let work = async |space: &Space| match ruling {
        Some(ruling) => selection.rule(space, ruling, &context).await,
        None => {
            let rows =
                Vec::from_iter(selection.find(space, &context).await?.iter().map(|(_, work)| {
                    row(work, if work.was_paused { "paused" } else { "waiting" })
                }));
            output::rows(selection.common.output.format(), &COLUMNS, &rows);
            Ok(ExitCode::SUCCESS)
        }
    };
    selection.common.data.with_store(&context, work).await?
}

async fn is_held(space: &Space) -> Result<bool, Failure> {
    Ok(tables::read(space, &RESTORE)
        .await
        .map_err(store_failed)?
        .is_some_and(|restore| restore.is_held))
}

async fn release(space: &Space, format: OutputFormat, context: &Context) -> Outcome {
    let was_held = is_held(space).await?;
    if was_held {
        audit(space, "ReleaseStore", context).await;
        tables::update(space, &RESTORE, |restore| restore.is_held = false)
            .await
            .map_err(store_failed)?;
    }
    let message = if was_held { "the store is released" } else { "the store is not on hold" };
    output::done(format, message, "released", &json!({ "released": was_held }));
    Ok(ExitCode::SUCCESS)
}

/// A completed instance has no result, so its parent must not go on.
fn refuse_lone_children(selection: &[(Place, Unfinished)]) -> Result<(), Failure> {
    let selected = BTreeSet::from_iter(selection.iter().map(|(_, work)| (&work.app, &work.id)));
    for (_, work) in selection {
        if let Some((app, parent)) = &work.parent
            && !selected.contains(&(app, parent))
        {
            let what =
                format!("{parent} of {app} waits for the result of {}, which is lost", work.id);
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .help("complete both together, or resume both"));
        }
    }
    Ok(())
}

impl Selection {
    fn matches(&self, work: &Unfinished, namespace: Option<&str>) -> bool {
        let app = AppName::from_storage_name(&work.app);
        let is_of_app = match &self.app_id {
            Some(id) => AppName::parse(id, namespace.unwrap_or(DEFAULT_NAMESPACE)) == app,
            None => namespace.is_none_or(|namespace| app.is_in(namespace)),
        };
        let filters = [(&self.kind, work.kind), (&self.name, &*work.name)];
        is_of_app
            && (self.ids.is_empty() || self.ids.contains(&work.id))
            && filters
                .iter()
                .all(|(wanted, actual)| wanted.as_ref().is_none_or(|wanted| wanted == actual))
    }

    async fn find(
        &self,
        space: &Space,
        context: &Context,
    ) -> Result<Vec<(Place, Unfinished)>, Failure> {
        let mut selection = Vec::new();
        let mut left_out = BTreeSet::new();
        for range in catalog::spaces(space).await.map_err(store_failed)? {
            for recovery in BLOCKS.recovery() {
                let of_block =
                    recovery.unfinished(&range, usize::MAX).await.map_err(store_failed)?;
                for work in of_block {
                    if self.matches(&work, given_namespace(context)) {
                        selection.push((Place { recovery, range: range.clone() }, work));
                    } else if self.matches(&work, None) {
                        left_out
                            .insert(AppName::from_storage_name(&work.app).namespace().to_owned());
                    }
                }
            }
        }

        if !left_out.is_empty() {
            let names = Vec::from_iter(left_out).join(", ");
            output::note(&format!(
                "work also waits in the namespaces {names}; unset NAMESPACE to include it"
            ));
        }
        Ok(selection)
    }

    /// Removes what needs a decision of its own, and so is not meant by `--all`.
    fn keep_routine_work(&self, selection: &mut Vec<(Place, Unfinished)>) {
        if selection.is_empty() {
            output::note("nothing matches; `outrigger restored list` shows what waits");
        }
        if selection.extract_if(.., |(_, work)| work.kind == LOST || work.was_paused).count() > 0 {
            output::note(
                "paused instances and lost-transactions are left out; name them by their ids",
            );
        }

        // Whoever resumes all sagas does not mean to overwrite values in another store.
        if self.kind.is_none()
            && selection.extract_if(.., |(_, work)| work.kind == CACHE_WRITE).count() > 0
        {
            output::note(&format!(
                "cache writes are left out; select them with --kind {CACHE_WRITE}"
            ));
        }
    }

    async fn rule(&self, space: &Space, ruling: Ruling, context: &Context) -> Outcome {
        if self.ids.is_empty() && !self.all {
            return Err(Failure::new("OUTR-0001", Exit::Usage, "name the ids, or give --all"));
        }

        let mut selection = self.find(space, context).await?;
        if self.all {
            self.keep_routine_work(&mut selection);
        }
        if ruling != Ruling::Complete && is_held(space).await? {
            let what = "the store is on hold, so this work would only time out";
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .help("run `outrigger restored release` first"));
        }

        if ruling == Ruling::Complete {
            refuse_lone_children(&selection)?;
        }
        for id in &self.ids {
            let failure = match selection.iter().filter(|(_, work)| work.id == *id).count() {
                1 => continue,
                0 => Failure::new(
                    "OUTR-0022",
                    Exit::NotFound,
                    format!("nothing with the id {id} waits"),
                )
                .help("outrigger restored list"),
                _ => Failure::new("OUTR-0001", Exit::Usage, format!("the id {id} is ambiguous"))
                    .help("choose with --app-id, --kind or --name"),
            };
            return Err(failure);
        }

        let (operation, state) = match ruling {
            Ruling::Resume => ("ResumeRestored", "resumed"),
            Ruling::Complete => ("CompleteRestored", "completed"),
            Ruling::Undo => ("UndoRestored", "being undone"),
        };
        audit(space, operation, context).await;

        let rulings = stream::iter(&selection)
            .map(|(place, work)| place.recovery.rule(&place.range, work, ruling));
        let results: Vec<_> = rulings.buffered(CONCURRENCY).collect().await;
        let rows = selection.iter().zip(&results).map(|((_, work), result)| match result {
            Ok(()) => row(work, state),
            Err(error) => row(work, &format!("unchanged: {error}")),
        });
        output::rows(self.common.output.format(), &COLUMNS, &Vec::from_iter(rows));
        Ok(if results.iter().all(Result::is_ok) { ExitCode::SUCCESS } else { Exit::Failed.into() })
    }
}
