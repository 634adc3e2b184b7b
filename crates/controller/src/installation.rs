//! Creates and repairs what the chart cannot contain: the root certificate, the webhooks' trust in it, and the definitions.
//!
//! Every replica does this, with writes that fail if the object has changed. Were it left to the leader, a replica of a new
//! release would wait for ever for a definition that the old leader does not know.

use crate::{
    api::{ADMISSION_GROUP, Api, ApiError, Kind, MUTATING_WEBHOOKS, SECRET},
    certificate::{CertificateError, Credentials, Root},
    context::Settings,
    conversion,
    definitions::{self, DEFINITION, KINDS, SUBSCRIPTION},
    watch::{Selection, Watched, any_changed},
};
use outrigger_kubernetes::names::{MANAGED_BY_LABEL, MANAGER};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;

const VALIDATING_WEBHOOKS: Kind = Kind::new(
    ADMISSION_GROUP,
    "v1",
    "ValidatingWebhookConfiguration",
    "validatingwebhookconfigurations",
);

/// The least time between two passes, also if another program keeps undoing our writes.
const PAUSE: Duration = Duration::from_secs(1);
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// Why the installation is not complete.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// A request failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The Secret has something else than a certificate and its key.
    #[error("the root certificate in the controller's Secret cannot be used: {0}")]
    Certificate(#[from] CertificateError),
    /// No controller of this name has run yet.
    #[error("there is no Secret {0} with the root certificate of a controller")]
    NoRoot(String),
    /// The API server does not serve a kind yet.
    #[error("the definition {0} is not established yet")]
    NotEstablished(String),
}

/// Returns the replica's credentials when everything is installed. A task then keeps both up to date.
pub(crate) async fn start(api: &Api, settings: &Settings) -> watch::Receiver<Credentials> {
    let installation = Installation { api: api.clone(), settings: settings.clone() };
    let credentials = loop {
        match installation.install().await {
            Ok(credentials) => break credentials,
            Err(error) => report(&error),
        }
        api.world.sleep(PAUSE).await;
    };
    let (sender, receiver) = watch::channel(credentials);
    drop(api.world.spawn("installation", Box::pin(installation.maintain(sender))));
    receiver
}

/// Makes the controller `name` in `namespace` convert Subscriptions, whoever has installed their definition.
pub async fn take_over_conversion(
    api: &Api,
    namespace: &str,
    name: &str,
) -> Result<(), InstallError> {
    let secret = api.get(SECRET, namespace, name).await?.unwrap_or_default();
    let root = Root::of_secret(&secret)
        .ok_or_else(|| InstallError::NoRoot(format!("{namespace}/{name}")))?;
    let mut conversion = conversion::webhook(namespace, name, &root.bundle());
    // A webhook has either a URL or a Service.
    conversion["webhook"]["clientConfig"]["url"] = Value::Null;
    let patch = json!({ "spec": { "conversion": conversion } });
    api.merge(DEFINITION, "", &definitions::name(SUBSCRIPTION), &patch).await?;
    Ok(())
}

struct Installation {
    api: Api,
    settings: Settings,
}

impl Installation {
    async fn install(&self) -> Result<Credentials, InstallError> {
        let credentials = self.issue(self.root(None).await?)?;
        self.set_bundles(&credentials.root).await?;
        self.define_kinds(&credentials.root, true).await?;
        Ok(credentials)
    }

    async fn maintain(self, credentials: watch::Sender<Credentials>) {
        let world = &self.api.world;
        let mut watches = self.watches();
        loop {
            world.sleep(PAUSE).await;
            watches.iter_mut().for_each(Watched::mark_seen);
            match self.repair(&credentials).await {
                Ok(()) => tokio::select! {
                    () = any_changed(&mut watches) => {}
                    () = world.sleep(RENEWAL_CHECK_INTERVAL) => {}
                },
                Err(error) => report(&error),
            }
        }
    }

