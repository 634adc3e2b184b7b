//! Standby: a process whose version of the app is held back by a rollout owns slots only while no other process can.
//!
//! Whether another can is read from the group, since an instance may be ready without being a member. Processes on standby
//! are members of a second group, so that those that stand in do not give way to each other.

use crate::Slots;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use std::{convert::Infallible, future::pending, time::Duration};
use tokio::sync::watch;

/// How often a process on standby looks at the group.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For how many polls the group has no regular member before a process stands in.
const POLLS_TO_STAND_IN: u32 = 10;
/// For how many polls the group has a regular member before that process steps back.
const POLLS_TO_STEP_BACK: u32 = 2;

impl Slots {
    /// Has this process be on standby while `standby` holds `true`. Only the first call counts.
    pub fn follow_standby(&self, standby: watch::Receiver<bool>) {
        drop(self.standby.set(standby));
    }

    /// Whether this process is on standby.
    #[must_use]
    pub fn is_on_standby(&self) -> bool {
        self.standby.get().is_some_and(|standby| *standby.borrow())
    }

    /// Lists this process among [those on standby](Slots::members_on_standby) whenever it is. It must run for as long as this process
    /// is a member or waits to be one.
    pub fn show_standby(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            loop {
                self.until_standby_is(true).await;
                let stop = async {
                    self.until_standby_is(false).await;
                    // By then it has joined the regular group, so it is never missing from both.
                    self.space.world().sleep(POLL_INTERVAL).await;
                };
                Box::pin(self.on_standby().run(stop, |slot| slot.draining.cancelled_owned())).await;
            }
        })
    }

    /// The names of the processes that are on standby.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn members_on_standby(&self) -> BoxFuture<'_, Result<Vec<String>, StoreFault>> {
        Box::pin(async move {
            let status = self.on_standby().status().await?;
            Ok(status.members.into_iter().map(|member| member.name).collect())
        })
    }

    /// Waits until this process should join: it is not on standby, or the group has had no regular member for a while, or ever.
    pub fn until_needed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let needed = async {
                if !self.status().await.is_ok_and(|status| status.slots.is_empty()) {
                    self.until_regular_member(false, POLLS_TO_STAND_IN).await;
                }
            };
            tokio::select! {
                biased;
                () = self.until_standby_is(false) => {}
                () = needed => {}
            }
        })
    }

    /// Waits until this process, a member, should leave: it is on standby, and the group has a regular member.
    pub fn until_relieved(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                self.until_standby_is(true).await;
                tokio::select! {
                    biased;
                    () = self.until_standby_is(false) => {}
                    () = self.until_regular_member(true, POLLS_TO_STEP_BACK) => return,
                }
            }
        })
    }

    fn on_standby(&self) -> Self {
        Self::new(&self.space, &format!("{} standby", self.store), &self.joining.group, 1)
            .with_member(self.member())
    }

    async fn until_standby_is(&self, wanted: bool) {
        if let Some(standby) = self.standby.get() {
            drop(
                standby.clone().wait_for(|is_on_standby| *is_on_standby == wanted).await.map(drop),
            );
        }
        // Without a sender, the value will never be the wanted one.
        if self.is_on_standby() != wanted
            && self.standby.get().is_none_or(|standby| standby.has_changed().is_err())
        {
            pending::<()>().await;
        }
    }

    /// Waits until `polls` looks in a row agree with `wanted` on whether another member is not on standby.
    async fn until_regular_member(&self, wanted: bool, polls: u32) {
        let mut count = 0;
        while count < polls {
            self.space.world().sleep(POLL_INTERVAL).await;
            count = if self.has_regular_member().await == Some(wanted) { count + 1 } else { 0 };
        }
    }

    /// Whether another member is not on standby; `None` if the store cannot be read.
    async fn has_regular_member(&self) -> Option<bool> {
        let status = self.status().await.ok()?;
        let on_standby = self.members_on_standby().await.ok()?;
        let mut others = status.members.iter().filter(|member| member.name != self.member());
        Some(others.any(|member| !on_standby.contains(&member.name)))
    }
}
