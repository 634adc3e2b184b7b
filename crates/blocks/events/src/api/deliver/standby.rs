//! Keeps the events of another system's broker from a version of the app that a rollout holds back.
//!
//! Only the embedded broker can divide a group's events between versions. At any other, the version on standby stays out of the group.

use crate::AnyBroker;
use tokio::sync::watch;

/// Whether the app has to stay out of its groups at one broker.
pub(crate) struct Standby(Option<watch::Receiver<bool>>);

impl Standby {
    /// That for `broker`, given the standby of the app.
    pub(crate) fn at(broker: &AnyBroker, of_app: &watch::Receiver<bool>) -> Self {
        Self(broker.is_external().then(|| of_app.clone()))
    }

    pub(crate) fn holds(&self) -> bool {
        self.0.as_ref().is_some_and(|standby| *standby.borrow())
    }

    /// Waits until it holds.
    pub(crate) async fn begun(&mut self) {
        if let Some(standby) = &mut self.0
            && standby.wait_for(|holds| *holds).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Waits until it does not hold.
    pub(crate) async fn ended(&mut self) {
        if let Some(standby) = &mut self.0
            && standby.wait_for(|holds| !*holds).await.is_err()
        {
            std::future::pending().await
        }
    }
}
