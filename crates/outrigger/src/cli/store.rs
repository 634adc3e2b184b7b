//! The store that an operator's command works on. The command joins the processes that share it, or else opens it.

use outrigger_backups::{FORMAT_FILE, refuse_unfinished_restore};
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
    output::OutputArgs,
};
use outrigger_coordination::{RegisteredProcess, Registry};
use outrigger_kernel::{AppName, StorageName};
use outrigger_keyspace::Space;
use outrigger_node::left_out::store_database;
use outrigger_settings::{data_dir, flags::Flags, node::StoreDatabase};
use std::{collections::BTreeSet, path::PathBuf, time::Duration};

/// How long a runtime that takes the folder over from this process waits for the handover.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// The data folder that a command works on.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct DataArgs {
    /// Data folder [default: that of `outrigger run`].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

impl DataArgs {
    pub(super) fn folder(&self, context: &Context) -> Result<PathBuf, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let named = self.data_dir.as_deref().or_else(|| layers.text("data.dir"));
        data_dir::choose(named, &context.environment)
    }

    /// The PostgreSQL store from the settings, if they name one and `--data-dir` is not given.
    pub(super) fn database(&self, context: &Context) -> Result<Option<StoreDatabase>, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let settled =
            self.data_dir.is_none().then(|| store_database(&layers, &context.environment));
        settled.flatten().transpose()
    }

    /// Like [`DataArgs::database`], for a command that creates nothing. If the folder of `--data-dir` has no data, it is
    /// that of the runtime that holds the database.
    pub(super) fn held_database(
        &self,
        context: &Context,
    ) -> Result<Option<StoreDatabase>, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        let folder = self.folder(context)?;
        if self.data_dir.is_some() && folder.join(FORMAT_FILE).exists() {
            return Ok(None);
        }
        let database = store_database(&layers, &context.environment).transpose()?;
        Ok(database.map(|database| database.beside(&folder)))
    }

    /// Whether the settings name a store that is not in the data folder.
    pub(super) fn is_elsewhere(&self, context: &Context) -> Result<bool, Failure> {
        let (layers, _) = Flags::default().layers_in(context)?;
        Ok(layers.text("data.store").is_some())
    }

    /// The processes in `registry` that may be running.
    pub(super) async fn running(
        &self,
        registry: &Registry,
        context: &Context,
    ) -> Result<Vec<RegisteredProcess>, Failure> {
        let folder = match self.held_database(context)? {
            Some(database) => database.folder,
            None => self.folder(context)?,
        };
        outrigger_membership::peers::running(&folder, registry, context.world.clone())
            .await
            .map_err(store_failed)
    }

    /// Refuses a command while an app of `space` is running that it would pull the data from under.
    pub(super) async fn check_stopped(
        &self,
        space: &Space,
        is_affected: impl Fn(AppName<'_>) -> bool,
        context: &Context,
    ) -> Result<(), Failure> {
        let processes = self.running(&Registry::new(space.clone()), context).await?;
        let apps = processes
            .iter()
            .flat_map(|process| &process.apps)
            .map(|app| AppName::new(&app.namespace, &app.id));
        let names =
            BTreeSet::from_iter(apps.filter(|app| is_affected(*app)).map(AppName::storage_name));
        if names.is_empty() {
            return Ok(());
        }
        let what = format!("these apps are running: {}", Vec::from_iter(names).join(", "));
        Err(Failure::new("OUTR-0048", Exit::Usage, what).help("stop them first"))
    }

    /// Refuses a command that a running runtime of a release before 0.4 would ignore.
    pub(super) async fn check_upgraded(
        &self,
        store: &Space,
        context: &Context,
    ) -> Result<(), Failure> {
        let registry = Registry::new(store.clone());
        let earlier = registry.without_isolation().await.map_err(store_failed)?;
        if earlier.is_empty() {
            return Ok(());
        }

        let running = self.running(&registry, context).await?;
        let Some(process) = running.iter().find(|process| earlier.contains(&process.instance.id))
        else {
            return Ok(());
        };
        let apps = Vec::from_iter(process.apps.iter().map(|app| &*app.id)).join(", ");
        let what = format!(
            "the runtime of {apps} (process {}) is of a release that lacks this feature",
            process.instance.pid
        );
        Err(Failure::new("OUTR-0048", Exit::Usage, what)
            .help("upgrade all nodes and runtimes of the store first"))
    }

    /// Runs `work` on the store.
    pub(super) async fn with_store<T>(
        &self,
        context: &Context,
        work: impl AsyncFnOnce(&Space) -> T,
    ) -> Result<T, Failure> {
        let shared = match self.held_database(context)? {
            Some(database) => {
                outrigger_node::share_database(&database, context.world.clone()).await?
            }
            None => {
                let folder = self.folder(context)?;
                refuse_unfinished_restore(&folder)?;
                if !folder.join(FORMAT_FILE).exists() {
                    let what = format!("there is no data in {}", folder.display());
                    return Err(Failure::new("OUTR-0022", Exit::NotFound, what)
                        .help("run this where the store is, and name its folder with --data-dir"));
                }
                outrigger_node::share(&folder, context.world.clone()).await?
            }
        };

        let space = outrigger_node::space_of(shared.clone(), context.world.clone());
        let done = Box::pin(work(&space)).await;
        shared.close(GRACE).await;
        Ok(done)
    }
}

/// The store that a command works on, and the form of its output.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CommonArgs {
    #[command(flatten)]
    pub(super) data: DataArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// Enters the command in the audit trail, with the name of the user who runs it.
pub(super) async fn audit(space: &Space, operation: &str, context: &Context) {
    let user = context
        .environment
        .get("SUDO_USER")
        .or(context.environment.get("USER"))
        .unwrap_or("unknown");
    let request = format!("outrigger {}", context.line);
    outrigger_console::record_action(
        space,
        &format!("user {user}"),
        StorageName::default(),
        operation,
        request,
    )
    .await;
}

/// Refuses a deletion that was not confirmed with `--yes`.
pub(super) fn check_confirmed(is_confirmed: bool, what: String) -> Result<(), Failure> {
    if is_confirmed {
        Ok(())
    } else {
        Err(Failure::new("OUTR-0001", Exit::Usage, what).help("confirm that with --yes"))
    }
}

pub(super) fn store_failed(fault: impl std::fmt::Display) -> Failure {
    Failure::new("OUTR-0036", Exit::Unavailable, "the store cannot be used").why(fault)
}
