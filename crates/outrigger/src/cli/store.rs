//! The store that an operator's command works on. The command joins the processes that share it, or else opens it.

use outrigger_command::{
    Context,
    failure::{Exit, Failure},
    output::OutputArgs,
};
use outrigger_keyspace::Space;
use outrigger_node::{
    backups::FORMAT_FILE,
    settings::{data_dir, flags::Flags, node::StoreDatabase},
};
use std::{path::PathBuf, time::Duration};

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
            self.data_dir.is_none().then(|| StoreDatabase::of(&layers, &context.environment));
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
        let database = StoreDatabase::of(&layers, &context.environment).transpose()?;
        Ok(database.map(|database| database.beside(&folder)))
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
        String::new(),
        operation,
        request,
    )
    .await;
}
