//! Roll-out outcomes that the runtime counts itself, from the variants that an app's response names.
//!
//! ```text
//!   response, "checkout=on" --observe--> tallies of this process --once a second, while there are any--> Flags::report
//! ```
//!
//! Only flags with a roll-out under way are counted, and only variants that they have, so there are never more tallies than the
//! store has variants, whatever an app names.

use super::{Flags, rollout::Tally};
use outrigger_kernel::Deadline;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

/// How often observed outcomes are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long one report may take.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many evaluations are remembered for calls that may end without a response.
const SERVED_MAX: usize = 16_384;

impl Flags {
    /// Counts a successful or failed call whose response named the variants in `served`: `flag=variant, flag=variant`.
    /// Reads memory only: an app that was served a flag has evaluated it here, so the flags are cached.
    pub fn observe(self: &Arc<Self>, served: &str, succeeded: bool) {
        let Some(running) = self.running.get() else { return };
        let flags = running.set.load();
        let now = self.store.space().now();
        let mut observed = self.observed.lock();
        for (name, variant) in served.split(',').filter_map(|pair| pair.trim().split_once('=')) {
            let Some(document) = flags.get(name).map(|flag| &flag.document) else { continue };
            let compared = document.rollout.as_ref().is_some_and(|plan| plan.is_under_way(now));
            if !compared || !document.variants.contains_key(variant) {
                continue;
            }
            let of_flag = observed.tallies.entry(name.to_owned()).or_default();
            let tally = of_flag.entry(variant.to_owned()).or_default();
            if succeeded {
                tally.succeeded += 1;
            } else {
                tally.failed += 1;
            }
        }

        if !observed.tallies.is_empty() && !std::mem::replace(&mut observed.reporting, true) {
            let reporting = report_observed(Arc::downgrade(self));
            drop(self.store.space().world().spawn("outcomes of flags", Box::pin(reporting)));
        }
    }

    /// Remembers that the handler of a call in this trace has been served a variant. Returns whether the flag's variants are compared.
    pub(crate) fn note_served(&self, trace_id: u128, name: &str, variant: &str) -> bool {
        let Some(running) = self.running.get() else { return false };
        let flags = running.set.load();
        let plan = flags.get(name).and_then(|flag| flag.document.rollout.as_ref());
        if plan.is_none_or(|plan| !plan.is_under_way(self.store.space().now())) {
            return false;
        }
        let served = &mut self.observed.lock().served;
        if served.len() == SERVED_MAX {
            served.pop_front();
        }
        served.push_back((trace_id, format!("{name}={variant}")));
        true
    }

    /// Counts a call that has ended without a response against the variants that its handler has been served.
    pub(crate) fn observe_unanswered(self: &Arc<Self>, trace_id: u128) {
        let mut observed = self.observed.lock();
        let of_call = observed.served.iter().filter(|(id, _)| *id == trace_id);
        let variants = BTreeSet::from_iter(of_call.map(|(_, variant)| variant.clone()));
        observed.served.retain(|(id, _)| *id != trace_id);
        drop(observed);
        variants.iter().for_each(|variant| self.observe(variant, false));
    }

    /// Takes the outcomes to report. The reporting task ends when there are none.
    fn take_observed(&self) -> BTreeMap<String, BTreeMap<String, Tally>> {
        let mut observed = self.observed.lock();
        let tallies = std::mem::take(&mut observed.tallies);
        observed.reporting = !tallies.is_empty();
        tallies
    }
}

/// Reports observed outcomes, until there are none.
async fn report_observed(flags: Weak<Flags>) {
    loop {
        let Some(world) = flags.upgrade().map(|flags| Arc::clone(flags.store.space().world()))
        else {
            return;
        };
        world.sleep(REPORT_INTERVAL).await;

        let Some(flags) = flags.upgrade() else { return };
        let tallies = flags.take_observed();
        if tallies.is_empty() {
            return;
        }
        for (name, reported) in tallies {
            let deadline = Deadline::after(&*world, REPORT_TIMEOUT);
            if let Err(error) = flags.report(&name, &reported, deadline).await {
                // Lost outcomes are harmless; the next calls bring more.
                tracing::debug!(flag = name, %error, "outcomes could not be reported");
            }
        }
    }
}
