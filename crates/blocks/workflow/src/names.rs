//! The names of engines and the ids of instances.

use crate::error::{ID_BYTES_MAX, WorkflowError};
use outrigger_kernel::{StorageName, World};
use outrigger_keyspace::{Corrupt, KeyPart, KeyReader};
use outrigger_proto::workflows::TaskRouter;
use std::{cmp::Ordering, fmt, ops::Deref, sync::Arc};
use uuid::Builder;

/// Stands between the names of an app and of an extension. No app's id has it, but a namespace may.
const SEPARATOR: char = ':';

/// The name under which the instances of one engine are stored.
///
/// For an app's own code, that is the app's storage name, such as `live/shop`. For an [extension](crate::Extension), `:` and the name of
/// the extension follow. Routers and parents in a history have this name as their app id.
///
/// Access policies, encryption keys and problems belong to the [app](Self::app), and not to one of its engines.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct EngineName {
    app: StorageName,
    /// The whole name, if it is that of an extension. It is shared, since every key of an instance clones the name.
    with_extension: Option<Arc<String>>,
}

impl EngineName {
    /// The engine for the workflows in the code of `app`.
    pub(crate) fn of_code(app: StorageName) -> Self {
        Self { app, with_extension: None }
    }

    /// The engine of `app` for the extension with this name.
    pub(crate) fn of_extension(app: &StorageName, extension: &str) -> Self {
        Self::from_text(format!("{app}{SEPARATOR}{extension}"))
    }

    /// Takes a name from a stored key, a record or an event.
    pub(crate) fn from_text(text: impl Into<String>) -> Self {
        let text = text.into();
        let start_of_id = text.rfind('/').unwrap_or_default();
        let Some(length_of_id) = text[start_of_id..].find(SEPARATOR) else {
            return Self::of_code(StorageName::from_text(text));
        };
        let app = StorageName::from_text(&text[..start_of_id + length_of_id]);
        Self { app, with_extension: Some(Arc::new(text)) }
    }

    /// The app that has the engine.
    #[must_use]
    pub fn app(&self) -> &StorageName {
        &self.app
    }

    pub(crate) fn into_app(self) -> StorageName {
        self.app
    }

    pub(crate) fn is_extension(&self) -> bool {
        self.with_extension.is_some()
    }

    /// Whether it is the engine for the workflows in the code of `app`.
    pub(crate) fn is_code_of(&self, app: &StorageName) -> bool {
        !self.is_extension() && self.app == *app
    }

    /// Its text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.with_extension.as_deref().map_or(self.app.as_str(), String::as_str)
    }

    /// Its text, for a record or an event.
    pub(crate) fn to_text(&self) -> String {
        self.as_str().to_owned()
    }
}

impl From<EngineName> for String {
    fn from(name: EngineName) -> Self {
        if name.is_extension() { name.to_text() } else { name.app.into() }
    }
}

impl Deref for EngineName {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

/// In the order of stored keys.
impl Ord for EngineName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for EngineName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Encoded as its text is.
impl KeyPart for EngineName {
    fn write(&self, out: &mut Vec<u8>) {
        match &self.with_extension {
            None => self.app.write(out),
            Some(text) => String::write(text, out),
        }
    }

    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        String::read(reader).map(Self::from_text)
    }
}

impl fmt::Display for EngineName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), formatter)
    }
}

impl fmt::Debug for EngineName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), formatter)
    }
}

/// The engine that a workflow or a client of `caller` means by `target`, which is `id` or `namespace/id`.
pub(crate) fn resolve(caller: &EngineName, target: &str) -> Result<EngineName, WorkflowError> {
    let namespace = caller.app().name().namespace();
    let (target_namespace, app_id) = target.split_once('/').unwrap_or((namespace, target));
    if target_namespace != namespace || app_id.contains('/') {
        return Err(WorkflowError::Namespace(target.to_owned()));
    }
    Ok(EngineName::from_text(StorageName::new(namespace, app_id)))
}

/// The engine that `router` leads to; `None` if that is `caller`.
pub(crate) fn target(
    caller: &EngineName,
    router: &TaskRouter,
) -> Result<Option<EngineName>, WorkflowError> {
    let engine = match (router.target_app_namespace(), router.target_app_id()) {
        (_, "") => return Ok(None),
        ("", id) => resolve(caller, id)?,
        (namespace, id) => resolve(caller, &format!("{namespace}/{id}"))?,
    };
    Ok((engine != *caller).then_some(engine))
}

pub(crate) fn check_id(id: &str) -> Result<(), WorkflowError> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len());
    if is_valid { Ok(()) } else { Err(WorkflowError::Id(id.len())) }
}

/// A new random UUID.
pub(crate) fn new_id(world: &dyn World) -> String {
    let high = world.random();
    let low = world.random();
    let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
    Builder::from_random_bytes(bytes).into_uuid().to_string()
}

#[cfg(test)]
#[test]
fn ids_resolve_in_the_callers_namespace_only() {
    for (own, id, stored) in [
        ("shop", "pay", Some("pay")),
        ("shop", "default/pay", Some("pay")),
        ("prod/shop", "pay", Some("prod/pay")),
        ("prod/shop", "prod/pay", Some("prod/pay")),
        ("shop", "prod/pay", None),
        ("shop", "default/prod/pay", None),
        ("staging/blog", "prod/shop", None),
        ("prod/shop", "default/pay", None),
    ] {
        assert_eq!(
            resolve(&EngineName::from_text(own), id).ok().as_deref(),
            stored,
            "{id} for {own}"
        );
    }
}

#[cfg(test)]
#[test]
fn the_name_of_an_engine_is_stored_as_its_text() {
    for (text, app) in [
        ("shop", "shop"),
        ("live/shop", "live/shop"),
        ("live/shop:sagas", "live/shop"),
        ("eu:live/shop", "eu:live/shop"),
        ("eu:live/shop:sagas", "eu:live/shop"),
    ] {
        let name = EngineName::from_text(text);
        assert_eq!([name.as_str(), name.app().as_str()], [text, app]);

        let mut key = Vec::new();
        name.write(&mut key);
        assert_eq!(String::read(&mut KeyReader::new(&key)).as_deref(), Ok(text));
        assert_eq!(EngineName::read(&mut KeyReader::new(&key)), Ok(name));
    }
}
