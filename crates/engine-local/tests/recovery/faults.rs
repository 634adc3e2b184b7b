//! Each operation of the disk fails in turn, syncs lie, the disk is full: never a wrong result, and no acknowledged
//! commit is lost unless the disk lied.

use crate::{
    checker::{compare, find},
    history::{Clocks, History, State},
    run::{Observation, Run, Store},
    script,
};
use bytes::Bytes;
use outrigger_engine_local::OpenError;
use outrigger_keyspace::{KeySpace, Transaction, Write};
use outrigger_sim::disk::{IoFault, Kind, SimDisk, Survivors};

/// The outcome of a run with injected faults.
struct Ended {
    disk: SimDisk,
    history: History,
    clocks: Clocks,
    /// Whether the engine stopped.
    failed: bool,
    /// How many commits found the disk full.
    full: usize,
}

/// Plays the script on a disk that `fault` has prepared; all reads on the way must be correct.
fn play(acts: &[script::Action], fault: impl FnOnce(&SimDisk)) -> Result<Option<Ended>, String> {
    let disk = SimDisk::new(3);
    fault(&disk);
    let Ok(mut run) = Run::start(disk.clone(), 3) else { return Ok(None) };
    run.has_faults = true;

    let mut failed = false;
    for act in acts {
        let opens = matches!(act, script::Action::Reopen | script::Action::Kill);
        if opens && (run.store.engine.status().failed.is_some() || !run.history.unknown.is_empty())
        {
            // The state after that is checked once, at the end.
            break;
        }

        match run.act(act) {
            Ok(()) => {}
            Err(error) if error.starts_with("cannot open again") => {
                failed = true;
                break;
            }
            Err(error) => return Err(error),
        }
    }
    failed |= run.store.engine.status().failed.is_some();
    run.gather()?;

    let clocks = run.clocks();
    let full = run.full;
    if !failed {
        check_reader(&mut run)?;
    }
    disk.clear_faults();
    disk.set_capacity(u64::MAX);
    let (disk, history) = run.end();
    Ok(Some(Ended { disk, history, clocks, failed, full }))
}

/// Checks that a reader sees a state with all acknowledged commits in it, or gets an error.
fn check_reader(run: &mut Run) -> Result<(), String> {
    let Ok(look) = run.store.look() else { return Ok(()) };
    let states = run.history.states()?;
    let promised = run.history.promised(usize::MAX, true);
    match_with_unknown(&states, &run.history.unknown, &look, promised)
        .map_err(|error| format!("a reader saw what never was: {error}"))
}

/// Finds the observed state among the known states, or as the last known state plus some of the commits without a
/// result: in any order, since they were in progress together and a small commit overtakes a large one.
fn match_with_unknown(
    states: &[State],
    unknown: &[Transaction],
    look: &Observation,
    promised: u64,
) -> Result<(), String> {
    let Err(error) = find(states, look, promised) else { return Ok(()) };
    let last = states.last().unwrap();
    // No client learned their revisions, so try those of the stored values, and those right after the last known
    // revision.
    let acknowledged =
        look.entries.iter().map(|entry| entry.value.revision).filter(|r| *r > last.revision);
    let tried = (last.revision + 1..).take(20).chain(acknowledged);
    for first in tried.flat_map(|revision| revision.saturating_sub(4).max(1)..=revision) {
        for order in orders(unknown) {
            let mut model = last.model.clone();
            for (offset, offered) in (0..).zip(order) {
                model.advance(look.now);
                if model.apply(&offered.writes, first + offset).is_err() {
                    break;
                }
                let state = State { revision: first + offset, model: model.clone() };
                if compare(&state, look).is_ok() {
                    return Ok(());
                }
            }
        }
    }
    Err(format!("{error}; {} commits without an answer do not explain it", unknown.len()))
}

/// Every order of a few transactions; of many, only the order they were sent in.
fn orders(unknown: &[Transaction]) -> Vec<Vec<&Transaction>> {
    if unknown.len() > 4 {
        return vec![unknown.iter().collect()];
    }

    let mut orders: Vec<Vec<&Transaction>> = vec![Vec::new()];
    for offered in unknown {
        let mut longer = Vec::new();
        for order in orders {
            for place in 0..=order.len() {
                longer.push([&order[..place], &[offered], &order[place..]].concat());
            }
        }
        orders = longer;
    }
    orders
}

