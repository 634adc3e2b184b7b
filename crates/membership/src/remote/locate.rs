//! Finds the host that a process is attached to, and a route to that host.

use super::{hosts::StoreHosts, protocol::PROCESSES};
use futures_util::{
    StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};
use http::{Method, Response};
use outrigger_calls::{Body, body};
use outrigger_kernel::{Deadline, World, within};
use parking_lot::Mutex;
use std::{collections::HashMap, io, pin::pin, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// How often the other hosts are asked for a process while one is silent.
const LOCATE_INTERVAL: Duration = Duration::from_millis(400);
/// How long a node may be silent before it is tried through the other nodes.
const DETOUR_DELAY: Duration = Duration::from_secs(1);

/// How the host of a process is reached.
#[derive(Clone)]
struct Route {
    /// The host that gets the requests.
    host: String,
    /// The prefix of their paths. It is empty unless that host passes them on to another node.
    prefix: String,
}

/// The routes to the processes of other hosts.
pub(super) struct Locator {
    hosts: Arc<StoreHosts>,
    /// By process: how its host is reached.
    routes: Mutex<HashMap<String, Route>>,
    world: Arc<dyn World>,
}

impl Locator {
    pub(super) fn new(hosts: Arc<StoreHosts>, world: Arc<dyn World>) -> Self {
        Self { hosts, routes: Mutex::default(), world }
    }

    /// Whether the other hosts report `process` as gone; `false` if none responds.
    pub(super) async fn is_gone(&self, process: &str) -> bool {
        Box::pin(self.locate(process))
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Finds a route to `process`; [`io::ErrorKind::NotFound`] if the process is gone. In a cluster, a process also
    /// counts as gone if neither this process nor the leader can reach its node.
    async fn locate(&self, process: &str) -> io::Result<Route> {
        self.forget(process);
        let holder = self.hosts.any().await?;
        let hosts = if self.hosts.is_cluster { self.hosts.addresses() } else { vec![holder] };
        let path = format!("{PROCESSES}{process}");
        let has_failed = CancellationToken::new();
        let detour = async {
            has_failed.run_until_cancelled(self.world.sleep(DETOUR_DELAY)).await;
            self.find_detour(&path).await
        };
        let route = match select(pin!(self.find_directly(hosts, &path)), pin!(detour)).await {
            Either::Left((Err(error), detour)) if error.kind() != io::ErrorKind::NotFound => {
                has_failed.cancel();
                detour.await.ok_or(error)?
            }
            Either::Left((direct, _)) => direct?,
            Either::Right((Some(route), _)) => route,
            Either::Right((None, direct)) => direct.await?,
        };
        self.routes.lock().insert(process.to_owned(), route.clone());
        Ok(route)
    }

    /// The one of `hosts` that has the process at `path`.
    async fn find_directly(&self, hosts: Vec<String>, path: &str) -> io::Result<Route> {
        let mut silent = Vec::new();
        let mut reachable = Vec::new();
        let mut responses = self.hosts.get_from(hosts, path);
        loop {
            let again = Deadline::after(&*self.world, LOCATE_INTERVAL);
            let (host, response) = match within(&*self.world, again, responses.next()).await {
                Ok(Some(next)) => next,
                Ok(None) => break,
                // The process may be moving from the host that is silent to one that has answered.
                Err(_) => {
                    let answers: Vec<_> =
                        self.hosts.get_from(reachable.clone(), path).collect().await;
                    let Some(answer) = answers.into_iter().find(|(_, response)| response.is_ok())
                    else {
                        continue;
                    };
                    answer
                }
            };

            match response {
                Ok(_) => return Ok(Route { host, prefix: String::new() }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => reachable.push(host),
                Err(error) => silent.push((host, error)),
            }
        }

        for (host, error) in silent {
            if !self.hosts.is_cluster || !self.is_down(&host, &reachable).await {
                return Err(error);
            }
        }
        Err(io::ErrorKind::NotFound.into())
    }

    /// A node that reaches the node with the process at `path`.
    async fn find_detour(&self, path: &str) -> Option<Route> {
        let members = self.hosts.members();
        let mut tries = FuturesUnordered::new();
        for host in self.hosts.addresses() {
            for node in members.iter().filter(|node| **node != host) {
                let route = Route { host: host.clone(), prefix: format!("via/{node}/") };
                tries.push(async move {
                    self.send_along(&route, Method::GET, path, body::empty()).await.map(|_| route)
                });
            }
        }

        loop {
            if let Ok(route) = tries.next().await? {
                return Some(route);
            }
        }
    }

    /// Whether the leader is among the `reachable` nodes, and says that `node` does not answer it. Without the leader's word,
    /// it may be this process that is cut off.
    async fn is_down(&self, node: &str, reachable: &[String]) -> bool {
        for other in reachable {
            let leads = async |node: &str| {
                self.hosts.send(other, Method::GET, &format!("leads/{node}"), body::empty()).await
            };
            if leads(other).await.is_ok() {
                return leads(node)
                    .await
                    .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            }
        }
        false
    }

    async fn send_along(
        &self,
        Route { host, prefix }: &Route,
        method: Method,
        path: &str,
        body: Body,
    ) -> io::Result<Response<Body>> {
        self.hosts.send(host, method, &format!("{prefix}{path}"), body).await
    }

    /// Posts `body` to the path `what` for `process`, on the host that the process is attached to.
    pub(super) async fn post_to(
        &self,
        what: &str,
        process: &str,
        body: Body,
    ) -> io::Result<Response<Body>> {
        let cached = self.routes.lock().get(process).cloned();
        let route = match cached {
            Some(route) => route,
            None => Box::pin(self.locate(process)).await?,
        };
        self.send_along(&route, Method::POST, &format!("{what}{process}"), body)
            .await
            .inspect_err(|_| self.forget(process))
    }

    pub(super) fn forget(&self, process: &str) {
        self.routes.lock().remove(process);
    }
}
