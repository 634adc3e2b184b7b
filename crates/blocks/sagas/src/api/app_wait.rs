//! The wait for the app to say whether it subscribes to a [reserved](ReservedTopics) topic.

use outrigger_events::api::{GroupConflict, ReservedTopics};
use outrigger_kernel::Wall;
use outrigger_server::Host;
use std::time::Duration;

/// How long a topic waits for the app before that is a problem.
const APP_STARTS_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct AppWait {
    pub(super) since: Wall,
    /// Whether the app subscribed when it last said so. The waiting events are then the app's too, however long it is down.
    is_wanted: bool,
}

#[derive(Debug)]
enum Next {
    Read,
    ReadDespite(GroupConflict),
    Wait,
    Report(GroupConflict),
}

impl AppWait {
    pub(super) fn new(since: Wall) -> Self {
        Self { since, is_wanted: false }
    }

    /// Waits until the topic may be read, or until there is a problem to report.
    pub(super) async fn until_readable(
        &mut self,
        host: &Host,
        pubsub: &str,
        topic: &str,
    ) -> Result<(), GroupConflict> {
        loop {
            let conflict = ReservedTopics::against_runtime(host, pubsub, topic);
            let gives_up = |waited| ReservedTopics::gives_up_on_app(host, pubsub, waited);
            match self.decide(conflict, host.world.wall(), gives_up) {
                Next::Read => return Ok(()),
                Next::ReadDespite(conflict) => {
                    tracing::warn!(
                        app_id = &*host.app_id,
                        "{conflict}; {pubsub}/{topic} is read all the same, unless you pass --strict-resources"
                    );
                    return Ok(());
                }
                Next::Wait => host.world.sleep(POLL_INTERVAL).await,
                Next::Report(conflict) => return Err(conflict),
            }
        }
    }

    fn decide(
        &mut self,
        conflict: Option<GroupConflict>,
        now: Wall,
        gives_up: impl FnOnce(Duration) -> bool,
    ) -> Next {
        let Some(conflict) = conflict else {
            self.is_wanted = false;
            return Next::Read;
        };
        self.is_wanted |= !matches!(conflict, GroupConflict::Undecided);

        let waited = now.since(self.since);
        if self.is_wanted {
            Next::Report(conflict)
        } else if waited < APP_STARTS_WITHIN {
            Next::Wait
        } else if gives_up(waited) {
            Next::ReadDespite(conflict)
        } else {
            Next::Report(conflict)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AppWait, GroupConflict, Next, Wall};

    const START: Wall = Wall(0);
    const NEXT_DAY: Wall = Wall(86_400_000);
    const SILENT: Option<GroupConflict> = Some(GroupConflict::Undecided);

    #[test]
    fn a_silent_app_is_waited_for_then_reported_then_given_up() {
        let mut wait = AppWait::new(START);
        assert!(matches!(wait.decide(SILENT, START, |_| true), Next::Wait));
        assert!(matches!(wait.decide(SILENT, NEXT_DAY, |_| false), Next::Report(_)));
        assert!(matches!(wait.decide(SILENT, NEXT_DAY, |_| true), Next::ReadDespite(_)));
    }

    #[test]
    fn an_app_that_has_subscribed_is_not_given_up_while_it_is_down() {
        let mut wait = AppWait::new(START);
        let subscribed = Some(GroupConflict::With("a trigger".to_owned()));
        assert!(matches!(wait.decide(subscribed, START, |_| true), Next::Report(_)));
        assert!(matches!(wait.decide(SILENT, NEXT_DAY, |_| true), Next::Report(_)));

        // It comes back without the subscription, and goes down again.
        assert!(matches!(wait.decide(None, NEXT_DAY, |_| true), Next::Read));
        assert!(matches!(wait.decide(SILENT, NEXT_DAY, |_| true), Next::ReadDespite(_)));
    }
}
