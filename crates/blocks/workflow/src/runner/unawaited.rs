//! Activities that their run has started and has not waited for. They run all the same, unless the instance is terminated.
//!
//! The history may be replaced or purged by then. So the run's last commit turns each queued activity into a request like those of
//! other apps (`remote.rs`), and marks all its requests as wanted. So it does with a running activity, whose request inherits its
//! claim. The end of that activity is still reported to the instance, which passes it on.

use super::{commit::Commit, state::Runner};
use crate::{
    events::{activity_of, decoded},
    hub::{Report, Signal},
    record::{Claim, Instance},
    tables::{Caller, Mark, unawaited_mark},
    turn::{self, Turn},
};
use outrigger_keyspace::{Level, Record, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use std::{collections::BTreeSet, time::Duration};

/// A mark is deleted with its request. It expires in case another app has answered the request just before.
const MARK_LIFETIME: Duration = Duration::from_secs(366 * 86_400);

impl Runner {
    /// Adds that to `commit`. `run` is the record before its end, and `last_events` are those of its last turn.
    pub(super) fn detach_activities(
        &self,
        mut run: Instance,
        last_events: &[HistoryEvent],
        commit: &mut Commit,
    ) -> Result<(), StoreFault> {
        self.release_claims(&mut run, commit);
        let mut unfinished = BTreeSet::from_iter(run.activities.iter().copied());
        for new in self.inbox.events.iter().chain(&self.results).filter(|new| new.run == run.run) {
            if let Some(number) = activity_of(&new.event) {
                unfinished.remove(&number);
            }
        }

        // An activity can still run here although its claim was taken away.
        let running = self.hub.activities.in_flight(&self.keys.instance, &run.run);
        run.claims.extend(self.hub.ownership.session().map(|session| Claim {
            session,
            since_us: self.hub.now_us(),
            activities: Vec::from_iter(running),
        }));

        let caller = Caller::of(&self.keys, &run.run);
        let expires_at = Some(self.hub.space.now().plus(MARK_LIFETIME));
        let mark = |number: &i32| Write::Put {
            key: unawaited_mark(caller.request_id(*number)),
            value: Mark {}.encode_record(),
            expires_at,
        };
        commit.writes.extend(unfinished.iter().map(mark));

        let turn = Turn { record: run, events: last_events.to_vec(), ..Turn::default() };
        self.with_context(|context| {
            for event in context.past.iter().map(decoded).chain(last_events.iter().cloned().map(Ok))
            {
                let event = event?;
                let is_own =
                    event.router.as_ref().is_none_or(|router| router.target_app_id.is_none());
                if matches!(event.event_type, Some(EventType::TaskScheduled(_)))
                    && is_own
                    && unfinished.remove(&event.event_id)
                {
                    let mut request =
                        turn::remote(context, &turn, self.keys.engine.clone(), &event);
                    let claim = turn
                        .record
                        .claims
                        .iter()
                        .find(|claim| claim.activities.contains(&event.event_id));
                    request.message.claim = claim.map(|claim| Claim {
                        session: claim.session.clone(),
                        since_us: claim.since_us,
                        activities: vec![event.event_id],
                    });
                    request.message.is_claim_inherited = claim.is_some();
                    commit.outgoing.push(request);
                }
            }
            Ok(())
        })
    }

    /// Tells the requests of activities that have outlived their run how those have ended.
    pub(super) async fn pass_on_reports(&mut self) -> Result<(), StoreFault> {
        let is_over =
            |run: &str| self.record().is_none_or(|record| record.has_ended() || record.run != run);
        // After a retry the run goes on, but still gets the result from the request.
        let is_requested = |run: &str, number: i32| {
            self.record().is_some_and(|record| {
                record.run == run && record.remote_activities.contains(&number)
            })
        };
        let results = self.inbox.events.iter().filter(|new| is_over(&new.run)).chain(&self.results);
        let results =
            results.filter_map(|new| Some((&new.run, activity_of(&new.event)?, Some(new))));
        let is_restarted = |run: &str, number: i32| {
            self.hub.activities.in_flight(&self.keys.instance, run).contains(&number)
        };
        let losses = self
            .losses
            .iter()
            .filter(|(run, number)| !is_restarted(run, *number))
            .map(|(run, number)| (run, *number, None));
        let reports: Vec<Report> = results
            .chain(losses)
            .filter(|(run, number, _)| is_over(run) || is_requested(run, *number))
            .map(|(run, number, result)| Report {
                run: run.clone(),
                number,
                result: result.map(|result| result.event.clone()),
                is_late: true,
                is_unknown: result.is_some_and(|result| result.is_unknown),
            })
            .collect();
        if reports.is_empty() {
            return Ok(());
        }

        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        for report in reports {
            let run = report.run.clone();
            let number = Some(report.number);
            let request = Caller::of(&self.keys, &report.run).request_id(report.number);
            if snapshot.get(&unawaited_mark(request.clone())).await?.is_some() {
                self.hub.signal(&request, Signal::Activity(report));
                self.results
                    .retain(|result| result.run != run || activity_of(&result.event) != number);
            }
        }
        Ok(())
    }
}
