//! One run: processes start and stop, and faults strike, until the horizon. Then everything must come to rest.

use super::{
    Block,
    ledger::{Fault, Ledger},
    model::{Host, Model},
    plan::{HOUR, MILLI, MINUTE, Plan, SECOND},
    store::{Link, Trouble},
};
use crate::{cluster::Findings, seeds::Outcome};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::simulation::{Node, Simulation};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The excuse that a process is shutting down: it may keep work that it does not start.
pub(super) const STOPPING: &str = "a process is stopping";
/// The kind of fault in which the store cannot be reached.
const OUTAGE: usize = 2;

pub(super) fn run<B: Block>(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    let run = Simulation::new(seed);
    Outcome::of(&run, with_lines, || play::<B>(&run, &findings.next()))
}

fn play<B: Block>(run: &Simulation, findings: &Findings) -> Result<(), String> {
    let plan = Plan::drawn(&mut run.stream("plan"));
    let judge = run.node("judge").process();
    let store = run.node("store");
    let model = Arc::new(Model {
        plan,
        ledger: Ledger::new(Arc::clone(&judge), findings.clone(), plan.lease),
        space: Space::new(Memory::new(store.process()), Arc::clone(&judge) as _),
        judge,
        calm: CancellationToken::new(),
        random: Mutex::new(run.stream("model")),
    });
    model.ledger.note(&format!("{plan:?}"));

    let block = B::begin(&model);
    let node = |number| (run.node(&format!("node {number}")), Link::new(&model, number));
    let nodes: Vec<_> = (0..plan.nodes).map(node).collect();
    for (number, node) in nodes.iter().enumerate() {
        let delay = if number == 0 { Duration::ZERO } else { model.time() };
        model.spawn(delay, restart(Arc::clone(&model), Arc::clone(&block), number, node.clone()));
    }
    for _ in 0..if plan.has_faults { model.below(4) } else { 0 } {
        model.spawn(model.time(), strike::<B>(Arc::clone(&model), nodes.clone(), store.clone()));
    }

    let come_to_rest = || {
        let limit = run.elapsed() + 100 * plan.horizon + HOUR;
        while findings.verdict().is_ok() && !model.ledger.is_at_rest() {
            if run.elapsed() > limit {
                model.ledger.broken("the run does not come to rest".to_owned());
            }
            run.run_for(plan.horizon / 20);
        }
        findings.verdict()
    };

    let calm = model.calm.clone();
    model.spawn(plan.horizon, async move { calm.cancel() });
    come_to_rest()?;

    // Work that is wrongly started again may wait for two leases first.
    run.run_for(2 * plan.lease + SECOND);
    come_to_rest()?;
    model.spawn(Duration::ZERO, block.conclude());
    come_to_rest()
}

/// Starts the processes of a node, one after the other. The last one stays.
async fn restart<B: Block>(
    model: Arc<Model>,
    block: Arc<B>,
    number: usize,
    (node, link): (Node, Link),
) {
    let ledger = &model.ledger;
    for left in (0..=model.plan.restarts).rev() {
        let process = node.start();
        let stop = CancellationToken::new();
        ledger.change(&format!("node {number} joins"));

        let space = Space::new(Arc::new(link.clone()), Arc::clone(&process) as _);
        let host = Host { node: number, process, space, stop: stop.clone() };
        let (sender, stopped) = oneshot::channel();
        let serving = Arc::clone(&block).serve(host.clone());
        host.spawn(async move {
            serving.await;
            let _sent = sender.send(());
        });
        if left == 0 || !model.sleep_before_calm(model.time()).await {
            return;
        }

        if model.plan.has_faults && model.chance(600) {
            ledger.fault("a kill", Fault::end_on(number));
        } else {
            let _stopping = ledger.busy_with(STOPPING);
            ledger.change(&format!("node {number} is to stop"));
            stop.cancel();
            let _stopped = stopped.await;
            ledger.change(&format!("node {number} has stopped"));
            if B::CLAIMS_WORK && link.was_cut_off() {
                ledger.fault("a stop without the store", Fault::end_on(number));
            }
        }
        node.kill();

        // Another process may take its place for good.
        if number > 0 && model.chance(300) {
            return;
        }
        model.sleep_before_calm(model.time()).await;
    }
}

/// One fault other than a kill.
async fn strike<B: Block>(model: Arc<Model>, nodes: Vec<(Node, Link)>, store: Node) {
    let ledger = &model.ledger;
    let lease = model.plan.lease;
    let number = model.below(nodes.len());
    let node = model.chance(700).then_some(number);
    let hit = if node.is_some() { &nodes[number..=number] } else { &nodes[..] };
    let lasts = if model.chance(500) { model.between(lease / 2, 2 * lease) } else { model.time() };
    let kind = if B::FAVOURS_OUTAGES && model.chance(500) { OUTAGE } else { model.below(6) };
    match kind {
        0 | 1 if !nodes[number].0.is_paused() => {
            ledger.fault("a pause", Fault::lasting(Some(number), lasts));
            nodes[number].0.pause();
            model.sleep(lasts).await;
            nodes[number].0.resume();
        }
        OUTAGE => {
            // Every process retries several times a second, which makes a long outage costly.
            let (trouble, lasts) = match model.chance(500) {
                true => (Trouble::Refuses, lasts.min(12 * SECOND)),
                false => (Trouble::Hangs, lasts.min(2 * MINUTE)),
            };
            let repeats = node.is_some() || !B::CLAIMS_WORK;
            let fault = Fault { repeats, ..Fault::lasting(node, lasts) };
            ledger.fault(&format!("the store {trouble:?}"), fault);
            hit.iter().for_each(|(_, link)| link.trouble(trouble, lasts));
            model.sleep(lasts).await;
        }
        3 => {
            let by = model.time().clamp(MILLI, HOUR);
            let by_ms = by.as_millis() as i64 * model.pick(&[1, -1]);
            let clocks = hit.iter().map(|(node, _)| node).chain(node.is_none().then_some(&store));
            ledger.skew(by);
            for by_ms in [by_ms, -by_ms] {
                // A sleeping timer notices a jump within a minute.
                let fault = Fault::lasting(node, lasts + by + MINUTE);
                ledger.fault("a clock jump", fault);
                clocks.clone().for_each(|node| node.jump_wall(by_ms));
                model.sleep(lasts).await;
            }
        }
        _ => {
            hit.iter().for_each(|(_, link)| link.trouble(Trouble::Flaky, lasts));
            model.sleep(lasts).await;
        }
    }
}
