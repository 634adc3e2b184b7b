//! Scripts: sequences of client and engine actions, fixed or drawn from a seed.

use crate::random::Rng;

/// One action of a script.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// A client sends a commit and waits for its result in the background.
    Send(CommitSpec),
    /// A client resends the last commit that had an id, as after a lost response.
    SendAgain,
    /// The engine does one batch: sequence, write, sync, publish, answer.
    Turn,
    /// The engine sequences two batches before it writes the first.
    Overlap,
    /// A reader reads the whole store.
    Observe,
    /// Time advances.
    Wait(u64),
    /// The wall clock goes back.
    Back(u64),
    /// The active layer is sealed.
    Seal,
    /// A sealed layer is written into the index.
    Checkpoint,
    /// One step of compaction.
    Tidy,
    /// The engine is idle long enough to flush and mark the log.
    Rest,
    /// The store is closed and opened again.
    Reopen,
    /// The process is killed and the store opened again; commits in progress may be lost.
    Kill,
}

/// The description of a commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitSpec {
    /// The key that the commit reads first and depends on.
    pub(crate) reads: Option<usize>,
    pub(crate) changes: Vec<Change>,
    pub(crate) relaxed: bool,
    pub(crate) named: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Put { key: usize, bytes: usize, fill: u8, ttl_ms: Option<u64> },
    Delete { key: usize },
    Clear { from: usize, to: usize },
    Add { key: usize, delta: i64 },
    Stamped { fill: u8, ttl_ms: Option<u64> },
    ClearStamped,
}

/// How many plain keys there are, and how many counters; few, so that everything collides.
pub(crate) const KEYS: usize = 12;
pub(crate) const COUNTERS: usize = 3;

/// The name of a plain key.
pub(crate) fn key(number: usize) -> String {
    // Some keys are prefixes of others, and some hold bytes that trip up byte order.
    const SHAPES: [&str; 4] = ["k", "k\0", "ka", "\u{7f}\u{7f}"];
    format!("{}{:02}", SHAPES[number % SHAPES.len()], number / SHAPES.len())
}

/// The name of a counter.
pub(crate) fn counter(number: usize) -> String {
    format!("n{number}")
}

/// Random actions from a seed. Their frequencies differ from seed to seed, so that rare mixtures come up too.
pub(crate) fn by_seed(seed: u64, acts: usize) -> Vec<Action> {
    let mut rng = Rng(seed);
    let weights: Vec<usize> = [30, 3, 20, 4, 8, 1, 4, 6, 4, 3, 1, 2, 4]
        .into_iter()
        .map(|usual| if rng.chance(25) { rng.below(3) } else { usual })
        .collect();
    let large = if rng.chance(50) { 40_000 } else { 300 };
    (0..acts).map(|_| act(&mut rng, &weights, large)).collect()
}

fn act(rng: &mut Rng, weights: &[usize], large: usize) -> Action {
    let total: usize = weights.iter().sum();
    let mut ticket = rng.below(total.max(1));
    let choice = weights.iter().position(|weight| {
        let hit = ticket < *weight;
        ticket = ticket.wrapping_sub(*weight);
        hit
    });
    match choice.unwrap_or(2) {
        0 => Action::Send(offer(rng, large)),
        1 => Action::SendAgain,
        2 => Action::Turn,
        3 => Action::Overlap,
        4 => Action::Wait(rng.draw() % 30),
        5 => Action::Back(rng.draw() % 20),
        6 => Action::Seal,
        7 => Action::Checkpoint,
        8 => Action::Tidy,
        9 => Action::Rest,
        10 => Action::Reopen,
        11 => Action::Kill,
        _ => Action::Observe,
    }
}

pub(crate) fn offer(rng: &mut Rng, large: usize) -> CommitSpec {
    let changes = (0..1 + rng.below(4)).map(|_| change(rng, large)).collect();
    CommitSpec {
        reads: rng.chance(25).then(|| rng.below(KEYS)),
        changes,
        relaxed: rng.chance(15),
        named: rng.chance(40),
    }
}

