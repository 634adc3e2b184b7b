//! The entry `adopts` of a state store or a cache.

use super::{
    is_cache,
    outbox::{PUBSUB, TOPIC},
};
use outrigger_resources::{Component, Issue};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Spec},
};

/// The entry, unless another component has the same queue: each would pass on the other's work, to its own destination. This goes by
/// the documents, since an outbox begins to publish as soon as it is built.
pub(super) fn read(assembly: &Assembly<'_>, spec: &Spec<'_>) -> Result<Option<Adopts>, Issue> {
    let Some(adopts) = Adopts::read(&spec.settings)? else { return Ok(None) };
    let own = spec.component;
    let has_other_destination = |other: &Component| {
        if is_cache(own) {
            return is_cache(other);
        }
        other.entry(TOPIC).is_some()
            && [PUBSUB, TOPIC].iter().any(|entry| other.literal(entry) != own.literal(entry))
    };
    let has_the_queue = |other: &Component| {
        let former = other.literal(Adopts::SETTING).and_then(Adopts::parse);
        other.head.name == adopts.name || former.is_some_and(|it| it.name == adopts.name)
    };
    let mut others = assembly.declared.iter().filter(|other| other.head.name != spec.name);
    match others.find(|other| has_the_queue(other) && has_other_destination(other)) {
        Some(other) => {
            let why = format!(
                "the component {} passes on the work of {} too",
                other.head.name, adopts.name
            );
            Err(spec.settings.unusable(Adopts::SETTING, &why))
        }
        None => Ok(Some(adopts)),
    }
}
