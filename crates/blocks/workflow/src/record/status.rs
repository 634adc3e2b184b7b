//! What the record says about its instance.

use super::{
    instance::{Instance, Offer, START_TIMER},
    standing::{Lane, Stage},
};
use outrigger_proto::workflows::{OrchestrationStatus, TaskFailureDetails};

impl Instance {
    /// The status that clients see: the lifecycle state, or suspended or stalled until the instance has ended.
    #[must_use]
    pub fn status(&self) -> OrchestrationStatus {
        match self.state() {
            state if self.has_ended() => state,
            _ if self.is_suspended => OrchestrationStatus::Suspended,
            _ if self.is_stalled => OrchestrationStatus::Stalled,
            state => state,
        }
    }

    /// Whether the instance has reached a final status.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended_us > 0
    }

    /// Whether it is a durable function, or may turn out to be one in its first turn.
    pub(crate) fn may_be_function(&self) -> bool {
        self.is_function || self.started_us == 0
    }

    /// Whether the instance has work that no timer and no message stands for, so that a new owner must look at it.
    pub(crate) fn needs_owner(&self) -> bool {
        self.needs_worker() || !self.activities.is_empty() && !self.has_ended() && !self.is_queued()
    }

    /// Whether that work is for a worker of its own app.
    pub(crate) fn needs_worker(&self) -> bool {
        let is_scheduled = || self.timers.iter().any(|timer| timer.number == START_TIMER);
        let starts = self.is_new && !is_scheduled();
        let has_activities = self.activities.len() > self.remote_activities.len();
        (starts || self.needs_turn || self.is_stalled || has_activities)
            && !self.has_ended()
            && !self.is_queued()
    }

    /// The status as clients name it, such as `RUNNING`.
    pub(crate) fn status_name(&self) -> &'static str {
        let name = self.status().as_str_name();
        name.strip_prefix("ORCHESTRATION_STATUS_").unwrap_or(name)
    }

    /// The offer of the activity `number`, or of the [turn](crate::record::instance::TURN).
    pub(crate) fn offer(&self, number: i32) -> Option<&Offer> {
        self.offers.iter().find(|offer| offer.number == number)
    }

    /// Whether `other` is the same in all that decides who may take its offers. Otherwise the other processes are woken.
    pub(crate) fn has_same_offers(&self, other: &Self) -> bool {
        if self.offers != other.offers {
            return false;
        }
        self.offers.is_empty() || self.claims == other.claims && self.is_stalled == other.is_stalled
    }

    /// Removes and returns an offer.
    pub(crate) fn withdraw(&mut self, number: i32) -> Option<Offer> {
        self.offers.extract_if(.., |offer| offer.number == number).next()
    }

    pub(crate) fn lane(&self) -> Lane {
        self.flow.as_ref().map(|flow| flow.lane).unwrap_or_default()
    }

    pub(crate) fn stage(&self) -> Stage {
        self.flow.as_ref().map_or(Stage::Outside, |flow| flow.stage())
    }

    /// Whether it waits for a limit of its flow, so that nothing of it may run.
    pub(crate) fn is_queued(&self) -> bool {
        self.stage() == Stage::Queued
    }

    /// Whether its own key has been derived.
    pub(crate) fn has_key(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.key.is_some())
    }

    /// How often it has been retried.
    #[must_use]
    pub fn retries(&self) -> u32 {
        self.repair.as_ref().map_or(0, |repair| repair.retries)
    }

    /// Whether it has ended with a failure.
    pub(crate) fn has_failed(&self) -> bool {
        self.status() == OrchestrationStatus::Failed
    }

    /// Whether it has failed or is paused, and so can be retried.
    pub(crate) fn needs_repair(&self) -> bool {
        self.has_failed() || self.status() == OrchestrationStatus::Stalled && self.failure.is_some()
    }

    /// See [`Repair::gaps`](crate::Repair::gaps).
    pub(crate) fn gaps(&self) -> &[i32] {
        self.repair.as_ref().map_or(&[], |repair| &repair.gaps)
    }

    /// See [`Repair::unsent`](crate::Repair::unsent).
    pub(crate) fn unsent(&self) -> &[i32] {
        self.repair.as_ref().map_or(&[], |repair| &repair.unsent)
    }

    /// When it has ended, has paused with an error, or has begun to wait for an operator.
    pub(crate) fn halted_us(&self) -> Option<u64> {
        let paused_us = self.repair.as_ref().map_or(0, |repair| repair.paused_us);
        [self.ended_us, paused_us].into_iter().find(|time_us| *time_us > 0)
    }

    /// The time of its last failure or retry, whichever is later.
    pub(crate) fn failed_or_retried_us(&self) -> u64 {
        let retried_us = self.repair.as_ref().map_or(0, |repair| repair.retried_us);
        retried_us.max(self.halted_us().unwrap_or(0))
    }

    /// The failure that clients are shown. The SDKs would take a saga that waits for an operator for one that has failed.
    pub(crate) fn shown_failure(&self) -> Option<&TaskFailureDetails> {
        if self.has_ended() || self.is_stalled { self.failure.as_ref() } else { None }
    }

    /// Whether its history is in the archive. Events that have come for it since follow the pointer in the store.
    pub(crate) fn is_archived(&self) -> bool {
        self.archived.is_some()
    }
}

/// A status as the status index has it. `None` for completed instances, which are the majority and are not indexed.
pub(crate) fn listed(status: OrchestrationStatus) -> Option<u32> {
    let is_listed = status != OrchestrationStatus::Completed;
    is_listed.then_some(i32::from(status).cast_unsigned())
}