fn change(rng: &mut Rng, large: usize) -> Change {
    let ttl_ms = rng.chance(25).then(|| rng.draw() % 60);
    let fill = rng.draw().to_le_bytes()[0];
    match rng.below(12) {
        0..=4 => {
            let limit = if rng.chance(15) { large } else { 200 };
            Change::Put { key: rng.below(KEYS), bytes: rng.below(limit), fill, ttl_ms }
        }
        5 => Change::Delete { key: rng.below(KEYS) },
        6 => Change::Clear { from: rng.below(KEYS), to: rng.below(KEYS) },
        7..=8 => {
            let delta = i64::try_from(rng.below(9)).unwrap() - 3;
            Change::Add { key: rng.below(COUNTERS), delta }
        }
        9 => Change::ClearStamped,
        _ => Change::Stamped { fill, ttl_ms },
    }
}

/// Every kind of act at least once, in an order that brings log, layers, index and restarts into contact.
pub(crate) fn recorded() -> Vec<Action> {
    let mut acts = Vec::new();
    for round in 0..4_usize {
        acts.extend(round_of(round));
        match round {
            0 => acts.extend([Action::Seal, Action::Turn, Action::Checkpoint, Action::Turn]),
            // Sealed when nothing is new, behind a mark that is not synced.
            1 => acts.extend([
                Action::Rest,
                Action::Turn,
                Action::Seal,
                Action::Turn,
                Action::Checkpoint,
                Action::Turn,
            ]),
            2 => acts.extend([Action::Checkpoint, Action::Tidy, Action::Turn, Action::Reopen]),
            _ => acts.push(Action::Kill),
        }
    }

    acts.extend(round_of(4));
    acts.extend([
        Action::Seal,
        Action::Turn,
        Action::Checkpoint,
        Action::Tidy,
        Action::Turn,
        Action::Rest,
        Action::Turn,
    ]);
    acts
}

/// Repeated commits of one size and checkpoints, so that segments of the log are recycled many times.
#[cfg(feature = "planted")]
pub(crate) fn in_circles() -> Vec<Action> {
    let mut acts = Vec::new();
    for round in 0..6_u8 {
        for key in 0..14 {
            let put = Change::Put { key: key % 5, bytes: 900, fill: round, ttl_ms: None };
            acts.extend([
                Action::Send(CommitSpec { changes: vec![put], ..CommitSpec::default() }),
                Action::Turn,
            ]);
        }
        acts.extend([Action::Seal, Action::Turn, Action::Checkpoint, Action::Turn]);
    }
    acts
}

fn round_of(round: usize) -> Vec<Action> {
    let fill = u8::try_from(round).unwrap();
    let send =
        |changes, relaxed, named| Action::Send(CommitSpec { reads: None, changes, relaxed, named });
    let put = |key, bytes, ttl_ms| Change::Put { key, bytes, fill, ttl_ms };
    vec![
        send(vec![put(round, 40, None), Change::Add { key: 0, delta: 1 }], false, true),
        Action::Turn,
        send(vec![put(5, 900, Some(25)), Change::Stamped { fill, ttl_ms: None }], false, false),
        send(vec![put(6, 2_500, None), Change::Stamped { fill, ttl_ms: Some(40) }], false, true),
        Action::Send(CommitSpec {
            reads: Some(6),
            changes: vec![put(6, 10, None)],
            relaxed: false,
            named: false,
        }),
        Action::Turn,
        Action::SendAgain,
        Action::Turn,
        Action::Wait(15),
        send(vec![Change::Clear { from: 3, to: 7 }, put(4, 20, None)], false, false),
        send(vec![put(8, 20_000, None)], true, true),
        Action::Overlap,
        Action::Wait(15),
        send(vec![Change::Delete { key: round }, Change::Add { key: 1, delta: -2 }], true, false),
        Action::Turn,
        send(vec![put(9, 60, Some(500)), Change::Add { key: 0, delta: 3 }], false, true),
        Action::Turn,
    ]
}
