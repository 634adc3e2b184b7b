//! The settings of an embedded broker that say what its topics keep, and where.

use super::{Brokers, has_placeholder};
use crate::{AnyBroker, Broker, ClaimCheck, KeepHandled};
use outrigger_command::failure::Failure;
use outrigger_kernel::StorageName;
use outrigger_resources::{Issue, Settings, spellings};
use outrigger_server::factory::{Assembly, Spec};
use std::{sync::Arc, time::Duration};

/// What an app asks of an embedded broker. The broker outlives a reload, so it must not get these from one that is refused.
struct BrokerChange {
    broker: Arc<Broker>,
    app: StorageName,
    group: String,
    /// Whether the group has a new name at each start.
    is_temporary: bool,
    handled: KeepHandled,
    dead_letters: Option<Duration>,
    claim_check: Option<ClaimCheck>,
}

impl BrokerChange {
    fn apply(self) {
        self.broker.keep_handled_for(&self.app, self.handled);
        self.broker.keep_dead_letters_for(&self.app, &self.group, self.dead_letters);
        self.broker.set_component_group(&self.app, &self.group);
        self.broker.set_temporary_group(&self.app, self.is_temporary.then_some(&self.group));
        self.broker.set_claim_check_for(&self.app, self.claim_check);
    }
}

/// Opens an embedded broker, and gives it its settings: at once, or if it is in use, when the reload is applied.
pub(super) fn embedded_broker(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    group: &str,
) -> Result<Arc<Broker>, Failure> {
    let settings = &spec.settings;
    let brokers = assembly.service::<Arc<dyn Brokers>>()?;
    let was_open = brokers.is_open(spec.backend, spec.name);
    let broker = brokers.open(spec.backend, spec.name)?;
    let change = BrokerChange {
        broker: Arc::clone(&broker),
        app: assembly.storage_name(),
        group: group.to_owned(),
        is_temporary: spec
            .component
            .entry("consumerID")
            .is_some_and(|entry| has_placeholder(entry, "{uuid}")),
        handled: handled_retention(settings)?,
        dead_letters: dead_letter_retention(settings)?,
        claim_check: spec.connect_if_named()?,
    };

    if assembly.previous.is_some() && was_open {
        assembly.on_use.push(Box::new(|| change.apply()));
    } else {
        // A broker that has just been opened soon deletes what nobody has asked it to keep.
        change.apply();
    }
    Ok(broker)
}

/// Gives `keepDeadLetters` to the copies that the store keeps of the dead letters of another system's `broker`.
pub(super) fn keep_copies(
    assembly: &mut Assembly<'_>,
    broker: &AnyBroker,
    settings: &Settings<'_>,
) -> Result<(), Failure> {
    let Some(copies) = broker.dead_letter_store() else { return Ok(()) };
    let change = BrokerChange {
        broker: Arc::clone(copies),
        app: assembly.storage_name(),
        group: String::new(),
        is_temporary: false,
        handled: KeepHandled::default(),
        dead_letters: dead_letter_retention(settings)?,
        claim_check: None,
    };

    if assembly.previous.is_some() {
        assembly.on_use.push(Box::new(|| change.apply()));
    } else {
        change.apply();
    }
    Ok(())
}

/// The mistakes in the settings of retention.
pub(super) fn issues(settings: &Settings<'_>, is_external: bool) -> Vec<Issue> {
    let of_handled = if is_external { None } else { handled_retention(settings).err() };
    of_handled.into_iter().chain(dead_letter_retention(settings).err()).collect()
}

fn handled_retention(settings: &Settings<'_>) -> Result<KeepHandled, Issue> {
    let time = settings.text("keepHandled").map(spellings::duration).transpose();
    let time = time.map_err(|_| settings.malformed("keepHandled", "a duration such as 24h"))?;
    let messages = settings.integer("keepHandledCount", 1..=i64::MAX)?;
    let messages = messages.and_then(|count| u64::try_from(count).ok());
    let bytes = settings.text("keepHandledSize").map(spellings::size).transpose();
    let bytes = bytes.map_err(|_| settings.malformed("keepHandledSize", "a size such as 1Gi"))?;

    // With only a count or size limit, messages are kept whatever their age.
    let is_bounded = messages.is_some() || bytes.is_some();
    let forever = if is_bounded { Duration::MAX } else { Duration::ZERO };
    Ok(KeepHandled {
        time: time.unwrap_or(forever),
        messages,
        bytes,
        newest_of: names(settings, "keepNewest").collect(),
    })
}

/// How long dead letters stay that nobody subscribes to; `None` for ever.
fn dead_letter_retention(settings: &Settings<'_>) -> Result<Option<Duration>, Issue> {
    const NAME: &str = "keepDeadLetters";
    match settings.text(NAME).map(spellings::duration) {
        None => Ok(None),
        Some(Ok(time)) if !time.is_zero() => Ok(Some(time)),
        // Zero is often meant as "no limit", and would delete them all.
        Some(_) => Err(settings.malformed(NAME, "a duration above zero, such as 720h")),
    }
}

/// The names that the setting `name` lists.
pub(super) fn names(settings: &Settings<'_>, name: &'static str) -> impl Iterator<Item = String> {
    let listed = settings.text(name).unwrap_or_default().split(',').map(str::trim);
    listed.filter(|one| !one.is_empty()).map(str::to_owned)
}
