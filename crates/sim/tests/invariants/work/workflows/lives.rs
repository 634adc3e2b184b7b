//! Follows every instance commit by commit, and checks that each change was asked for: no request touches what is not its
//! own.

use super::{
    Shop,
    clients::Kind,
    script::{APPS, Code, Step},
};
use crate::cluster::locked;
use outrigger_kernel::StorageName;
use outrigger_keyspace::KeyRange;
use outrigger_proto::workflows::OrchestrationStatus as Status;
use outrigger_workflow::{Found, Until, Workflows};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The first byte of the keys of workflows.
const TABLES: &[u8] = &[0x06];

/// What has been stored of a flow's instance, and when.
#[derive(Clone, Debug, Default)]
pub(super) struct Life {
    pub(super) appeared: Option<Duration>,
    pub(super) ended: Option<Duration>,
    /// When it was purged or replaced.
    pub(super) gone: Option<Duration>,
    pub(super) is_replaced: bool,
    pub(super) status: Option<Status>,
    pub(super) is_suspended: bool,
    /// The first step of its run.
    pub(super) run: usize,
    /// What its run needs a worker for.
    pub(super) awaits: Vec<String>,
}

impl Life {
    pub(super) fn is_stored(&self) -> bool {
        self.appeared.is_some() && self.gone.is_none()
    }

    pub(super) fn is_live(&self) -> bool {
        self.is_stored() && self.ended.is_none()
    }

    /// Whether it has been live at any moment since `since`.
    pub(super) fn was_live(&self, since: Duration) -> bool {
        self.appeared.is_some() && self.ended.is_none_or(|ended| ended >= since)
    }
}

impl Shop {
    pub(super) fn life(&self, flow: usize) -> Life {
        locked(&self.lives)[flow].clone()
    }

    pub(super) fn has_appeared(&self, flow: usize) -> bool {
        locked(&self.lives)[flow].appeared.is_some()
    }

    /// Whether the run that has `step` is under way.
    pub(super) fn runs(&self, flow: usize, step: usize) -> bool {
        let life = &locked(&self.lives)[flow];
        life.is_live() && life.run == self.flows[flow].run_of(step)
    }

    /// Reads all instances after each commit.
    pub(super) async fn follow(self: Arc<Self>) {
        let space = &self.model.space;
        let mut changes = space.watch(KeyRange::prefix(TABLES));
        let apps = APPS.map(|app| Workflows::new(space.clone(), &StorageName::from_text(app)));
        let mut ids: BTreeMap<_, Option<Found>> =
            self.flows.iter().map(|flow| ((flow.app, &flow.id), None)).collect();
        loop {
            changes.changed().await;
            for ((app, id), known) in &mut ids {
                let found = apps[*app].get(id, Until::Now, false).await.unwrap_or_default();
                if found == *known {
                    continue;
                }

                let number = |found: &Found| self.number_of(&found.instance.name);
                let before = known.as_ref().and_then(number);
                let after = found.as_ref().and_then(number);
                if let Some(before) = before.filter(|before| Some(*before) != after) {
                    self.vanishes(before, after.is_some());
                }
                if let (Some(flow), Ok(Some(found))) =
                    (after, apps[*app].get(id, Until::Now, true).await)
                {
                    self.changes(flow, found);
                }
                *known = found;
            }
        }
    }

    fn vanishes(&self, number: usize, is_replaced: bool) {
        let ledger = &self.model.ledger;
        let flow = &self.flows[number];
        let life = self.life(number);
        ledger.note(&format!(
            "{} is {}",
            flow.name,
            if is_replaced { "replaced" } else { "purged" }
        ));

        let purges = |kind| kind == Kind::ForcePurge || kind == Kind::Purge && !life.is_live();
        if is_replaced && flow.parent.is_some() && life.status == Some(Status::Pending) {
            // A child is shown as soon as its start is requested. If another start wins, its request waits.
            for what in [&flow.name, &flow.run_name(0)] {
                ledger.excuse(&format!("{what} does not run"), true);
            }
            locked(&self.lives)[number] = Life::default();
            return;
        }

        if is_replaced && !life.is_live() {
            ledger.seen("an id that is used again");
        } else if !self.is_asked(number, purges) {
            ledger.broken(format!("{} is deleted, but no request was for it", flow.name));
        }

        let now = Some(ledger.now());
        let after = Life { ended: life.ended.or(now), gone: now, is_replaced, ..life.clone() };
        self.record(number, &life, after);
    }

