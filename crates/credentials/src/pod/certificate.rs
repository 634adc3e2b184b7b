//! [`PodIdentity`]: the certificate of this pod, and the review of its operators.

use super::{
    client,
    files::{self, Credentials},
    messages::{Certificate, Denial, Outcome, Request, Wanted},
};
use arc_swap::ArcSwap;
use outrigger_engine_raft::tls::{Renewable, Resolve, enrolment::NewKey};
use outrigger_identity::HostCredential;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_namespaces::pods::app_namespace;
use outrigger_server::{AdminToken, http::OperatorReview};
use outrigger_settings::pod::PodSettings;
use outrigger_work::LoopBackoff;
use std::{fmt, fs, io, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long a restarted container waits for a new certificate before it goes on with the saved one.
const RESTART_TIMEOUT: Duration = Duration::from_secs(4);
const FIRST_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// A certificate for a day is renewed after an hour, so that an outage may last 23.
const RENEWALS_PER_LIFETIME: u32 = 24;
/// Includes the wait for a turn.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(20);
const OTHER_RESPONSE: &str = "the node's response does not fit the request";

/// The side of a sidecar.
pub struct PodIdentity {
    /// The store's name for the pod's namespace.
    pub bound_to: String,
    /// Its key and certificate, which are replaced while in use.
    pub tls: Arc<Renewable>,
    /// Closes the admin routes to the app.
    admin_token: String,
    certificate: ArcSwap<Certificate>,
    /// Held during the review of an operator, so that one app cannot flood the API server.
    reviewing: Mutex<()>,
    settings: PodSettings,
    resolve: Resolve,
    world: Arc<dyn World>,
}

impl PodIdentity {
    /// Waits until the pod has a certificate, or is refused. `resolve` finds the nodes of its store.
    pub async fn obtain(
        settings: &PodSettings,
        resolve: Resolve,
        world: &Arc<dyn World>,
    ) -> Result<Arc<Self>, Denial> {
        let admin_token = files::admin_token(&settings.folder).map_err(|error| {
            Denial::Refused(format!("{} cannot be written: {error}", settings.folder.display()))
        })?;
        let credentials = match Credentials::read(&settings.folder) {
            Some(saved) if world.wall().0 < saved.certificate.expires_ms => {
                new_or_saved(settings, saved, resolve, world).await
            }
            // The roots of an expired certificate are still newer than those with which the pod was created.
            Some(saved) => {
                wait_for(settings, &saved.certificate.node_roots, resolve, world).await?
            }
            None => wait_for(settings, &settings.roots, resolve, world).await?,
        };

        let tls = Renewable::new(&credentials.key, &credentials.certificate.issued())
            .map_err(Denial::unavailable)?;
        let bound_to = bound_to(&credentials.certificate)
            .ok_or_else(|| Denial::unavailable(OTHER_RESPONSE))?;
        credentials.save(&settings.folder);
        Ok(Arc::new(Self {
            bound_to,
            tls,
            admin_token,
            certificate: ArcSwap::from_pointee(credentials.certificate),
            reviewing: Mutex::default(),
            settings: settings.clone(),
            resolve,
            world: Arc::clone(world),
        }))
    }

    /// The token that closes the admin routes to the app.
    pub fn admin_token(&self) -> Option<AdminToken> {
        AdminToken::new(&self.admin_token)
    }

    /// When the current certificate expires.
    pub fn expires(&self) -> Wall {
        Wall(self.certificate.load().expires_ms)
    }

    /// The time until the next regular renewal.
    pub fn due_in(&self) -> Duration {
        let issued = Wall(self.certificate.load().issued_ms);
        let interval = self.expires().since(issued) / RENEWALS_PER_LIFETIME;
        interval.saturating_sub(self.world.wall().since(issued))
    }

    /// Replaces key and certificate with the help of one of `nodes`.
    pub async fn renew(&self, nodes: &[String]) -> Result<(), Denial> {
        let current = self.certificate.load_full();
        let new =
            enrol(&self.settings, nodes, &current.node_roots, self.resolve, &self.world).await?;
        self.tls.replace(&new.key, &new.certificate.issued()).map_err(Denial::unavailable)?;
        new.save(&self.settings.folder);
        self.certificate.store(Arc::new(new.certificate));
        Ok(())
    }
}

impl OperatorReview for PodIdentity {
    fn operator<'a>(&'a self, token: &'a str) -> BoxFuture<'a, io::Result<String>> {
        let world = &*self.world;
        let namespace = app_namespace(&self.bound_to).to_owned();
        let request =
            Request { token: token.to_owned(), wanted: Some(Wanted::Operator(namespace)) };
        let asking = async move {
            let _turn = self.reviewing.lock().await;
            let current = self.certificate.load_full();
            client::ask(&self.settings.nodes, &current.node_roots, &request, self.resolve, world)
                .await
        };

        Box::pin(async move {
            let outcome = within(world, Deadline::after(world, OPERATOR_TIMEOUT), asking).await;
            match outcome.map_err(io::Error::other)?.map_err(io::Error::other)? {
                Outcome::Operator(name) => Ok(name),
                _ => Err(io::Error::other(OTHER_RESPONSE)),
            }
        })
    }
}

impl fmt::Debug for PodIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PodIdentity({})", self.bound_to)
    }
}

