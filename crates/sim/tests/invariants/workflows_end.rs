//! Workflows come to the same end whatever happens to the processes that drive them, and each of their activities is
//! applied once.
//!
//! Every node has a worker, starts the missing instances, and polls their status. The owners of instances are killed,
//! paused, partitioned and have wrong clocks. An activity may run several times, but always with the execution id by
//! which it can deduplicate.

use crate::{
    Workflows,
    cluster::{Member, locked},
    fake_worker::{self, ActivityLog},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_kernel::{StorageName, World};
use outrigger_sim::Stream;
use outrigger_workflow::{Reuse, Start, Until, WorkflowError};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
/// Each form of workflow with its output, and how many activities it has.
const FORMS: [(&str, &str, usize); 6] = [
    ("empty", "1", 0),
    ("sequence", "4", 3),
    ("parallel", "6", 3),
    ("timer", "2", 1),
    ("family", "5", 4),
    ("again", "4", 3),
];

#[test]
fn workflows_complete() {
    seeds::hold::<Ends>();
}

struct Ends {
    forms: Vec<(&'static str, &'static str, usize)>,
    ended: Mutex<BTreeSet<&'static str>>,
    activity_log: Arc<ActivityLog>,
}

impl Ends {
    async fn start_and_check(
        &self,
        member: &Member,
        workflows: &Workflows,
        form: (&'static str, &str),
    ) {
        let (name, output) = form;
        let id = name.to_owned();
        let input = Some("1".to_owned());
        let start =
            Start { id, name: name.to_owned(), input, reuse: Reuse::No, ..Start::default() };
        match workflows.start(start).await {
            Ok(_) => member.note(&format!("has started {name}")),
            Err(WorkflowError::Exists(_)) => {}
            Err(error) => {
                return member.note(&format!("does not know whether {name} is there: {error}"));
            }
        }

        let Ok(Some(found)) = workflows.get(name, Until::Now, false).await else { return };
        let instance = found.instance;
        if instance.ended_us == 0 {
            return;
        }
        member.note(&format!("sees the end of {name}"));
        locked(&self.ended).insert(name);
        if instance.output.as_deref() != Some(output) {
            member.broken(format!("{name} has come to {instance:?}, not to {output}"));
        }
    }
}

impl Invariant for Ends {
    const NAME: &'static str = "workflows_end";
    const SOMETIMES: &'static [&'static str] = &["an activity that ran twice"];
    const SEEDS: u64 = 20;
    const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

    fn new(swarm: &Swarm, _random: &mut Stream) -> Self {
        // Where clocks are set back by an hour, a timer may take an hour longer.
        let is_timed = swarm.jumps.is_some();
        let forms = FORMS.into_iter().filter(|(name, ..)| !is_timed || *name != "timer").collect();
        // Activities take time, so that faults interrupt some.
        let activity_log = Arc::<ActivityLog>::default();
        activity_log.duration_ms.store(300, Ordering::SeqCst);
        Self { forms, ended: Mutex::default(), activity_log }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let workflows = Workflows::new(member.space.clone(), &StorageName::from_text("shop"));
        let world = Arc::clone(&member.process) as Arc<dyn World>;
        fake_worker::worker(&workflows, &world, &self.activity_log);
        loop {
            for &(name, output, _) in &self.forms {
                if !locked(&self.ended).contains(name) {
                    self.start_and_check(&member, &workflows, (name, output)).await;
                }
                member.sleep_between(MILLI, 100 * MILLI).await;
            }
        }
    }

    fn missing(&self) -> Option<String> {
        let ended = locked(&self.ended);
        let missing = self.forms.iter().find(|(name, ..)| !ended.contains(name));
        missing.map(|(name, ..)| format!("{name} has not ended"))
    }

    async fn conclude(self: Arc<Self>, observer: Member) {
        let expected: usize = self.forms.iter().map(|(.., activities)| activities).sum();
        let applied = self.activity_log.applied.lock().len();
        let runs = *self.activity_log.runs.lock();
        if applied != expected {
            observer.broken(format!("{applied} activities were applied, not {expected}"));
        }
        if runs > applied {
            observer.seen("an activity that ran twice");
        }
    }
}