    fn changes(self: &Arc<Self>, number: usize, Found { instance, input }: Found) {
        // A termination at a random time hardly ever finds activities in a queue.
        let claimed: usize = instance.claims.iter().map(|it| it.activities.len()).sum();
        if claimed > 0 && instance.activities.len() > claimed && self.model.chance(30) {
            self.model.spawn(Duration::ZERO, Arc::clone(self).terminate(number));
        }

        let ledger = &self.model.ledger;
        let flow = &self.flows[number];
        let life = self.life(number);
        let name = &flow.name;
        let status = instance.status();
        let now = ledger.now();
        let after = Life {
            appeared: life.appeared.or(Some(now)),
            ended: instance.has_ended().then(|| life.ended.unwrap_or(now)),
            status: Some(status),
            is_suspended: instance.is_suspended,
            run: input.and_then(|step| step.parse().ok()).unwrap_or(life.run),
            ..life.clone()
        };
        if life.gone.is_some() || life.ended > after.ended || life.run > after.run {
            ledger.broken(format!("{name} comes back: {life:?}, then {after:?}"));
        }

        let is_changed = after.status != life.status;
        let needs = match status {
            Status::Terminated if is_changed => Some(Kind::Terminate),
            _ if after.ended.is_some() || after.is_suspended == life.is_suspended => None,
            _ if after.is_suspended => Some(Kind::Suspend),
            _ => Some(Kind::Resume),
        };
        if is_changed || needs.is_some() {
            ledger.note(&format!("{name} is {status:?}, suspended: {}", after.is_suspended));
        }
        self.record(number, &life, after);

        // A forced purge terminates first.
        let causes =
            |kind| needs == Some(if kind == Kind::ForcePurge { Kind::Terminate } else { kind });
        if needs.is_some() && !self.is_asked(number, causes) {
            ledger.broken(format!("{name} is {status:?}, but no request was for it"));
        }

        let is_own = status == Status::Completed && instance.output.as_ref() == Some(name);
        if instance.has_ended() && !is_own && status != Status::Terminated {
            ledger.broken(format!("{name} has the wrong end: {instance:?}"));
        }
        if needs == Some(Kind::Suspend) {
            self.model.spawn(self.model.time(), Arc::clone(self).resume(number));
        }
        let awaited = flow.steps.iter().enumerate().filter(|(_, step)| matches!(step, Step::Event));
        for (step, _) in awaited.filter(|_| life.appeared.is_none()) {
            self.model.spawn(self.model.time(), Arc::clone(self).raise(number, step));
        }
    }

    /// Records a change, and tells the ledger what follows from it.
    fn record(&self, number: usize, before: &Life, mut after: Life) {
        let ledger = &self.model.ledger;
        let flow = &self.flows[number];
        let name = &flow.name;
        let run = flow.run_name(after.run);
        let begins = before.appeared.is_none() || before.run != after.run;
        if before.run != after.run {
            ledger.seen("a run that continues as new");
            ledger.excuse(&format!("{} does not run", flow.run_name(before.run)), true);

            after.awaits.clear();
        }

        for what in [name, &run] {
            ledger.excuse(&format!("{what} does not run"), !after.is_live() || after.is_suspended);
        }
        ledger.excuse(&format!("{name} is gone"), after.gone.is_some());
        locked(&self.lives)[number] = after.clone();
        if begins {
            ledger.happens(&format!("the creation or refusal of {name}"));
            if flow.code != Code::None {
                let first_turn = format!("the first turn of {run}");
                self.expect_turn(number, after.run, &first_turn, flow.not_before);
            }
        }

        if before.ended.is_none() && after.ended.is_some() {
            if after.status == Some(Status::Terminated) {
                ledger.end(&run, ledger.now());
            }
            ledger.happens(&format!("the end of {name}"));
            let Some((parent, step)) = flow.parent else { return };
            let mut excuses = self.turn_excuses(parent, step);
            excuses.extend(self.app_excuses(number));
            ledger.expect(&format!("the result of {name}"), Duration::ZERO, excuses);
        }
    }

    /// Checks what a parent is told of its child: its output, or `None` for a failure.
    pub(super) fn check_child(&self, number: usize, result: Option<&String>) {
        let ledger = &self.model.ledger;
        let flow = &self.flows[number];
        let life = self.life(number);
        let is_right = match (life.status, result) {
            (Some(Status::Completed), result) => result == Some(&flow.name),
            (_, Some(_)) => false,
            (Some(_), None) => !life.is_live(),
            (None, None) => {
                ledger.seen("a child whose id is taken");
                self.namesakes(number).any(|other| other != number && self.has_appeared(other))
            }
        };
        if !is_right {
            ledger.broken(format!("{} has the wrong result {result:?}: {life:?}", flow.name));
        }
    }

    /// The flows that have the same instance id as this one, which is among them.
    pub(super) fn namesakes(&self, number: usize) -> impl Iterator<Item = usize> {
        let key = |flow: usize| (self.flows[flow].app, &self.flows[flow].id);
        (0..self.flows.len()).filter(move |other| key(*other) == key(number))
    }
}
