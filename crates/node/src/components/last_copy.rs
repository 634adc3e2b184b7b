//! Refuses the [move](super::stand_in) of a state store that was written to after its last `state copy`.
//!
//! The copy notes the watermark at which it began. A start compares that only after it has recorded the move: the
//! [fence](crate::engines::fence) is then closed, so the comparison misses no write, and one more copy is enough.

use super::{backend::Backend, stand_in};
use crate::{Node, leftovers::LEFT_BEHIND, settings::app::AppSettings};
use outrigger_command::failure::{Exit, Failure};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Table, Write};
use outrigger_resources::{Body, Component, type_catalog::Block};
use outrigger_state::{Store, Watermark};

/// By a component's name and type: the watermark of its embedded data when its last copy began. It is deleted after the move.
const COPIED_AT: Table<(String, String), Watermark> = Table::new(0x1501);

/// A copy of a stand-in's data to its external system, while that is under way.
#[derive(Debug)]
pub struct CopyForMove {
    space: Space,
    note: Write,
}

impl CopyForMove {
    /// Notes that the copy is complete.
    pub async fn finish(self) -> Result<(), Failure> {
        self.space.write(vec![self.note]).await.map(drop).map_err(|error| not_noted(error.into()))
    }
}

impl Node {
    /// To be called before the embedded data of the state store `name` is copied to the component of that name. `None` unless the
    /// component has yet to move.
    pub async fn begin_copy_for_move(
        &self,
        app: &AppSettings,
        name: &str,
    ) -> Result<Option<CopyForMove>, Failure> {
        let loaded = self.resources.read(&app.resources);
        let component = loaded.resources.iter().find_map(|resource| match &resource.body {
            Body::Component(it) if it.head.name == name && is_state_store(it) => Some(it),
            _ => None,
        });
        let Some(component) = component else { return Ok(None) };
        let space = self.engines.space(Backend::Engine)?;
        if !stand_in::is_embedded(&space, component).await?
            && noted(&space, component).await.map_err(not_noted)?.is_none()
        {
            return Ok(None);
        }
        let watermark = Store::new(space.clone(), name).watermark().await.map_err(not_noted)?;
        let key = COPIED_AT.key(&stand_in::key(component));
        let note = Write::Put { key, value: watermark.encode_record(), expires_at: None };
        Ok(Some(CopyForMove { space, note }))
    }
}

/// Whether the move of `component`, which is recorded, leaves no write behind that its copy has missed. If so, it is never checked again.
pub(super) async fn accept(
    node: &Node,
    space: &Space,
    component: &Component,
) -> Result<bool, StoreFault> {
    let Some(copied_at) = noted(space, component).await? else { return Ok(true) };
    let store = Store::new(space.clone(), &component.head.name);
    if !node.settings.allows_leftovers && store.watermark().await?.is_past(copied_at) {
        return Ok(false);
    }
    space.write(vec![Write::Delete { key: COPIED_AT.key(&stand_in::key(component)) }]).await?;
    Ok(true)
}

/// The refusal of a move that was not [accepted](accept).
pub(super) fn outdated(component: &Component) -> Failure {
    let name = &component.head.name;
    let what = format!("the embedded data of {name} has changed since it was copied");
    Failure::new(LEFT_BEHIND, Exit::Failed, what)
        .why("an app ran during or after `outrigger state copy`; the embedded store now takes no more writes")
        .help(format!(
            "run `outrigger state copy embedded:{name} {name}` again, with --prune if keys were deleted, and start again"
        ))
        .help("or start with --allow-leftovers, to go on without those changes")
}

async fn noted(space: &Space, component: &Component) -> Result<Option<Watermark>, StoreFault> {
    let key = COPIED_AT.key(&stand_in::key(component));
    let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
    Ok(value.map(|it| COPIED_AT.decode(it.bytes)).transpose()?)
}

fn is_state_store(component: &Component) -> bool {
    Block::of(&component.type_name) == Some(Block::State)
}

fn not_noted(fault: StoreFault) -> Failure {
    Failure::new("OUTR-0030", Exit::Failed, "the copy cannot be noted in the embedded store")
        .why(fault)
}
