//! The component `workflow.outrigger`, which names the keys, the archive and the stores of an app's workflows and sagas.

use super::addresses::{StoreAddress, addresses, names};
use object_store::ObjectStore;
use outrigger_buckets::{Buckets, folder_of};
use outrigger_cipher::{
    EncryptionKey, PublicKey,
    settings::{ALLOW_UNENCRYPTED, keys},
};
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, Issue, Settings, spellings};
use outrigger_server::{
    Components,
    factory::{Assembly, Factory, Spec, owned, unusable},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const STORE: &str = "archiveStore";
const AFTER: &str = "archiveAfter";
const ACCESS_KEY: &str = "archiveAccessKey";
const SECRET_KEY: &str = "archiveSecretKey";

const AFTER_DEFAULT: Duration = Duration::from_hours(7 * 24);
/// Of one request to the bucket.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// How an app stores its workflows. The default is that of an app without the component.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    pub(crate) primary: Option<EncryptionKey>,
    pub(crate) secondary: Option<EncryptionKey>,
    /// Whether encryption is to be switched off.
    pub(crate) allows_unencrypted: bool,
    pub(crate) archive: Option<Archive>,
    /// The stores for its instances, by name. Only those that have been added are used.
    pub(crate) stores: BTreeMap<String, StoreAddress>,
}

impl outrigger_server::Component for Storage {}

/// The bucket for finished histories.
#[derive(Clone, Debug)]
pub(crate) struct Archive {
    pub(crate) objects: Arc<dyn ObjectStore>,
    /// As it is written in the component, for messages.
    pub(crate) location: String,
    /// How long after its end an instance is archived; `None` for only on request.
    pub(crate) after: Option<Duration>,
}

impl Storage {
    /// That of an app with these components.
    pub(crate) fn of(components: &Components) -> Arc<Self> {
        components.of::<Self>().values().next().cloned().unwrap_or_default()
    }

    /// The key with this [id](key_id).
    pub(super) fn key(&self, id: u64) -> Option<&EncryptionKey> {
        self.primary.iter().chain(&self.secondary).find(|key| key_id(key.public_key()) == id)
    }
}

/// The stores that an app with these components names for its workflows, by name.
#[must_use]
pub fn store_addresses(components: &Components) -> BTreeMap<String, StoreAddress> {
    Storage::of(components).stores.clone()
}

/// Builds the component, which has one of these `types`.
pub(crate) struct StorageFactory {
    pub(crate) types: &'static [&'static str],
}

impl Factory for StorageFactory {
    fn types(&self) -> &'static [&'static str] {
        self.types
    }

    fn check(&self, component: &Component, settings: &Settings<'_>, _: bool) -> Vec<Issue> {
        let issues = [
            keys(component, settings).err(),
            archive_after(component, settings).err(),
            names(component, settings).err(),
        ];
        issues.into_iter().flatten().collect()
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { component, name, values, ref settings, .. } = *spec;
        let [primary, secondary] = keys(component, settings)?;
        let storage = Storage {
            primary,
            secondary,
            allows_unencrypted: settings.switch(ALLOW_UNENCRYPTED)? == Some(true),
            // Opening an archive creates its folder.
            archive: if assembly.is_dry_run {
                None
            } else {
                archive(assembly, component, settings)?
            },
            stores: addresses(component, values)?,
        };

        let has_key = storage.primary.is_some() || storage.secondary.is_some();
        // A component without settings has no effect, so there may be any number of those.
        if !has_key
            && !storage.allows_unencrypted
            && storage.archive.is_none()
            && storage.stores.is_empty()
        {
            return Ok(Vec::new());
        }
        if let Some(other) = assembly.built.of::<Storage>().keys().next() {
            let why = format!("the component {other} already says how the app stores workflows");
            return Err(unusable(component, &why).help("join the two, or give them scopes"));
        }

        let capabilities = owned(if storage.primary.is_some() { &["ENCRYPTED"] } else { &[] });
        assembly.built.insert(name.to_owned(), Arc::new(storage));
        Ok(capabilities)
    }
}

fn archive_after(
    component: &Component,
    settings: &Settings<'_>,
) -> Result<Option<Duration>, Issue> {
    let Some(text) = settings.text(AFTER) else { return Ok(Some(AFTER_DEFAULT)) };
    if component.entry(STORE).is_none() {
        return Err(settings.unusable(AFTER, "there is no archiveStore to move histories to"));
    }
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(None);
    }
    let after = spellings::duration(text);
    after.map(Some).map_err(|_| settings.malformed(AFTER, "a duration such as 30d, or never"))
}

fn archive(
    assembly: &Assembly<'_>,
    component: &Component,
    settings: &Settings<'_>,
) -> Result<Option<Archive>, Issue> {
    let after = archive_after(component, settings)?;
    let Some(location) = settings.text(STORE).map(str::trim) else { return Ok(None) };
    let variables = variables(assembly, component, settings)?;
    let buckets = Buckets::new(variables.into_iter(), REQUEST_TIMEOUT, assembly.runtime.world());
    let opened = match (folder_of(location), settings.text("archiveRegion")) {
        (Some(folder), _) => {
            buckets.create(&assembly.runtime.folder().join(folder).to_string_lossy())
        }
        (None, Some(region)) => buckets.open(&format!("{location}#{region}")),
        (None, None) => buckets.open(location),
    };
    let objects = opened.map_err(|error| settings.unusable(STORE, &error.to_string()))?;
    Ok(Some(Archive { objects, location: location.to_owned(), after }))
}

/// The login in the component; without one, the variables of the process, which may name the role of its pod.
fn variables(
    assembly: &Assembly<'_>,
    component: &Component,
    settings: &Settings<'_>,
) -> Result<Vec<(String, String)>, Issue> {
    if settings.text(ACCESS_KEY).is_none() && settings.text(SECRET_KEY).is_none() {
        return Ok(assembly.runtime.variables(component));
    }
    let login = [
        ("AWS_ACCESS_KEY_ID", settings.required(ACCESS_KEY)?),
        ("AWS_SECRET_ACCESS_KEY", settings.required(SECRET_KEY)?),
        ("AWS_SESSION_TOKEN", settings.text("archiveSessionToken").unwrap_or_default()),
    ];
    Ok(login.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
}

/// What tells keys apart, whatever their names are: the first bytes of the public key.
pub(super) fn key_id(key: PublicKey) -> u64 {
    key.0.first_chunk().copied().map_or(0, u64::from_be_bytes)
}
