//! Decides when a child hangs: no probe of it has succeeded for too long.
//!
//! The time is the sum of the pauses between probes, and is not read from a clock. A pause that ends late, because the machine
//! has slept or this process was stopped, counts only for its planned length.

use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Elapsed, World, within};
use std::{error::Error, fmt, time::Duration};

/// How many probes are sent within one hang timeout.
const PROBES_PER_TIMEOUT: u32 = 5;
/// No probe is sent while this many wait for their responses.
const PENDING_MAX: usize = 5;
/// During a start, the pause between probes is this fraction of the time so far. A child that hangs before its first successful
/// probe gets the whole start timeout, so that probe must come soon.
const START_PAUSE_DIVISOR: u32 = 10;
const START_PAUSE_MIN: Duration = Duration::from_millis(100);

type ProbeResult = Result<(), Box<dyn Error + Send + Sync>>;

/// Probes a child once, until a deadline. The error says why the probe failed.
pub type LivenessProbe = Box<dyn Fn(Deadline) -> BoxFuture<'static, ProbeResult> + Send + Sync>;

/// How long the probes of a child may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Liveness {
    /// The limit from its start to the first successful probe.
    pub start_timeout: Duration,
    /// The limit from one successful probe to the next.
    pub hang_timeout: Duration,
}

/// A child counts as hung. This is displayed as the rest of a sentence that begins with the child's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hang {
    /// Whether any probe of it has succeeded.
    pub has_started: bool,
    /// The timeout that has expired.
    pub timeout: Duration,
    /// Why a probe has failed last; `None` if it got no response.
    failure: Option<String>,
}

impl fmt::Display for Hang {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeout = self.timeout;
        let failure = self.failure.as_deref().unwrap_or("no response");
        if self.has_started {
            write!(f, "has failed its liveness probe for {timeout:?} ({failure})")
        } else {
            write!(
                f,
                "has not passed its liveness probe within {timeout:?} of its start ({failure})"
            )
        }
    }
}

impl Liveness {
    /// Probes a child that has just been started, until it hangs.
    pub async fn until_hang(self, probe: &LivenessProbe, world: &dyn World) -> Hang {
        let mut has_started = false;
        loop {
            if let Err(hang) = self.next_success(has_started, probe, world).await {
                return hang;
            }
            has_started = true;
        }
    }

    async fn next_success(
        self,
        has_started: bool,
        probe: &LivenessProbe,
        world: &dyn World,
    ) -> Result<(), Hang> {
        let timeout = if has_started { self.hang_timeout } else { self.start_timeout };
        let interval = self.hang_timeout / PROBES_PER_TIMEOUT;
        // Probes overlap, so that a slow response still counts, and one stuck connection does not hide a working child.
        let mut pending = FuturesUnordered::<BoxFuture<'_, Result<ProbeResult, Elapsed>>>::new();
        let mut failure = None;
        let mut waited = Duration::ZERO;
        loop {
            let pause = if has_started {
                interval
            } else {
                (waited / START_PAUSE_DIVISOR).max(START_PAUSE_MIN).min(interval)
            };
            let pause = pause.min(timeout - waited);
            let mut paused = world.sleep(pause);
            loop {
                tokio::select! {
                    biased;
                    Some(result) = pending.next() => match result {
                        Ok(Ok(())) => return Ok(()),
                        Ok(Err(error)) => failure = Some(error.to_string()),
                        Err(_) => failure = None,
                    },
                    () = &mut paused => break,
                }
            }

            waited += pause;
            if waited >= timeout {
                return Err(Hang { has_started, timeout, failure });
            }
            if pending.len() < PENDING_MAX {
                let deadline = Deadline::after(world, self.hang_timeout);
                pending.push(Box::pin(within(world, deadline, probe(deadline))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Hang, Liveness, LivenessProbe};
    use outrigger_kernel::{Deadline, World, within};
    use outrigger_sim::SimWorld;
    use std::{future::pending, sync::Arc, time::Duration};

    const LIMITS: Liveness =
        Liveness { start_timeout: Duration::from_secs(100), hang_timeout: Duration::from_secs(10) };
    const WATCH_FOR: Duration = Duration::from_secs(1_000);

    enum Response {
        After(u64),
        Refused,
        Never,
    }

    /// Watches a child whose response depends on the second in which it is probed. Returns the hang, and its second.
    async fn watch(response: fn(u64) -> Response) -> Option<(Hang, u64)> {
        let world = SimWorld::new(0);
        let second = |world: &SimWorld| Duration::from_nanos(world.mono().0).as_secs();
        let child_world = Arc::clone(&world);
        let probe: LivenessProbe = Box::new(move |_| {
            let world = Arc::clone(&child_world);
            Box::pin(async move {
                match response(second(&world)) {
                    Response::After(seconds) => world.sleep(Duration::from_secs(seconds)).await,
                    Response::Refused => return Err("refused".into()),
                    Response::Never => pending().await,
                }
                Ok(())
            })
        });
        let end = Deadline::after(&*world, WATCH_FOR);
        let hang = within(&*world, end, LIMITS.until_hang(&probe, &*world)).await.ok()?;
        Some((hang, second(&world)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_hang_is_found_one_timeout_after_the_last_success() {
        let response = |second| if second < 21 { Response::After(0) } else { Response::Never };
        let (hang, second) = watch(response).await.unwrap();
        assert_eq!(second, 30);
        assert_eq!(hang.to_string(), "has failed its liveness probe for 10s (no response)");
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_has_its_own_timeout() {
        let slow = |second| if second < 90 { Response::Refused } else { Response::After(0) };
        assert_eq!(watch(slow).await, None);

        let (hang, second) = watch(|_| Response::Refused).await.unwrap();
        assert_eq!(second, 100);
        let expected = "has not passed its liveness probe within 100s of its start (refused)";
        assert_eq!(hang.to_string(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_responses_and_single_lost_probes_are_no_hang() {
        assert_eq!(watch(|_| Response::After(7)).await, None);
        let lossy = |second| if second % 8 < 2 { Response::After(0) } else { Response::Never };
        assert_eq!(watch(lossy).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_watcher_is_no_hang() {
        // The machine sleeps from second 21 to 521 with a probe pending, and the child needs a moment after it wakes.
        let response = |second| match second {
            20..523 => Response::Never,
            _ => Response::After(0),
        };
        let suspend = async {
            SimWorld::new(0).sleep(Duration::from_secs(21)).await;
            tokio::time::advance(Duration::from_secs(500)).await;
        };
        let (hang, ()) = tokio::join!(watch(response), suspend);
        assert_eq!(hang, None);
    }
}
