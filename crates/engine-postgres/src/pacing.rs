//! [`Pacing`]: how long the committer gathers commits after a write.
//!
//! An SQL transaction costs the server as much as several commits in it. A committer that writes as often as it can keeps a busy
//! server busy with small batches, and each further store on that server adds as many again. So with several writers, a write that
//! was slower than the fastest is followed by a pause. It ends once there are as many commits as writers, so a few quick ones do not wait for it.
//!
//! The jitter of a disk looks like a busy server too. Writers that come independently of each other then wait a few milliseconds longer.

use outrigger_kernel::{Deadline, World, within};
use std::time::Duration;
use tokio::sync::mpsc;

/// With fewer writers there is little to gather, and with more commits little to gain.
const WRITERS_MIN: usize = 4;
const COMMITS_MAX: usize = 32;
/// The pause is this multiple of the time by which the write was slower than the fastest.
const DELAY_FACTOR: u32 = 3;
/// Timers cannot keep a shorter one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// The fastest write grows by this fraction with each later one, so that a server that has become more distant does not look busy forever.
const FORGETTING: u32 = 1_000;

/// A wait for more commits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    time: Duration,
    /// It ends early when so many are waiting.
    commits: usize,
}

impl Pause {
    /// Adds the requests that come meanwhile to `pending`, up to `batch_max` in all. One that cannot wait ends the pause.
    pub(crate) async fn gather<T>(
        self,
        world: &dyn World,
        requests: &mut mpsc::Receiver<T>,
        pending: &mut Vec<T>,
        batch_max: usize,
        can_wait: fn(&T) -> bool,
    ) {
        let filling = async {
            while pending.len() < self.commits && pending.iter().all(can_wait) {
                let Some(request) = requests.recv().await else { break };
                pending.push(request);
            }
        };
        let _ended_early = within(world, Deadline::after(world, self.time), filling).await;
        // Those that have come together with the last.
        let room = batch_max.saturating_sub(pending.len());
        pending.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(room));
    }
}

#[derive(Default)]
pub(crate) struct Pacing {
    fastest: Option<Duration>,
}

impl Pacing {
    /// The pause after a write that has taken the time `took`. `writers` counts its commits and those that came meanwhile.
    pub(crate) fn pause_after(&mut self, took: Duration, writers: usize) -> Option<Pause> {
        let fastest = self.fastest.map_or(took, |fastest| took.min(fastest + fastest / FORGETTING));
        self.fastest = Some(fastest);
        let time = (took.saturating_sub(fastest) * DELAY_FACTOR).min(PAUSE_MAX);
        let pause = Pause { time, commits: writers.min(COMMITS_MAX) };
        (writers >= WRITERS_MIN && time >= PAUSE_MIN).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::{COMMITS_MAX, Duration, PAUSE_MAX, Pacing, Pause, mpsc};
    use outrigger_kernel::TokioWorld;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn only_a_busy_server_with_several_writers_gets_a_pause() {
        let mut pacing = Pacing::default();
        assert_eq!(pacing.pause_after(20 * MILLI, 9), None);
        assert_eq!(pacing.pause_after(20 * MILLI, 9), None);
        assert_eq!(pacing.pause_after(22 * MILLI, 3), None);

        let pause = pacing.pause_after(22 * MILLI, 9).unwrap();
        assert_eq!((pause.time.as_millis(), pause.commits), (5, 9));
        let longest = Pause { time: PAUSE_MAX, commits: COMMITS_MAX };
        assert_eq!(pacing.pause_after(900 * MILLI, 500), Some(longest));
    }

    #[tokio::test]
    async fn a_pause_ends_by_count_urgency_time_or_closing() {
        const FOREVER: Duration = Duration::from_secs(3_600);
        let world = TokioWorld::new();
        for (sent, time, closes) in [
            (&[1, 2, 3, 4][..], FOREVER, false),
            (&[1, 0], FOREVER, false),
            (&[1], MILLI, false),
            (&[1], FOREVER, true),
        ] {
            let (sender, mut requests) = mpsc::channel(8);
            for request in sent {
                sender.try_send(*request).unwrap();
            }
            let _open = (!closes).then_some(sender);
            let mut pending = Vec::new();
            let pause = Pause { time, commits: 3 };
            pause.gather(&*world, &mut requests, &mut pending, 8, |request| *request > 0).await;
            assert_eq!(pending, sent);
        }
    }

    #[test]
    fn a_server_that_stays_slower_gets_no_pauses_in_the_end() {
        let mut pacing = Pacing::default();
        pacing.pause_after(MILLI, 9);
        let pauses = Vec::from_iter((0..3_000).map(|_| pacing.pause_after(10 * MILLI, 9)));
        assert!(pauses[0].is_some());
        assert_eq!(pauses[2_999], None);
    }
}