impl Ended {
    /// Checks the store at the next start, after a power cut and after the end of the process.
    fn check(&self, lied: bool) -> Result<usize, String> {
        let states = self.history.states()?;
        let images = [
            ("killed", self.disk.kill(), true),
            ("nothing pending survives", self.disk.crash(Survivors::Nothing), false),
            ("chance", self.disk.crash(Survivors::Random { seed: 11 }), false),
        ];
        let mut refused = 0;
        for (how, image, kill) in images {
            let promised = if lied { 0 } else { self.history.promised(usize::MAX, kill) };
            match Store::open(&image, self.clocks, 77) {
                Ok(mut store) => {
                    let look = match store.look() {
                        Ok(look) => look,
                        Err(error) if lied && error.contains("damaged") => {
                            refused += 1;
                            continue;
                        }
                        Err(error) => return Err(format!("{how}: {error}")),
                    };
                    match_with_unknown(&states, &self.history.unknown, &look, promised)
                        .map_err(|error| format!("{how}: {error}"))?;
                    if !lied {
                        self.check_usable(store, &image, &look)
                            .map_err(|error| format!("{how}, then gone on from: {error}"))?;
                        self.check_failing_start(how, &look)?;
                    }
                }
                Err(OpenError::Damaged { .. }) if lied => refused += 1,
                Err(error) => return Err(format!("{how}: refused: {error}")),
            }
        }
        Ok(refused)
    }
}

impl Ended {
    /// Checks that the state after reopening, and a commit made then, survive a power cut: also when the process was
    /// restarted on a system that still serves the pages that a failed sync has not written.
    fn check_usable(
        &self,
        mut store: Store,
        image: &SimDisk,
        shown: &Observation,
    ) -> Result<(), String> {
        let cut = image.crash(Survivors::Nothing);
        let mut again = Store::open(&cut, self.clocks, 78).map_err(|error| error.to_string())?;
        same(&again.look()?, shown).map_err(|error| format!("shown, then lost: {error}"))?;

        let value = Bytes::from_static(b"after the trouble");
        let write = Write::Put { key: script::key(0).into(), value, expires_at: None };
        let transaction = Transaction { writes: vec![write], ..Transaction::default() };
        let committed = store.commit(transaction)?.map_err(|error| error.to_string())?;
        let acknowledged = self.history.acknowledged(usize::MAX);
        if committed.revision <= acknowledged {
            return Err(format!(
                "revision {} was given out again after {acknowledged}",
                committed.revision
            ));
        }

        let look = store.look()?;
        let cut = image.crash(Survivors::Nothing);
        let mut again = Store::open(&cut, self.clocks, 79).map_err(|error| error.to_string())?;
        same(&again.look()?, &look).map_err(|error| format!("committed, then lost: {error}"))
    }

    /// Fails each sync of the next start in turn; the start after that must find the same state.
    fn check_failing_start(&self, how: &str, shown: &Observation) -> Result<(), String> {
        for nth in 0.. {
            let image = match how {
                "killed" => self.disk.kill(),
                "chance" => self.disk.crash(Survivors::Random { seed: 11 }),
                _ => return Ok(()),
            };
            image.set_seed(nth);
            let before = image.seen(Kind::Sync);
            image.plan(Kind::Sync, nth, IoFault::FailsAndForgets);

            // Opening may succeed, if only the preallocation of a segment failed.
            drop(Store::open(&image, self.clocks, 80));
            if image.seen(Kind::Sync) - before <= nth {
                break;
            }
            image.clear_faults();

            let again = |error: String| format!("{how}, sync {nth} of the start failed: {error}");
            let mut store = Store::open(&image, self.clocks, 81);
            let store = store.as_mut().map_err(|error| again(error.to_string()))?;
            same(&store.look()?, shown).map_err(again)?;
            let store = Store::open(&image, self.clocks, 82);
            let mut store = store.map_err(|error| again(error.to_string()))?;
            let look = store.look()?;
            self.check_usable(store, &image, &look).map_err(again)?;
        }
        Ok(())
    }
}

