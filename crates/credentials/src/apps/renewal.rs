//! Certificate renewal: after two thirds of the lifetime, and at once when the roots or the source files change, or when a
//! host starts that has joined an authority elsewhere, whose roots may have changed. A certificate stays in use until the
//! next one is there.

use super::{
    source::{CertificateError, RemoteAuthority, Source, credentials_of_app, roots_of},
    tasks::Tasks,
};
use crate::{
    files,
    joining::{self, address},
};
use outrigger_identity::{Authority, Enrolled, Workload};
use outrigger_kernel::World;
use outrigger_work::LoopBackoff;
use std::{path::Path, sync::Arc, time::Duration};

/// Interval between maintenance runs of the local authority's roots.
const MAINTAIN_EVERY: Duration = Duration::from_secs(60 * 60);
/// Interval between checks of the certificate files.
const FILES_EVERY: Duration = Duration::from_secs(5);
/// The shortest time between two renewals.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Initial and maximum backoff after a failed renewal.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_secs(1), Duration::from_secs(5 * 60));

/// Renews the certificate of each of `workloads` from `source`, until `tasks` end.
pub(super) fn start<'a>(
    source: Source,
    workloads: impl Iterator<Item = &'a Arc<Workload>>,
    tasks: &Tasks,
    world: Arc<dyn World>,
) {
    let renewal = Arc::new(Renewal { source, world });
    if let Source::Local(authority) = &renewal.source {
        let renewal = Arc::clone(&renewal);
        let authority = authority.clone();
        tasks.spawn("authority", async move { renewal.maintain(&authority).await });
    }
    for workload in workloads {
        let renewal = Arc::clone(&renewal);
        let workload = Arc::clone(workload);
        tasks.spawn("identity", async move { renewal.keep_renewed(&workload).await });
    }
}

struct Renewal {
    source: Source,
    world: Arc<dyn World>,
}

impl Renewal {
    async fn keep_renewed(&self, workload: &Arc<Workload>) {
        match &self.source {
            Source::Local(authority) => self.renew_locally(authority, workload).await,
            Source::Joined(authority) => self.renew_remotely(authority, workload).await,
            Source::Files { folder, skew } => self.reread(folder, *skew, workload).await,
        }
    }

    async fn maintain(&self, authority: &Authority) {
        loop {
            match authority.maintain().await {
                Ok(true) => tracing::info!("the roots of the certificate authority changed"),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "maintenance of the certificate authority failed")
                }
            }
            self.world.sleep(MAINTAIN_EVERY).await;
        }
    }

    /// The time until `workload` should be renewed, shortened by jitter so that renewals are spread out.
    fn until_due(&self, workload: &Workload) -> Duration {
        let now = self.world.wall();
        let left = workload.renew_at().since(now);
        let step = u32::try_from(self.world.random() % 1_000).unwrap_or(0);
        let early = left / 20 * step / 1_000;
        // A minimum, in case clock skew makes a certificate due as soon as it is issued.
        let least = (workload.expires().since(now) / 4).max(RENEWAL_INTERVAL_MIN);
        left.saturating_sub(early).max(least)
    }

    /// Renews with the local authority, when due and when its roots change.
    async fn renew_locally(&self, authority: &Authority, workload: &Workload) {
        let mut watch = authority.watch();
        let mut roots = roots_of(authority).await;
        let mut backoff = BACKOFF;
        loop {
            let due = self.until_due(workload);
            tokio::select! {
                () = self.world.sleep(due) => {}
                _ = watch.changed() => {
                    let latest_roots = roots_of(authority).await;
                    if latest_roots == roots {
                        continue;
                    }
                    roots = latest_roots;
                }
            }

            let identity = workload.identity();
            loop {
                let issued = authority.issue(identity.namespace(), identity.app_id()).await;
                let replaced = issued.and_then(|new| Ok(workload.replace(new)?));
                let Err(error) = replaced else {
                    backoff.reset();
                    log_certificate(workload);
                    break;
                };
                self.log_and_back_off(workload, &error, &mut backoff).await;
            }
        }
    }

    /// Renews with the authority of another host.
    async fn renew_remotely(&self, authority: &RemoteAuthority, workload: &Arc<Workload>) {
        let RemoteAuthority { at, token, enrolments } = authority;
        let mut backoff = BACKOFF;
        let mut due = RENEWAL_INTERVAL_MIN;
        loop {
            self.world.sleep(due).await;
            loop {
                let mut renewed = joining::renew(at, workload, &self.world).await;
                if let (Err(error), Some(token)) = (&renewed, token) {
                    // The root of the old certificate may be retired; the token allows joining again.
                    tracing::debug!(%error, "joining anew");
                    let identity = workload.identity();
                    let app = (identity.namespace(), identity.app_id());
                    let joined = joining::join_once(at, token, app, &self.world).await;
                    renewed = joined.or(renewed);
                }

                let replaced = renewed.and_then(|new| {
                    workload.replace(new.clone())?;
                    Ok(new)
                });
                match replaced {
                    Ok(credentials) => {
                        backoff.reset();
                        let enrolled = Enrolled { authority: address(at), credentials };
                        if let Err(error) = enrolments.put(&enrolled).await {
                            tracing::warn!(
                                error = error.to_string(),
                                "a new certificate was not saved for the next start"
                            );
                        }
                        log_certificate(workload);
                        due = self.until_due(workload);
                        break;
                    }
                    Err(error) => self.log_and_back_off(workload, &error, &mut backoff).await,
                }
            }
        }
    }

    async fn log_and_back_off(
        &self,
        workload: &Workload,
        error: &(dyn std::fmt::Display + Sync),
        backoff: &mut LoopBackoff,
    ) {
        let left = workload.expires().since(self.world.wall()).as_secs();
        let identity = workload.identity();
        tracing::warn!(%error, "the certificate of {identity}, which expires in {left} s, was not renewed");
        backoff.wait(&*self.world).await;
    }

    /// Reloads the certificate of `workload` when its files change.
    async fn reread(&self, folder: &Path, skew: Duration, workload: &Workload) {
        let identity = workload.identity();
        let app_folder = files::folder_of_app(folder, identity.app_id());
        let mut used = files::read(&app_folder).ok();
        let mut reported = None;
        loop {
            self.world.sleep(FILES_EVERY).await;
            let Ok(texts) = files::read(&app_folder) else { continue };
            if used.as_ref() == Some(&texts) {
                if workload.renew_at() < self.world.wall() && reported.as_ref() != Some(&texts) {
                    reported = Some(texts);
                    let left = workload.expires().since(self.world.wall()).as_secs();
                    tracing::warn!(
                        "the certificate of {identity} expires in {left} s, and its files have not changed"
                    );
                }
                continue;
            }

            let new = credentials_of_app(&texts, skew, identity.namespace(), identity.app_id());
            // Rejected files are retried: key and certificate may be written one after the other, and clocks differ.
            match new.and_then(|new| workload.replace(new).map_err(CertificateError::Key)) {
                Ok(()) => {
                    used = Some(texts);
                    log_certificate(workload);
                }
                Err(error) if reported.as_ref() != Some(&texts) => {
                    tracing::warn!(%error, "new files of {identity} are not used");
                    reported = Some(texts);
                }
                Err(_) => {}
            }
        }
    }
}

fn log_certificate(workload: &Workload) {
    tracing::info!("{} has a new certificate", workload.identity());
}
