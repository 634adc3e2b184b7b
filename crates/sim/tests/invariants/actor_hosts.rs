//! The hosts of actors in a simulation, and the messages between them.

use crate::cluster::locked;
use outrigger_actors::{ActorError, Actors, Cause, Message, Peers, Response};
use outrigger_kernel::{AppName, BoxFuture, World};
use outrigger_keyspace::Space;
use outrigger_sim::simulation::Process;
use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};
use tokio::sync::oneshot;

/// Every host that has started. Its name is its index.
#[derive(Default)]
pub(crate) struct Hosts(Mutex<Vec<(Arc<Process>, Weak<Actors>)>>);

impl Hosts {
    pub(crate) fn add(
        self: &Arc<Self>,
        process: &Arc<Process>,
        space: Space,
        lease: Duration,
    ) -> Arc<Actors> {
        let mut all = locked(&self.0);
        let actors = Arc::new(Actors::new(
            space,
            AppName::new("", "shop"),
            (all.len().to_string(), Arc::clone(self) as _),
            lease,
        ));
        all.push((Arc::clone(process), Arc::downgrade(&actors)));
        actors
    }

    fn host(&self, member: &str) -> Option<(Arc<Process>, Arc<Actors>)> {
        let (process, actors) = locked(&self.0).get(member.parse::<usize>().ok()?)?.clone();
        process.runs().then_some(process).zip(actors.upgrade())
    }
}

/// Runs `work` in `process` for as long as the result is awaited; `None` if the process ends first.
pub(crate) async fn run_in<T: Send + 'static>(
    process: &Process,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (mut sender, result) = oneshot::channel();
    let working = async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            done = work => drop(sender.send(done)),
        }
    };
    drop(process.spawn("request", Box::pin(working)));
    result.await.ok()
}

impl Peers for Hosts {
    fn send<'a>(
        &'a self,
        member: &'a str,
        message: &'a Message,
    ) -> BoxFuture<'a, Result<Response, ActorError>> {
        Box::pin(async move {
            let (process, actors) =
                self.host(member).ok_or_else(|| Cause::Moved.because("it is gone"))?;
            let message = message.clone();
            let response = run_in(&process, async move { actors.serve(&message).await }).await;
            response.ok_or_else(|| Cause::Unanswered.because("it was killed"))
        })
    }

    fn is_silent(&self, member: &str) -> bool {
        self.host(member).is_none_or(|(process, _)| process.node().is_paused())
    }
}
