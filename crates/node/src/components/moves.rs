//! Records that an app uses the external system of a component. For a [stand-in](super::stand_in), that is a move.
//!
//! Only a start while no other app runs makes a move, because any of them could keep writing to the embedded store. One that is
//! missed runs into the [fence](crate::engines::fence). Each app that has had the stand-in checks once what is
//! [left behind](super::left_behind).

use super::{
    backend::{self, Choice},
    choices::{
        DataError, RecordError, asks_to_move, choose_external, folder_line, is_embedded,
        is_state_store, moved_line, wait_for_store,
    },
    left_behind,
    unrecorded::Unrecorded,
};
use crate::{
    Node,
    engines::{FOLDER_HELD, fence::has_moved},
    other_runtimes::any_runs_elsewhere,
};
use outrigger_changes::{
    Facts, Occasion, Plan, Setup,
    moves::{Move, Obstacle, Stage},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::RegistryError;
use outrigger_keyspace::{CommitError, Space, StoreFault, TransactError};
use outrigger_resources::Component;
use outrigger_server::factory::{Backend, unusable};
use outrigger_telemetry::logging::NOTICE;
use std::time::Duration;

/// How long a registered runtime must be silent before a move goes ahead without it.
const GONE_AFTER: Duration = Duration::from_secs(10);

impl Node {
    /// Waits until a component that this process serves from the embedded store has moved. Returns why the process has to end.
    pub async fn until_component_moves(&self) -> Failure {
        let name = self.engines.fence.until_moved().await;
        Failure::new("OUTR-0029", Exit::StoreFailed, has_moved(name))
            .why("it was served from the embedded store, which has refused this runtime since the move")
            .help("start this runtime again, with the same resource files as the others")
    }
}

/// Records that an app is about to use the external systems of `components`. A command such as `state copy` does not.
pub(crate) async fn record_external(
    node: &Node,
    components: &[Unrecorded],
    occasion: Occasion,
) -> Result<(), Failure> {
    // Brokers come first: their refusal asks the user to run the apps again.
    let (stores, brokers): (Vec<_>, Vec<_>) =
        components.iter().partition(|candidate| is_state_store(&candidate.component));
    for unrecorded in brokers.into_iter().chain(stores) {
        match node.engines.space(Backend::Engine) {
            Ok(space) => {
                let is_leaving = unrecorded.has_left_stand_in;
                let recording = Recording { node, space: &space, unrecorded, occasion, is_leaving };
                Box::pin(recording.run()).await?;
            }
            // Without a record, the store's other runtimes would go on with the embedded store.
            Err(failure) if is_out_of_reach(&failure) && may_be_move(&unrecorded.component) => {
                return Err(failure);
            }
            Err(_) => {}
        }
    }
    Ok(())
}

/// The recording of one component, which may take several attempts.
struct Recording<'a> {
    node: &'a Node,
    space: &'a Space,
    unrecorded: &'a Unrecorded,
    occasion: Occasion,
    /// Whether the app is leaving a stand-in. It stays set if an attempt fails after it has made the move.
    is_leaving: bool,
}

/// Why an attempt has ended early.
enum Setback {
    Refused(Failure),
    /// It is not known whether other apps run.
    Registry(RegistryError),
    Store(RecordError),
}

