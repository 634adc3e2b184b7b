//! Declines work that no worker of this process has the code for. It is offered to the other processes, and stalls or
//! fails once all have declined it.

use super::{
    commit::Commit,
    state::{Next, Runner},
};
use crate::{
    events::activity_of,
    record::{Instance, Offer, TURN},
    turn::{self, Turn, refusal},
};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::ExecutionStalledEvent;

impl Runner {
    /// Declines the turn, with the reason for which it would stall. Returns `false` if nobody knows the workflow.
    pub(super) async fn decline_turn(
        &mut self,
        stall: Option<ExecutionStalledEvent>,
    ) -> Result<bool, StoreFault> {
        let Some(mut record) = self.record().cloned() else { return Ok(true) };
        let mut offer = record.withdraw(TURN).unwrap_or(Offer { number: TURN, ..Offer::default() });
        let is_last = self.hub.ownership.decline(&mut offer).await?;
        offer.stall = offer.stall.into_iter().chain(stall).reduce(refusal::more_informative);
        let stall = if is_last { offer.stall.clone() } else { None };
        if is_last && stall.is_none() {
            return Ok(false);
        }
        record.offers.push(offer);
        // The events of the turn may still be in the memory of this process alone.
        record.needs_turn = true;
        self.hold(record, stall).await.map(|()| true)
    }

    /// Commits `record`, whose turn has to wait, and marks it as stalled if there is a `stall`.
    pub(super) async fn hold(
        &mut self,
        record: Instance,
        stall: Option<ExecutionStalledEvent>,
    ) -> Result<(), StoreFault> {
        let is_news = |stall: &ExecutionStalledEvent| {
            !record.is_stalled || record.stall_reason != stall.description()
        };
        let turn = match stall.filter(is_news) {
            Some(stall) => self.with_context(|context| turn::stall(context, record, stall)),
            None if self.record() == Some(&record) => return Ok(()),
            None => Turn { record, ..Turn::default() },
        };
        let commit = Commit { is_fenced: !self.is_turn_offered(), ..Commit::default() };
        self.retries |= !self.save(turn, &[], commit).await?;
        Ok(())
    }

    /// Declines an activity that the workers do not know; `None` if there is none. If nobody knows it, the worker's
    /// failure is its result, unless it has begun before: then it waits for its code to return.
    pub(super) async fn decline_activity(&mut self) -> Result<Option<Next>, StoreFault> {
        let unknown = self.results.iter().position(|result| result.is_unknown);
        let (Some(at), Some(record)) = (unknown, self.record()) else { return Ok(None) };
        let mut record = record.clone();
        let result = &self.results[at];
        let number = activity_of(&result.event).unwrap_or_default();
        let is_awaited = result.run == record.run && record.activities.contains(&number);
        let mut offer = record.withdraw(number).unwrap_or(Offer { number, ..Offer::default() });
        let has_begun = record.interruptions.contains_key(&number);
        if !is_awaited || self.hub.ownership.decline(&mut offer).await? && !has_begun {
            self.results[at].is_unknown = false;
            return Ok(Some(Next::Again));
        }
        record.offers.push(offer);

        let session = self.hub.ownership.session();
        for claim in
            record.claims.iter_mut().filter(|claim| Some(&claim.session) == session.as_ref())
        {
            claim.activities.retain(|claimed| *claimed != number);
        }

        if self.commit(Commit { record: Some(record), ..Commit::default() }).await? {
            self.results.remove(at);
            self.retries = false;
        }
        Ok(Some(Next::Again))
    }
}
