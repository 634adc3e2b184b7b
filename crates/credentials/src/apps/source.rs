//! The source of this process's certificates, and obtaining an app's first one.

use crate::{
    files::{self, FileError, PemFiles},
    joining::{self, AuthorityAddress, JoinError, address},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_identity::{
    Authority, AuthorityError, AuthoritySettings, Credentials, Enrolled, Enrolments,
    EnrolmentsError, Identity, KeyRequest, Refused, SealKey, Workload,
};
use outrigger_kernel::{Deadline, World, namespace_or_default};
use outrigger_keyspace::Space;
use outrigger_settings::node::{IdentitySettings, IdentitySource};
use std::{path::PathBuf, sync::Arc, time::Duration};

/// How long startup waits for an unreachable authority on another host.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between attempts to reach the authority.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Why an app has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The authority in the store has issued none.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// The authority of another host has issued none.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The authority is on another host, and there is neither a token nor a valid certificate to show to it.
    #[error(
        "this host has not joined that authority yet, or its certificate has expired: pass --join-token with what \
         `outrigger ca token` prints there"
    )]
    NotJoined,
    /// The certificate from an earlier start cannot be read from the store, or the new one cannot be saved there.
    #[error(transparent)]
    Store(#[from] EnrolmentsError),
    /// Its files cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The certificate is not valid.
    #[error("{}", .0.explained())]
    Invalid(Refused),
    /// A key cannot be made or used.
    #[error(transparent)]
    Key(Refused),
    /// The files have the certificate of another app.
    #[error(
        "the certificate is that of {found}, not of the app {app_id} of the namespace {namespace}"
    )]
    OtherApp {
        /// Whose certificate it is.
        found: Box<Identity>,
        /// The namespace of the app that needs one.
        namespace: String,
        /// Its id.
        app_id: String,
    },
}

/// Where certificates come from.
pub(super) enum Source {
    /// The authority in the data folder.
    Local(Authority),
    /// An authority on another host.
    Joined(RemoteAuthority),
    /// Files.
    Files { folder: PathBuf, skew: Duration },
}

/// An authority on another host.
pub(super) struct RemoteAuthority {
    pub(super) at: AuthorityAddress,
    pub(super) token: Option<String>,
    /// The certificates that it has issued, for the next start.
    pub(super) enrolments: Enrolments,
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
                Ok(Self::Joined(RemoteAuthority {
                    at: at.clone(),
                    token: token.clone(),
                    enrolments,
                }))
            }
            IdentitySource::Unset | IdentitySource::Local => {
                let authority = Authority::new(space, seal, authority);
                let is_new = authority.init(&settings.trust_domain).await.map_err(failed)?;
                if is_new {
                    let domain = &settings.trust_domain;
                    tracing::info!("made a certificate authority for the trust domain {domain}");
                }
                Ok(Self::Local(authority))
            }
        }
    }

    /// Obtains the first certificate of an app.
    pub(super) async fn first_certificate(
        &self,
        namespace: &str,
        app_id: &str,
        world: &Arc<dyn World>,
    ) -> Result<Arc<Workload>, CertificateError> {
        let credentials = match self {
            Self::Local(authority) => authority.issue(namespace, app_id).await?,
            Self::Files { folder, skew } => {
                let texts = files::read(&files::folder_of_app(folder, app_id))?;
                credentials_of_app(&texts, *skew, namespace, app_id)?
            }
            Self::Joined(authority) => authority.credentials(namespace, app_id, world).await?,
        };
        Workload::new(credentials, Arc::clone(world)).map_err(CertificateError::Invalid)
    }
}

impl RemoteAuthority {
    /// The stored credentials if they are still valid, else new ones obtained with the token.
    async fn credentials(
        &self,
        namespace: &str,
        app_id: &str,
        world: &Arc<dyn World>,
    ) -> Result<Credentials, CertificateError> {
        let Self { at, token, enrolments } = self;
        let stored = enrolments.get(namespace, app_id).await?;
        let is_valid = |enrolled: &Enrolled| {
            let workload = Workload::new(enrolled.credentials.clone(), Arc::clone(world));
            enrolled.authority == address(at) && workload.is_ok()
        };
        if let Some(enrolled) = stored.filter(is_valid) {
            return Ok(enrolled.credentials);
        }

        let token = token.as_deref().ok_or(CertificateError::NotJoined)?;
        let deadline = Deadline::after(&**world, AUTHORITY_TIMEOUT);
        let key = KeyRequest::new().map_err(CertificateError::Key)?;
        loop {
            match joining::join(at, token, key.clone(), (namespace, app_id), world).await {
                Ok(credentials) => {
                    let enrolled = Enrolled { authority: address(at), credentials };
                    enrolments.put(&enrolled).await?;
                    return Ok(enrolled.credentials);
                }
                Err(JoinError::Unreachable(_)) if !deadline.expired(world.mono()) => {
                    world.sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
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
) -> Result<Credentials, CertificateError> {
    let credentials = texts.credentials(skew).map_err(CertificateError::Invalid)?;
    let identity = credentials.identity();
    if identity.is_app(namespace, app_id) {
        return Ok(credentials);
    }
    Err(CertificateError::OtherApp {
        found: Box::new(identity.clone()),
        namespace: namespace_or_default(namespace).to_owned(),
        app_id: app_id.to_owned(),
    })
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

/// The fingerprints of the roots that are trusted.
pub(super) async fn roots_of(authority: &Authority) -> Result<Vec<String>, AuthorityError> {
    Ok(authority.status().await?.roots.iter().map(|root| root.hex()).collect())
}