impl Recording<'_> {
    async fn run(mut self) -> Result<(), Failure> {
        let Self { node, unrecorded: Unrecorded { component, .. }, occasion, .. } = self;
        loop {
            match Box::pin(self.attempt()).await {
                Ok(()) => return Ok(()),
                Err(Setback::Refused(failure)) => return Err(failure),
                Err(Setback::Registry(
                    error @ (RegistryError::TooMany | RegistryError::Store(StoreFault::Damaged(_))),
                )) => return Err(unusable(component, &error)),
                Err(Setback::Registry(error)) => wait_for_store(node, component, error).await,
                Err(Setback::Store(error)) if !may_be_move(component) || is_full(&error) => {
                    // External components work without the store. The next start or reload tries again.
                    let name = &component.head.name;
                    tracing::warn!(%error, "cannot record in the store that {name} is served by an external system");
                    return Ok(());
                }
                Err(Setback::Store(error)) if occasion != Occasion::Start || is_damage(&error) => {
                    return Err(unusable(component, &error));
                }
                // After a move without a record, the nodes that start later would be refused.
                Err(Setback::Store(error)) => wait_for_store(node, component, error).await,
            }
        }
    }

    async fn attempt(&mut self) -> Result<(), Setback> {
        let Unrecorded { component, app, .. } = self.unrecorded;
        let may_move = self.occasion == Occasion::Start && asks_to_move(component);
        let mut choice = self.choose_external(false).await?;
        if matches!(choice, Choice::Embedded) && may_move {
            choice = self.move_if_alone().await?;
        }
        if matches!(choice, Choice::Embedded) {
            let obstacle =
                if asks_to_move(component) { Obstacle::AppsRun } else { Obstacle::NotAsked };
            return self.admit(obstacle).map(drop).map_err(Setback::Refused);
        }

        if self.is_leaving {
            Box::pin(self.check_after_move()).await?;
        }

        let folder = self.node.engines.served_externally();
        folder.remember(&folder_line(component));
        if self.is_leaving {
            folder.remember(&moved_line(component, app));
        }
        Ok(())
    }

    /// Returns the recorded choice.
    async fn move_if_alone(&mut self) -> Result<Choice, Setback> {
        let has_others = any_runs_elsewhere(self.node, &|_| true, GONE_AFTER).await;
        let is_alone = !has_others.map_err(Setback::Registry)?;
        if is_alone {
            Box::pin(self.check_before_move()).await.map_err(Setback::Refused)?;
        }
        self.is_leaving = true;
        // The record is read again in any case: the runtime that answers may just have made the move.
        self.choose_external(is_alone).await
    }

    async fn choose_external(&self, may_move: bool) -> Result<Choice, Setback> {
        let choosing = choose_external(self.space, &self.unrecorded.component, may_move);
        Box::pin(choosing).await.map_err(Setback::Store)
    }

    /// Fails if the move, which is not recorded yet, would leave something behind.
    async fn check_before_move(&self) -> Result<(), Failure> {
        let found = left_behind::find(self.space, self.unrecorded, Stage::BeforeMove).await;
        match found.map_err(|error| unusable(&self.unrecorded.component, &error))? {
            Some(left) => self.admit(Obstacle::Leaves(left, Stage::BeforeMove)).map(drop),
            None => Ok(()),
        }
    }

    /// The same once the move is recorded: a missed runtime could write until then, and another app may have made the move.
    async fn check_after_move(&self) -> Result<(), Setback> {
        let found = left_behind::find(self.space, self.unrecorded, Stage::AfterMove).await;
        let Some(left) = found.map_err(Setback::Store)? else { return Ok(()) };
        let plan =
            self.admit(Obstacle::Leaves(left, Stage::AfterMove)).map_err(Setback::Refused)?;
        for step in &plan.steps {
            tracing::warn!(target: NOTICE, "{step}");
        }
        Ok(())
    }

    /// Asks the planner whether the move may go ahead despite `obstacle`.
    fn admit(&self, obstacle: Obstacle) -> Result<Plan, Failure> {
        let app = self.node.changing(self.unrecorded.app.name(), None);
        let facts = Facts { moves: vec![self.unrecorded.as_move(obstacle)], ..app.facts() };
        let plan = outrigger_changes::plan(&Setup::default(), &Setup::default(), &facts);
        plan.admit(app.name.id(), self.occasion).map_err(|step| step.failure(self.occasion))?;
        Ok(plan)
    }
}

impl Unrecorded {
    fn as_move(&self, obstacle: Obstacle) -> Move {
        Move { component: self.component.clone(), app: self.app.clone(), obstacle }
    }

    /// What a start would find in the way of a move, if the component needs one. It writes nothing.
    pub(crate) async fn preview(&self, node: &Node) -> Result<Option<Move>, Failure> {
        let component = &self.component;
        let space = node.engines.space(Backend::Engine)?;
        let stage = match is_embedded(&space, component).await? {
            true if !asks_to_move(component) => return Ok(Some(self.as_move(Obstacle::NotAsked))),
            true => Stage::BeforeMove,
            false if self.has_left_stand_in => Stage::AfterMove,
            false => return Ok(None),
        };

        if stage == Stage::BeforeMove {
            let has_others = any_runs_elsewhere(node, &|_| true, GONE_AFTER).await;
            if has_others.map_err(|error| unusable(component, &error))? {
                return Ok(Some(self.as_move(Obstacle::AppsRun)));
            }
        }

        let found = Box::pin(left_behind::find(&space, self, stage)).await;
        match found {
            Ok(left) => Ok(left.map(|left| self.as_move(Obstacle::Leaves(left, stage)))),
            // The copy is known by a mark in the database, which a dry run does not read through another program.
            Err(TransactError::Refused(error @ DataError::External(_))) => {
                let name = &component.head.name;
                tracing::warn!(target: NOTICE, "the copy of {name} is not checked: {error}");
                Ok(None)
            }
            Err(error) => Err(unusable(component, &error)),
        }
    }
}

fn is_full(error: &RecordError) -> bool {
    matches!(error, TransactError::Commit(CommitError::Full(_)))
}

fn is_damage(error: &RecordError) -> bool {
    matches!(
        error,
        TransactError::Corrupt(_)
            | TransactError::Refused(DataError::Store(StoreFault::Damaged(_)))
    )
}

/// Whether a store that cannot be opened may be in use by others.
fn is_out_of_reach(failure: &Failure) -> bool {
    failure.code() == FOLDER_HELD || matches!(failure.exit(), Exit::Unavailable)
}

fn may_be_move(component: &Component) -> bool {
    asks_to_move(component) && backend::is_late_addition(&component.type_name)
}
