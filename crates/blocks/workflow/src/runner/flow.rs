//! Puts an instance under the [flow](crate::flow) of its workflow, before anything of it runs.
//!
//! That is usually part of its first commit. It takes a commit of its own if the start was scheduled, if the flow is newer than the
//! instance, and if the instance has ended before and is retried.

use super::{
    commit::Commit,
    state::{Next, Runner},
};
use crate::{
    events::start_among,
    flow::Rule,
    record::{Instance, START_TIMER, Stage, Standing},
};
use outrigger_keyspace::{StoreFault, Write};

impl Runner {
    /// Derives the instance's key, and queues it if its workflow has limits; `None` if that takes no commit.
    pub(super) async fn enter_flow(&mut self) -> Result<Option<Next>, StoreFault> {
        let Some(record) = self.record().filter(|record| record.may_enter_flow()) else {
            return Ok(None);
        };
        let rule = if self.is_unstored() {
            self.hub.rule_of(&self.keys.engine, &record.name).await?
        } else {
            self.hub.documents.flows.rule(&**self.hub.world(), &record.name).await?
        };
        match rule {
            Some(rule) => Box::pin(self.enter(&rule)).await,
            None => Ok(None),
        }
    }

    async fn enter(&mut self, rule: &Rule) -> Result<Option<Next>, StoreFault> {
        if !self.record().is_some_and(Instance::has_key) && !self.load_events().await? {
            return Ok(Some(Next::Again));
        }
        let Some(stored) = self.record() else { return Ok(None) };
        let mut standing = stored.standing_under(
            rule,
            &self.keys.engine,
            self.start_input(),
            self.arrival(stored),
        );
        if standing.stage() == Stage::Free && self.hub.directory().is_mapped(self.keys.engine.app())
        {
            standing.set_stage(Stage::Ungrouped);
        }
        if stored.flow.as_deref() == Some(&standing) {
            return Ok(None);
        }

        let mut record = Instance { flow: Some(Box::new(standing)), ..stored.clone() };
        let mut commit = Commit::default();
        if record.is_queued() {
            // It is due, and would wake the instance again and again.
            let start = record.timers.extract_if(.., |timer| timer.number == START_TIMER);
            commit.writes.extend(start.map(|timer| Write::Delete { key: self.keys.timer(timer) }));
        }

        if self.is_unstored() {
            if let Some(loaded) = &mut self.loaded {
                loaded.record = record;
            }
            return Ok(None);
        }
        commit.record = Some(record);
        self.commit(commit).await.map(|_| Some(Next::Again))
    }

    /// The input of a run that has had no turn, if its events are in memory.
    fn start_input(&self) -> Option<&str> {
        let events = self.loaded.as_ref()?.events.as_ref()?;
        start_among(&events.start)?.input.as_deref()
    }

    /// The time that decides the instance's position in its queue; `None` while its start is not due.
    fn arrival(&self, record: &Instance) -> Option<u64> {
        let now_us = self.hub.now_us();
        if record.timers.iter().any(|timer| timer.number == START_TIMER && timer.due_us > now_us) {
            None
        } else if self.is_unstored() || record.started_us > 0 || record.retries() > 0 {
            Some(self.hub.documents.flows.arrival(now_us))
        } else {
            Some(record.created_us.max(record.scheduled_us))
        }
    }

    /// Gives the instance that is being created what it inherits from the workflow that starts it.
    pub(super) fn inherit(&mut self, heritage: Option<Box<Standing>>) {
        if self.is_unstored()
            && let Some(loaded) = &mut self.loaded
        {
            loaded.record.flow = heritage;
        }
    }
}
