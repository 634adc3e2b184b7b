//! Makes all runtimes of a store agree on whether the embedded store stands in for a state store or broker.
//!
//! The first runtime that serves a component records its choice in the store, and the others follow it, whatever listens
//! by then. A record changes in one direction only: to the external system, by the entry `embedded: "false"`. So a copy of
//! that choice in the [data folder](super::served_externally) is never stale, and serves during an outage of the store.
//! Only a start while no other app runs makes that move, because any of them could keep writing to the embedded store.
//! One that is missed runs into the [fence](crate::engines::fence).
//!
//! A type that earlier releases served uses its server whenever that listens. Its record only prevents an empty stand-in.

use super::{
    Builder,
    backend::{self, Choice},
    last_copy, listens,
};
use crate::{
    Node,
    engines::{
        FOLDER_HELD,
        fence::{IS_EXTERNAL, has_moved},
    },
    leftovers::any_runs_elsewhere,
    logging::NOTICE,
    resources::is_in_dapr_home,
    settings::node::ComponentsMode,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::RegistryError;
use outrigger_events::is_broker_used;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{CommitError, Level, Space, StoreFault, TransactError, Tx};
use outrigger_resources::{
    Component,
    type_catalog::{self, Block, HostPort},
};
use outrigger_server::factory::{Backend, EMBEDDED, unusable};
use outrigger_state::{GetError, Store};
use std::{fmt::Display, time::Duration};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a registered runtime must be silent before a move goes ahead without it.
const GONE_AFTER: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Why it is not known whether the embedded store has data of a component.
#[derive(Debug, thiserror::Error)]
enum DataError {
    #[error(transparent)]
    State(#[from] GetError),
    #[error(transparent)]
    Store(#[from] StoreFault),
}

type RecordError = TransactError<DataError>;

impl Builder<'_> {
    /// What must serve `component`, whether or not its server listens.
    pub(super) async fn settled_choice(
        &self,
        component: &Component,
    ) -> Result<Option<Choice>, Failure> {
        let name = &component.head.name;
        let external = self.node.engines.served_externally();
        let is_open = self.node.settings.components == ComponentsMode::Auto
            && self.may_have_stand_in(component);
        if !self.keeps_first_choice(component) {
            // A part is never replaced by the embedded store, to which its whole would move real keys.
            let is_external = external.knows(name)
                || self.assembly.parts.contains(name)
                || is_open && self.is_only_external(component).await;
            return Ok(is_external.then_some(Choice::External));
        }
        if !is_open {
            return Ok(None);
        }
        if asks_to_move(component) || external.knows(&folder_line(component)) {
            return Ok(Some(Choice::External));
        }
        self.agree(component).await.map(Some)
    }

    /// Makes this process depend on the record that has chosen the embedded store for `component`, while that is in use.
    pub(super) fn fence(&mut self, component: &Component) {
        let engines = &self.node.engines;
        let name = &component.head.name;
        let record = [engines.home.prefix(), IS_EXTERNAL.key(&key(component))].concat();
        let stand_in = engines.fence.add(name, record.into());
        // Nothing looks it up here. The app's components only keep it alive.
        self.assembly.built.insert(name.clone(), stand_in);
    }

    /// Whether the store has yet to learn that the external system serves `component`.
    pub(super) fn needs_record(&self, component: &Component) -> bool {
        let is_auto = self.node.settings.components == ComponentsMode::Auto;
        (is_auto || self.keeps_first_choice(component) && self.node.feed().is_none())
            && self.may_have_stand_in(component)
            && !self.node.engines.served_externally().knows(&folder_line(component))
    }

    fn keeps_first_choice(&self, component: &Component) -> bool {
        backend::is_late_addition(&component.type_name) || self.has_companion_for(component)
    }

    fn may_have_stand_in(&self, component: &Component) -> bool {
        let addresses = type_catalog::addresses(component);
        let is_local = !addresses.is_empty() && addresses.iter().all(HostPort::is_loopback);
        matches!(Block::of(&component.type_name), Some(Block::State | Block::Pubsub))
            && backend::embedded_entry(component) != Some(true)
            && !self.offers.contains_key(&component.type_name)
            && (is_local
                || self.keeps_first_choice(component) && is_in_dapr_home(&component.origin))
    }

    /// At a reload, what serves `component` so far.
    fn choice_in_use(&self, component: &Component) -> Option<Choice> {
        let mut all = self.assembly.previous?.registered.iter();
        all.find(|it| it.name == component.head.name && it.type_name == component.type_name)
            .map(|it| choice(it.external))
    }

    /// Whether the store says that another runtime has used the external system, and has no data of `component` itself.
    async fn is_only_external(&self, component: &Component) -> bool {
        if self.choice_in_use(component).is_some() {
            return false;
        }
        let Ok(space) = self.node.engines.space(Backend::Engine) else { return false };
        let space = &space;
        let lookup = space.transact(deadline(space), |tx| async move {
            let recorded = tx.peek::<_, _, DataError>(&IS_EXTERNAL, &key(component)).await?;
            Ok::<_, RecordError>(recorded == Some(true) && !has_data(space, component).await?)
        });
        matches!(Box::pin(lookup).await, Ok((true, _)))
    }

    /// Follows the record, or makes it. A start waits for the store, because a guess could split the data.
    async fn agree(&self, component: &Component) -> Result<Choice, Failure> {
        let space = self.node.engines.space(Backend::Engine)?;
        loop {
            let has_server = !is_in_dapr_home(&component.origin)
                && type_catalog::addresses(component).iter().any(listens);
            let error = match Box::pin(choose_once(&space, component, has_server)).await {
                Ok(chosen) => return Ok(chosen),
                Err(error) => error,
            };
            if self.assembly.previous.is_some() || matches!(error, TransactError::Corrupt(_)) {
                return self.choice_in_use(component).ok_or_else(|| unusable(component, &error));
            }
            wait_for_store(self.node, component, error).await;
        }
    }
}

impl Node {
    /// Waits until a component that this process serves from the embedded store has moved. Returns why the process has to end.
    pub async fn until_component_moves(&self) -> Failure {
        let name = self.engines.fence.until_moved().await;
        Failure::new("OUTR-0029", Exit::StoreFailed, has_moved(name))
            .why("it was served from the embedded store, which has refused this runtime since the move")
            .help("start this runtime again, with the same resource files as the others")
    }
}

async fn wait_for_store(node: &Node, component: &Component, error: impl Display) {
    let name = &component.head.name;
    tracing::warn!(target: NOTICE, "waiting for the store, which records where {name} has its data: {error}");
    node.world.sleep(RETRY_PAUSE).await;
}

/// When an app begins to use its components.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Occasion {
    Start,
    Reload,
}

/// Records that an app is about to use the external systems of `components`. A command such as `state copy` does not.
pub(crate) async fn record_external(
    node: &Node,
    components: &[Component],
    occasion: Occasion,
) -> Result<(), Failure> {
    for component in components {
        match node.engines.space(Backend::Engine) {
            Ok(space) => Box::pin(record_one(node, &space, component, occasion)).await?,
            // Without a record, the store's other runtimes would go on with the embedded store.
            Err(failure) if is_out_of_reach(&failure) && may_be_move(component) => {
                return Err(failure);
            }
            Err(_) => {}
        }
    }
    Ok(())
}

async fn record_one(
    node: &Node,
    space: &Space,
    component: &Component,
    occasion: Occasion,
) -> Result<(), Failure> {
    let name = &component.head.name;
    loop {
        let mut outcome = Box::pin(choose_external(space, component, false)).await;
        if matches!(occasion, Occasion::Start)
            && asks_to_move(component)
            && matches!(outcome, Ok(Choice::Embedded))
        {
            let is_alone = match any_runs_elsewhere(node, &|_| true, GONE_AFTER).await {
                Ok(has_others) => !has_others,
                Err(
                    error @ (RegistryError::TooMany | RegistryError::Store(StoreFault::Damaged(_))),
                ) => {
                    return Err(unusable(component, &error));
                }
                Err(error) => {
                    wait_for_store(node, component, error).await;
                    continue;
                }
            };
            // The record is read again in any case: the runtime that answers may just have made the move.
            outcome = Box::pin(choose_external(space, component, is_alone)).await;
        }
        let error = match outcome {
            Ok(Choice::External) => match Box::pin(last_copy::accept(node, space, component)).await
            {
                Ok(true) => {
                    node.engines.served_externally().remember(&folder_line(component));
                    return Ok(());
                }
                Ok(false) => return Err(last_copy::outdated(component)),
                Err(fault @ StoreFault::Damaged(_)) => return Err(unusable(component, &fault)),
                Err(fault) => RecordError::Refused(fault.into()),
            },
            Ok(Choice::Embedded) => return Err(not_moved(component)),
            Err(error) => error,
        };
        if !may_be_move(component) || matches!(error, TransactError::Commit(CommitError::Full(_))) {
            // External components work without the store. The next start or reload tries again.
            tracing::warn!(%error, "cannot record in the store that {name} is served by an external system");
            return Ok(());
        }
        if matches!(occasion, Occasion::Reload) || matches!(error, TransactError::Corrupt(_)) {
            return Err(unusable(component, &error));
        }
        // After a move without a record, the nodes that start later would be refused.
        wait_for_store(node, component, error).await;
    }
}

/// The recorded choice, which is made now if there is none. Earlier releases have left data, but no record.
async fn choose_once(
    space: &Space,
    component: &Component,
    has_server: bool,
) -> Result<Choice, RecordError> {
    let choosing = space.transact(deadline(space), |tx| async move {
        let key = key(component);
        if let Some((is_external, _)) = tx.get::<_, _, DataError>(&IS_EXTERNAL, &key).await? {
            return Ok::<_, RecordError>(is_external);
        }
        let is_external = has_server && !has_data(space, component).await?;
        tx.put(&IS_EXTERNAL, &key, &is_external, None);
        Ok(is_external)
    });
    let outcome = choosing.await;
    if matches!(outcome, Err(TransactError::Commit(CommitError::Full(_)))) {
        // The runtime must start without a record, so that data can be deleted.
        return Ok(choice(has_server && !has_data(space, component).await?));
    }
    Ok(choice(outcome?.0))
}

/// Records the external system, unless that is a move and `may_move` is false. Returns the recorded choice.
async fn choose_external(
    space: &Space,
    component: &Component,
    may_move: bool,
) -> Result<Choice, RecordError> {
    let choosing = space.transact(deadline(space), |tx| async move {
        if is_embedded_in(&tx, space, component).await? && !may_move {
            return Ok::<_, RecordError>(Choice::Embedded);
        }
        tx.put(&IS_EXTERNAL, &key(component), &true, None);
        Ok(Choice::External)
    });
    Ok(choosing.await?.0)
}

/// Whether `component` needs a move to reach its external system.
pub(super) async fn is_embedded(space: &Space, component: &Component) -> Result<bool, Failure> {
    let lookup = space
        .transact(deadline(space), |tx| async move { is_embedded_in(&tx, space, component).await });
    Box::pin(lookup).await.map(|(found, _)| found).map_err(|error| unusable(component, &error))
}

async fn is_embedded_in(
    tx: &Tx,
    space: &Space,
    component: &Component,
) -> Result<bool, RecordError> {
    Ok(match tx.get::<_, _, DataError>(&IS_EXTERNAL, &key(component)).await? {
        Some((is_external, _)) => !is_external,
        None => {
            backend::is_late_addition(&component.type_name) && has_data(space, component).await?
        }
    })
}

/// A broker without waiting events counts too, since other instances may still subscribe there.
async fn has_data(space: &Space, component: &Component) -> Result<bool, RecordError> {
    let name = component.head.name.as_str();
    if Block::of(&component.type_name) == Some(Block::State) {
        let page = Store::new(space.clone(), name).list("", None, 1).await;
        let page = page.map_err(|error| RecordError::Refused(error.into()))?;
        return Ok(!page.entries.is_empty() || page.next.is_some());
    }
    let snapshot = space.snapshot(Level::Linearizable).await?;
    is_broker_used(&*snapshot, name).await.map_err(|error| RecordError::Refused(error.into()))
}

fn not_moved(component: &Component) -> Failure {
    let name = &component.head.name;
    let reason = if asks_to_move(component) {
        "it cannot leave the embedded store while an app of that store is running"
    } else {
        "`outrigger run` keeps its data in the embedded store"
    };
    let failure = unusable(component, &reason)
        .help(format!("to use the embedded data, set the entry {EMBEDDED}: \"true\""));
    let last = "and start them with that entry set to \"false\"";
    if Block::of(&component.type_name) == Some(Block::State) {
        failure
            .help(format!("to move, stop all apps, run `outrigger state copy embedded:{name} {name}`, {last}"))
            .help("if their runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each during the copy")
    } else {
        failure
            .help(format!(
                "to move, let the subscribers handle the waiting events, stop all apps, {last}"
            ))
            .help(format!(
                "if delayed events are waiting, also add the entries adopts: \"embedded:{name}\" and waitForSubscribers: \"2m\""
            ))
    }
}

fn asks_to_move(component: &Component) -> bool {
    backend::embedded_entry(component) == Some(false)
}

/// Whether a store that cannot be opened may be in use by others.
fn is_out_of_reach(failure: &Failure) -> bool {
    failure.code() == FOLDER_HELD || matches!(failure.exit(), Exit::Unavailable)
}

fn may_be_move(component: &Component) -> bool {
    asks_to_move(component) && backend::is_late_addition(&component.type_name)
}

fn choice(is_external: bool) -> Choice {
    if is_external { Choice::External } else { Choice::Embedded }
}

pub(super) fn key(component: &Component) -> (String, String) {
    (component.head.name.clone(), component.type_name.to_ascii_lowercase())
}

fn folder_line(component: &Component) -> String {
    let (name, kind) = key(component);
    format!("{name} {kind}")
}

fn deadline(space: &Space) -> Deadline {
    Deadline::after(&**space.world(), STORE_TIMEOUT)
}