    /// These only say when to look. What is written is based on a fresh and complete read.
    fn watches(&self) -> Vec<Watched> {
        let Self { api, settings } = self;
        let secret = Selection {
            namespace: Some(settings.namespace.clone()),
            ..Selection::named(&settings.name)
        };
        let mut watches = vec![api.watch(SECRET, secret)];
        for kind in [MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS] {
            watches.push(api.watch(kind, Selection::named(settings.webhook_configuration())));
        }

        for kind in KINDS {
            watches.push(api.watch(DEFINITION, Selection::named(definitions::name(kind))));
        }
        watches
    }

    async fn repair(&self, credentials: &watch::Sender<Credentials>) -> Result<(), InstallError> {
        let current = credentials.borrow().clone();
        // First, because it does not need the API server.
        if current.is_due(self.api.world.wall()) {
            credentials.send_replace(self.issue(current.root.clone())?);
        }

        let root = self.root(Some(&current.root)).await?;
        if root != current.root {
            credentials.send_replace(self.issue(root.clone())?);
            tracing::warn!(
                "the root certificate was replaced; restart all pods that have a sidecar"
            );
        }
        self.set_bundles(&root).await?;
        self.define_kinds(&root, false).await
    }

    fn issue(&self, root: Root) -> Result<Credentials, CertificateError> {
        Credentials::issue(root, &self.settings.host(), self.api.world.wall())
    }

    /// The root in the Secret. A deleted Secret gets the `current` root back, since pods trust no other. An emptied Secret
    /// gets a new root.
    async fn root(&self, current: Option<&Root>) -> Result<Root, InstallError> {
        let Settings { namespace, name, .. } = &self.settings;
        let Some(mut secret) = self.api.get(SECRET, namespace, name).await? else {
            let root = current.cloned().map_or_else(Root::generate, Ok)?;
            let secret = json!({
                "metadata": { "namespace": namespace, "name": name, "labels": { MANAGED_BY_LABEL: MANAGER } },
                "data": root.secret_data(),
            });
            self.api.create(SECRET, &secret).await?;
            return Ok(root);
        };

        if secret["data"].is_null() {
            secret["data"] = Root::generate()?.secret_data();
            self.api.replace(SECRET, &secret).await?;
        }
        Root::of_secret(&secret).ok_or_else(|| InstallError::NoRoot(format!("{namespace}/{name}")))
    }

    async fn set_bundles(&self, root: &Root) -> Result<(), ApiError> {
        let name = self.settings.webhook_configuration();
        for kind in [MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS] {
            let Some(installed) = self.api.get(kind, "", &name).await? else {
                tracing::warn!("there is no {} {name}", kind.name);
                continue;
            };
            let mut wanted = installed.clone();
            for webhook in
                wanted.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten()
            {
                webhook["clientConfig"]["caBundle"] = root.bundle().into();
            }

            if wanted != installed {
                self.api.replace(kind, &wanted).await?;
            }
        }
        Ok(())
    }

    async fn define_kinds(&self, root: &Root, is_starting: bool) -> Result<(), InstallError> {
        let conversion =
            conversion::webhook(&self.settings.namespace, &self.settings.name, &root.bundle());
        let mut outcome = Ok(());
        for kind in KINDS {
            let name = definitions::name(kind);
            let wanted = definitions::definition(kind, &conversion);
            let installed = match self.api.get(DEFINITION, "", &name).await? {
                Some(installed) => installed,
                None => self.api.create(DEFINITION, &wanted).await?,
            };
            if let Some(spec) = definitions::changes(&installed, &wanted, is_starting) {
                let version = &installed["metadata"]["resourceVersion"];
                let patch = json!({ "metadata": { "resourceVersion": version }, "spec": spec });
                self.api.merge(DEFINITION, "", &name, &patch).await?;
                tracing::info!("updated the definition {name}");
            }

            if !definitions::is_established(&installed) {
                outcome = Err(InstallError::NotEstablished(name));
            }
        }
        outcome
    }
}

fn report(error: &InstallError) {
    match error {
        // Another replica was faster.
        InstallError::Api(error) if error.is_conflict() => {}
        InstallError::NotEstablished(_) => tracing::info!("{error}"),
        _ => tracing::warn!("cannot maintain the certificate and the definitions: {error}"),
    }
}
