//! Asks whether other runtimes of an app run. A runtime that starts has had no heartbeats yet, and the registry also has crashed processes.

use crate::{Node, siblings::Siblings};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_changes::{OtherRuntimes, RESPONSE_TIMEOUT};
use outrigger_coordination::{Registry, RegistryError};
use outrigger_kernel::{AppName, BoxFuture, Deadline, StorageName, within};
use outrigger_membership::peers::PeerProcesses;
use outrigger_server::{
    queues::{Queue, Work},
    registry::forward::{ForwardError, ForwardedRequest},
};
use outrigger_telemetry::logging::NOTICE;
use std::{future::ready, io::ErrorKind, time::Duration};

const ASKING_PAUSE: Duration = Duration::from_millis(500);

/// The runtimes of `app` in other processes.
pub(crate) struct Others<'a> {
    pub(crate) node: &'a Node,
    pub(crate) app: AppName<'a>,
}

impl Others<'_> {
    /// Those that may be running; `None` if that cannot be found out.
    async fn siblings(&self) -> Option<Siblings<'_>> {
        let app = self.node.changing(self.app, None);
        let finding = Siblings::find(self.node, self.app);
        let registered = app.while_store_responds(finding).await.ok()?.ok()?;
        let deadline = Deadline::after(app.world, RESPONSE_TIMEOUT);
        within(app.world, deadline, Box::pin(registered.without_ended())).await.ok()
    }
}

impl OtherRuntimes for Others<'_> {
    fn any_runs(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let is_app = |app: &StorageName| app.name() == self.app;
            let asking = any_runs_elsewhere(self.node, &is_app, RESPONSE_TIMEOUT);
            let app = self.node.changing(self.app, None);
            matches!(app.while_store_responds(asking).await, Ok(Ok(true)))
        })
    }

    fn do_without<'a>(&'a self, queue: &'a Queue) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(siblings) = self.siblings().await else { return false };
            siblings.do_without(queue).await
        })
    }

    fn look_into<'a>(&'a self, queue: &'a Queue) -> BoxFuture<'a, Option<Work>> {
        Box::pin(async move { self.siblings().await?.work_in(queue).await })
    }
}

/// Whether another runtime answers that has an app that `counts`. Each has `timeout` to answer, once the registry is read.
pub(crate) async fn any_runs_elsewhere(
    node: &Node,
    counts: &(dyn Fn(&StorageName) -> bool + Sync),
    timeout: Duration,
) -> Result<bool, RegistryError> {
    let (Some(peers), Ok(Some(space))) = (node.engines.peers(), node.engines.durable()) else {
        return Ok(false);
    };
    let answers = FuturesUnordered::new();
    for process in Registry::new(space).processes().await? {
        let mut apps =
            process.apps.iter().map(|hosted| StorageName::new(&hosted.namespace, &hosted.id));
        if let Some(app) = apps.find(|app| counts(app)) {
            answers.push(responds(node, peers, process.instance.id.clone(), app, timeout));
        }
    }
    Ok(answers.any(ready).await)
}

/// Whether `process` responds within `timeout`. Silence is logged, since it does not prove that the process has ended.
async fn responds(
    node: &Node,
    peers: &PeerProcesses,
    process: String,
    app: StorageName,
    timeout: Duration,
) -> bool {
    let deadline = Deadline::after(&*node.world, timeout);
    let asking = is_running(node, peers, process, app.clone());
    within(&*node.world, deadline, asking).await.unwrap_or_else(|_| {
        tracing::warn!(target: NOTICE, "a runtime of {app} is registered, but has not responded for {timeout:?} and counts as stopped; if it is only paused or cut off, stop it now");
        false
    })
}

/// Asks `process` until it answers, or is gone for certain.
async fn is_running(node: &Node, peers: &PeerProcesses, process: String, app: StorageName) -> bool {
    let request = ForwardedRequest {
        app: app.into(),
        method: "GET".to_owned(),
        uri: "/v1.0/healthz".to_owned(),
        ..ForwardedRequest::default()
    };
    loop {
        match peers.forward(&process, request.clone()).await {
            Ok(_) => return true,
            // A release before 0.3 has refused the request.
            Err(ForwardError::NotSent(error)) if error.kind() == ErrorKind::Unsupported => {
                return true;
            }
            Err(_) if peers.is_gone(&process).await => return false,
            Err(_) => node.world.sleep(ASKING_PAUSE).await,
        }
    }
}