/// Whether two readers saw the same.
fn same(one: &Observation, other: &Observation) -> Result<(), String> {
    if one.entries == other.entries {
        return Ok(());
    }
    Err(format!("{:?} and {:?}", one.entries, other.entries))
}

/// Injects each fault of `fault_plan` into every `stride`-th operation of `kind`. Returns the number of runs, and how
/// many of them stopped the engine.
pub(crate) fn each(
    kind: Kind,
    fault_plan: &[IoFault],
    stride: usize,
) -> Result<(usize, usize), String> {
    let acts = script::recorded();
    let whole = Run::whole(&acts, 3)?;
    let operations = whole.disk.seen(kind);
    let mut runs = 0;
    let mut stopped = 0;
    for nth in (0..operations).step_by(stride) {
        for fault in fault_plan {
            let ended = play(&acts, |disk| disk.plan(kind, nth, *fault))
                .and_then(|ended| {
                    let Some(ended) = ended else { return Ok(true) };
                    ended.check(false)?;
                    Ok(ended.failed)
                })
                .map_err(|error| format!("{kind:?} number {nth} {fault:?}: {error}"))?;
            runs += 1;
            stopped += usize::from(ended);
        }
    }
    Ok((runs, stopped))
}

#[test]
fn a_failed_sync_is_never_trusted() {
    let fault_plan = [IoFault::FailsAndForgets, IoFault::FailsAndReverts];
    let (runs, stopped) = each(Kind::Sync, &fault_plan, crate::stride(3)).unwrap();
    assert!(stopped > 3 && runs >= stopped, "{runs} runs, {stopped} stopped");
}

#[test]
fn a_failed_write_loses_nothing_acknowledged() {
    let fault_plan = [IoFault::Fails, IoFault::Stops(100), IoFault::Stops(600)];
    let (_, stopped) = each(Kind::Write, &fault_plan, crate::stride(5)).unwrap();
    assert!(stopped > 3);
}

#[test]
fn failed_names_and_lengths_lose_nothing_acknowledged() {
    for kind in [Kind::Name, Kind::SyncFolder, Kind::SetLength] {
        each(kind, &[IoFault::Fails], crate::stride(3)).unwrap();
    }
}

#[test]
fn a_failed_or_wrong_read_is_an_error_and_nothing_else() {
    each(Kind::Read, &[IoFault::Fails, IoFault::Flips], crate::stride(23)).unwrap();
}

#[test]
fn a_lying_disk_is_detected_or_loses_only_the_newest_commits() {
    let acts = script::recorded();
    let mut refused = 0;
    for prefix in ["log", "index", ""] {
        let ended = play(&acts, |disk| disk.let_syncs_lie(prefix)).unwrap().unwrap();
        refused += ended.check(true).unwrap();
    }

    let whole = Run::whole(&acts, 3).unwrap();
    for nth in (0..whole.disk.seen(Kind::Sync)).step_by(crate::stride(3)) {
        let lie = |disk: &SimDisk| disk.plan(Kind::Sync, nth, IoFault::Lies);
        let ended = play(&acts, lie).unwrap().unwrap();
        refused += ended.check(true).unwrap_or_else(|error| panic!("lie {nth}: {error}"));
    }
    assert!(refused > 0, "an index ahead of its log is refused");
}

#[test]
fn a_full_disk_loses_nothing_acknowledged() {
    let acts = script::recorded();
    let whole = Run::whole(&acts, 3).unwrap();
    let used = whole.disk.used_bytes();
    let mut refused = 0;
    for capacity in (8_192..used + 8_192).step_by(4_096 * crate::stride(3)) {
        let ended = play(&acts, |disk| disk.set_capacity(capacity));
        let ended = ended.unwrap_or_else(|error| panic!("capacity {capacity}: {error}"));
        let Some(ended) = ended else { continue };
        refused += ended.full;
        // Writes are refused before the log meets the end of the disk.
        assert!(!ended.failed, "capacity {capacity}: the engine stopped");
        ended.check(false).unwrap_or_else(|error| panic!("capacity {capacity}: {error}"));
    }
    assert!(refused > 10, "{refused}");
}
