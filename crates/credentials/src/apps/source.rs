//! The source of this process's certificates, and obtaining an app's first one.

use super::{
    Identities,
    files::{self, PemFiles},
    joining::{self, AuthorityAddress, JoinError, address},
};
use crate::settings::node::{IdentitySettings, IdentitySource};
use outrigger_command::failure::{Exit, Failure};
use outrigger_identity::{
    Authority, AuthorityError, AuthoritySettings, Credentials, Enrolled, Enrolments, KeyRequest,
    SealKey, Workload,
};
use outrigger_kernel::{Deadline, namespace_or_default};
use outrigger_keyspace::Space;
use std::{path::PathBuf, sync::Arc, time::Duration};

/// How long startup waits for an unreachable authority on another host.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between attempts to reach the authority.
const PAUSE: Duration = Duration::from_millis(500);

/// Where certificates come from.
pub(super) enum Source {
    /// The authority in the data folder.
    Local(Authority),
    /// An authority on another host.
    Joined { at: AuthorityAddress, token: Option<String>, enrolments: Enrolments },
    /// Files.
    Files { folder: PathBuf, skew: Duration },
}

impl Source {
    pub(super) async fn open(
        settings: &IdentitySettings,
        authority: AuthoritySettings,
        space: Space,
        seal: SealKey,
    ) -> Result<Self, Failure> {
        match &settings.source {
            IdentitySource::Files(folder) => {
                Ok(Self::Files { folder: folder.clone(), skew: authority.skew })
            }
            IdentitySource::Joined { at, token } => {
                let enrolments = Enrolments::new(space, seal);
                Ok(Self::Joined { at: at.clone(), token: token.clone(), enrolments })
            }
            IdentitySource::Unset | IdentitySource::Local => {
                let authority = Authority::new(space, seal, authority);
                let made = authority.init(&settings.trust_domain).await.map_err(failed)?;
                if made {
                    let domain = &settings.trust_domain;
                    tracing::info!("made a certificate authority for the trust domain {domain}");
                }
                Ok(Self::Local(authority))
            }
        }
    }
}

/// Converts an error of the authority into a failure.
pub fn failed(error: AuthorityError) -> Failure {
    let exit = match &error {
        AuthorityError::Refused(_) => Exit::Usage,
        AuthorityError::Absent => Exit::NotFound,
        _ => Exit::Failed,
    };
    let failure = Failure::new("OUTR-0034", exit, error.to_string());
    match error {
        AuthorityError::Refused(refused) => failure.why(refused.code()).help(refused.remedy()),
        AuthorityError::Absent => failure.help("make one: outrigger ca init"),
        AuthorityError::Sealed => failure.help(
            "put back the file identity.seal that belongs to this data; `outrigger explain OUTR-0034` says more",
        ),
        _ => failure,
    }
}

impl Identities {
    /// Obtains the first certificate of an app.
    pub(super) async fn first_certificate(
        &self,
        namespace: &str,
        app_id: &str,
    ) -> Result<Arc<Workload>, String> {
        let credentials = match &self.source {
            Source::Local(authority) => {
                authority.issue(namespace, app_id).await.map_err(|error| error.to_string())?
            }
            Source::Files { folder, skew } => {
                let read = files::read(&files::folder_of_app(folder, app_id))?;
                credentials_of_app(&read, *skew, namespace, app_id)?
            }
            Source::Joined { at, token, enrolments } => {
                self.joined(at, token.as_deref(), enrolments, (namespace, app_id)).await?
            }
        };
        Workload::new(credentials, Arc::clone(&self.world))
            .map_err(|refused| format!("{refused} ({}); {}", refused.code(), refused.remedy()))
    }

    /// The stored credentials if they are still valid, else new ones obtained with the token.
    async fn joined(
        &self,
        at: &AuthorityAddress,
        token: Option<&str>,
        enrolments: &Enrolments,
        app: (&str, &str),
    ) -> Result<Credentials, String> {
        let before = enrolments.get(app.0, app.1).await?;
        let is_valid = |enrolled: &Enrolled| {
            let made = Workload::new(enrolled.credentials.clone(), Arc::clone(&self.world));
            enrolled.authority == address(at) && made.is_ok()
        };
        if let Some(enrolled) = before.filter(is_valid) {
            return Ok(enrolled.credentials);
        }
        let token = token.ok_or(
            "this host has not joined that authority yet, or its certificate has expired: pass --join-token with what \
             `outrigger ca token` prints there",
        )?;
        let deadline = Deadline::after(&*self.world, AUTHORITY_TIMEOUT);
        let key = KeyRequest::new().map_err(|refused| refused.to_string())?;
        loop {
            match joining::join(at, token, key.clone(), app, &self.world).await {
                Ok(credentials) => {
                    let enrolled = Enrolled { authority: address(at), credentials };
                    enrolments.put(&enrolled).await?;
                    return Ok(enrolled.credentials);
                }
                Err(JoinError::Unreachable(_)) if !deadline.expired(self.world.mono()) => {
                    self.world.sleep(PAUSE).await;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

/// Parses the credentials in `texts`, and checks that they belong to the app.
pub(super) fn credentials_of_app(
    texts: &PemFiles,
    skew: Duration,
    namespace: &str,
    app_id: &str,
) -> Result<Credentials, String> {
    let credentials = texts.credentials(skew)?;
    let identity = credentials.identity();
    if identity.is_app(namespace, app_id) {
        return Ok(credentials);
    }
    let namespace = namespace_or_default(namespace);
    Err(format!(
        "the certificate is that of {identity}, not of the app {app_id} of the namespace {namespace}"
    ))
}