fn bound_to(certificate: &Certificate) -> Option<String> {
    HostCredential::of(certificate.chain.first()?)?.namespace().map(str::to_owned)
}

/// A new certificate is preferred, since the `saved` one may be revoked, or unknown to a restored store. A refusal does not count
/// against the saved one: the token may have expired while the API server was down.
async fn new_or_saved(
    settings: &PodSettings,
    saved: Credentials,
    resolve: Resolve,
    world: &Arc<dyn World>,
) -> Credentials {
    let enrolling = enrol(settings, &settings.nodes, &saved.certificate.node_roots, resolve, world);
    let new = within(&**world, Deadline::after(&**world, RESTART_TIMEOUT), enrolling).await;
    new.map_err(Denial::unavailable).flatten().unwrap_or_else(|why| {
        tracing::warn!("starting with the pod's saved certificate: {why}");
        // It is due for renewal at once.
        let issued_ms = 0;
        Credentials { certificate: Certificate { issued_ms, ..saved.certificate }, key: saved.key }
    })
}

async fn wait_for(
    settings: &PodSettings,
    roots: &[Vec<u8>],
    resolve: Resolve,
    world: &Arc<dyn World>,
) -> Result<Credentials, Denial> {
    let mut backoff = FIRST_BACKOFF;
    let mut reported = String::new();
    loop {
        match enrol(settings, &settings.nodes, roots, resolve, world).await {
            Err(Denial::Unavailable(why)) if why == reported => {}
            Err(Denial::Unavailable(why)) => {
                tracing::warn!("waiting for the pod's certificate: {why}");
                reported = why;
            }
            decided => return decided,
        }
        backoff.wait(&**world).await;
    }
}

async fn enrol(
    settings: &PodSettings,
    nodes: &[String],
    roots: &[Vec<u8>],
    resolve: Resolve,
    world: &Arc<dyn World>,
) -> Result<Credentials, Denial> {
    // Read each time, since the kubelet replaces it.
    let token = fs::read_to_string(&settings.token_file).map_err(|error| {
        Denial::Refused(format!("{} cannot be read: {error}", settings.token_file.display()))
    })?;
    let NewKey { key, request } = NewKey::generate().map_err(Denial::unavailable)?;
    let request =
        Request { token: token.trim().to_owned(), wanted: Some(Wanted::Certificate(request)) };
    let mut outcome = Box::pin(client::ask(nodes, roots, &request, resolve, &**world)).await;

    // The pod may have missed a change of the cluster's secret, or forgotten it in a reboot.
    if matches!(outcome, Err(Denial::Unavailable(_)))
        && let Some(controller) = &settings.controller
    {
        match client::current_roots(controller, world).await {
            Ok(current) if current == roots => {}
            Ok(current) => {
                outcome = Box::pin(client::ask(nodes, &current, &request, resolve, &**world)).await
            }
            Err(error) => {
                tracing::debug!(%error, "cannot get the store's roots from the controller")
            }
        }
    }

    match outcome? {
        Outcome::Certificate(certificate) => Ok(Credentials { key, certificate }),
        _ => Err(Denial::unavailable(OTHER_RESPONSE)),
    }
}
