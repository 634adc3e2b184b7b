//! The engine with all its threads and several clients, and a crash at many steps of the resulting interleaving.
//!
//! The disk records every step, and every result is recorded with the number of steps so far, so a crash can be placed
//! anywhere afterwards although the run itself cannot be repeated: a failure shows the step and the survivors, but its
//! recording is gone. The recovery of an image is repeatable.

use crate::{
    checker::{Count, Depth},
    crashes,
    history::{Clocks, History},
    random::{Rng, StillWorld},
    run::{small, write},
    script,
};
use outrigger_engine_local::Local;
use outrigger_keyspace::{CommitId, Durability, KeySpace, Transaction, conformance::Clock};
use outrigger_sim::disk::{Recording, SimDisk};
use std::{
    future::Future,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker},
    thread,
};

const CLIENTS: u64 = 6;
const COMMITS: u64 = 40;

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn wait_for<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(value) => return value,
            Poll::Pending => thread::park(),
        }
    }
}

/// Runs many clients at once; returns the disk's recording and the clients' results.
fn play(seed: u64) -> Result<(Recording, History), String> {
    let disk = SimDisk::new(seed);
    let clock = Clock::over(Arc::new(StillWorld::new(seed)));
    let engine = Local::open_on(Arc::new(disk.clone()), clock.clone(), &small(seed))
        .map_err(|error| error.to_string())?;
    let history = Mutex::new(History::default());
    history.lock().unwrap().tick(0, Clocks::default());

    let client = |number: u64| -> Result<(), String> {
        let mut rng = Rng(seed * 1_000 + number);
        for commit in 0..COMMITS {
            let offer = script::offer(&mut rng, 3_000);
            let now = engine.now();
            let id = u128::from(number) << 64 | u128::from(commit + 1);
            let transaction = Transaction {
                writes: offer.changes.iter().map(|change| write(change, now)).collect(),
                durability: if offer.relaxed { Durability::Relaxed } else { Durability::Flush },
                id: offer.named.then(|| CommitId(id.to_be_bytes())),
                ..Transaction::default()
            };

            let answer = wait_for(engine.commit(transaction.clone()));
            let step = disk.steps();
            let committed = answer.map_err(|error| error.to_string())?;
            history.lock().unwrap().accept(committed, transaction, step)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|n| scope.spawn(move || client(n))).collect();
        clients.into_iter().try_for_each(|client| client.join().unwrap())
    })?;

    // The process ends here, with threads still at work, so the recording ends at an arbitrary point.
    let recording = disk.recording();
    wait_for(engine.close());
    Ok((recording, history.into_inner().unwrap()))
}

#[test]
fn clients_and_threads_in_any_order_survive_crashes() {
    let mut count = Count::default();
    for seed in 1..=12 / crate::stride(4) as u64 {
        let (recording, history) = play(seed).unwrap();
        let every = 29;
        let wanted = |step: usize| step % every == usize::try_from(seed).unwrap() % every;
        let depth =
            |step: usize| if step.is_multiple_of(2) { Depth::Continue } else { Depth::Compare };
        let tried = crashes::on(&recording, &history, seed, wanted, depth).unwrap();
        count.images += tried.images;
    }
    assert!(count.images > 1_000 / crate::stride(10), "{count:?}");
}
