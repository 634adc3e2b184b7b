//! State stores by name, for commands that work on them without serving an app.

use super::{
    Node,
    components::{self, backend::Backend},
    resources::{self, Loaded},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::Relay;
use outrigger_kernel::AppName;
use outrigger_keyspace::Space;
use outrigger_resources::{Body, Component, type_catalog::Block};
use outrigger_server::{Adopts, scoping::Scoping};
use outrigger_settings::app::AppSettings;
use outrigger_state::{
    AnyStore, Capability, Encryption, KeyPrefix, Store, StoredKey,
    api::{
        StateComponent,
        factory::{self, actor_store, is_key_setting},
    },
};

pub use components::manifest::Manifest;

/// A state store that is open.
pub struct OpenStateStore {
    /// The store.
    pub store: AnyStore,
    /// How its values are encrypted.
    pub encryption: Encryption,
    /// How the keys of the app begin.
    pub prefix: String,
    /// How the keys of its actors begin, whatever `keyPrefix` says.
    pub actor_prefix: String,
    /// Whether it is the store of the app's actors.
    pub has_actors: bool,
    /// Notices for the user.
    pub notices: Vec<String>,
}

impl OpenStateStore {
    /// The `TYPE||ID||KEY` of a key that belongs to an actor of the app.
    #[must_use]
    pub fn actor_key<'k>(&self, key: &'k str) -> Option<&'k str> {
        app_of_actor(key).and(key.strip_prefix(&self.actor_prefix))
    }
}

/// The app whose actor has this key, if it is the key of an actor.
#[must_use]
pub fn app_of_actor(key: &str) -> Option<&str> {
    match StoredKey::parse(key) {
        StoredKey::ActorValue { app, .. } | StoredKey::ActorFence { app, .. } => Some(app),
        _ => None,
    }
}

impl Node {
    /// Opens the state store of the component `name`, ignoring its scopes. Of the other resources, only secret stores are
    /// built.
    pub async fn state_store(
        &self,
        app: &AppSettings,
        name: &str,
    ) -> Result<OpenStateStore, Failure> {
        self.open_state(app, name, (*self.resources.read(&app.resources)).clone()).await
    }

    /// The entries of the component `name` in the embedded store, whatever type its file has, with its encryption keys.
    pub async fn embedded_state(
        &self,
        app: &AppSettings,
        name: &str,
    ) -> Result<OpenStateStore, Failure> {
        let mut loaded = (*self.resources.read(&app.resources)).clone();
        // A file that cannot be read may be the one with the keys.
        loaded.check()?;

        let mut has_keys = false;
        for resource in &mut loaded.resources {
            if let Body::Component(component) = &mut resource.body
                && component.head.name == name
                && Block::of(&component.type_name) == Some(Block::State)
            {
                "state.outrigger".clone_into(&mut component.type_name);
                "v1".clone_into(&mut component.version);
                component.metadata.retain(|entry| is_key_setting(&entry.name));
                has_keys |= !component.metadata.is_empty();
            }
        }

        if has_keys {
            return self.open_state(app, name, loaded).await;
        }

        let store: AnyStore = Store::new(self.engines.space(Backend::Engine)?, name).into();
        let prefix = KeyPrefix::default().start(&app.id, &app.namespace, name);
        Ok(OpenStateStore {
            actor_prefix: store.scope_prefix(&app.namespace, &app.id),
            has_actors: actor_store(&loaded, app) == name,
            store,
            encryption: Encryption::default(),
            prefix,
            notices: Vec::new(),
        })
    }

    /// The name of another component of the app that has no encryption key, and has the same entries as `store`, which is that of
    /// the component `name`.
    pub async fn unencrypted_twin(
        &self,
        app: &AppSettings,
        name: &str,
        store: &OpenStateStore,
    ) -> Result<Option<String>, Failure> {
        // Only in another system can components with different names have the same entries.
        if store.store.location().is_none() {
            return Ok(None);
        }

        let loaded = self.resources.read(&app.resources);
        let components = loaded.components(&app.id, &app.namespace);
        let Some(own) = components.iter().find(|component| component.head.name == name) else {
            return Ok(None);
        };
        for other in &components {
            let has_keys = other.metadata.iter().any(|entry| is_key_setting(&entry.name));
            if has_keys || !other.type_name.eq_ignore_ascii_case(&own.type_name) {
                continue;
            }

            let open = match Box::pin(self.state_store(app, &other.head.name)).await {
                Ok(open) => open,
                // The app's runtime leaves it out too.
                Err(_) if other.ignore_errors == Some(true) => continue,
                Err(failure) => {
                    let why = format!("{} may have the same entries as {name}", other.head.name);
                    return Err(failure.why(why));
                }
            };
            if open.store.is_same_place(&store.store) && open.prefix == store.prefix {
                return Ok(Some(other.head.name.clone()));
            }
        }
        Ok(None)
    }

    /// A part of the embedded store for what a command notes between its runs.
    pub fn notes_of_command(&self, name: &str) -> Result<Store, Failure> {
        // No component has a colon in its name.
        Ok(Store::new(self.engines.space(Backend::Engine)?, format!("command:{name}")))
    }

    /// The key space with the pending writes of caches, if the app's resources have a cache.
    pub fn space_of_caches(&self, app: &AppSettings) -> Result<Option<Space>, Failure> {
        let loaded = self.resources.read(&app.resources);
        let has_cache = components_in(&loaded).any(factory::is_cache);
        has_cache.then(|| self.engines.space(Backend::Engine)).transpose()
    }

    /// Whether events that only the secondary key of `store` decrypts wait in the embedded store: in the outbox of the component `name`, or
    /// in an outbox that it adopts.
    pub async fn outbox_needs_secondary_key(
        &self,
        app: &AppSettings,
        name: &str,
        store: &OpenStateStore,
    ) -> Result<bool, Failure> {
        let loaded = self.resources.read(&app.resources);
        let mut heirs = Vec::from_iter(components_in(&loaded));
        heirs.retain(|component| {
            component.head.name == name && component.entry(Adopts::SETTING).is_some()
        });

        let space = match &store.store {
            AnyStore::Embedded(store) => store.space().clone(),
            // Such a store needs no data folder, so none is opened.
            AnyStore::External(_) if heirs.is_empty() => return Ok(false),
            AnyStore::External(_) => self.engines.space(Backend::Engine)?,
        };

        let is_own = |outbox: &str| {
            outbox == name || heirs.iter().any(|heir| Adopts::answers_to(heir, outbox))
        };
        let needs_key = |payload: &[u8]| store.encryption.needs_secondary(payload);
        let found =
            Relay::has_encrypted(&space, &app.namespace, &app.id, &is_own, &needs_key).await;
        found.map_err(|error| {
            Failure::new("OUTR-0030", Exit::Failed, format!("the outbox of {name} cannot be read"))
                .why(error)
        })
    }

    async fn open_state(
        &self,
        app: &AppSettings,
        name: &str,
        mut loaded: Loaded,
    ) -> Result<OpenStateStore, Failure> {
        let (configuration, _) = resources::configuration(self, app)?;
        let namesakes = || components_in(&loaded).filter(|component| component.head.name == name);
        if namesakes().any(factory::is_cache) {
            let failure = Failure::new("OUTR-0001", Exit::Usage, format!("{name} is a cache"));
            return Err(failure.help("name the store behind it"));
        }
        if namesakes().any(|component| component.type_name.eq_ignore_ascii_case("state.in-memory"))
        {
            let what =
                format!("{name} is in the memory of its runtime, which a command cannot reach");
            return Err(Failure::new("OUTR-0001", Exit::Usage, what));
        }

        let has_actors = actor_store(&loaded, app) == name;
        let is_shard =
            components_in(&loaded).flat_map(components::parts_of).any(|part| part == name);
        let shards = Vec::from_iter(namesakes().flat_map(components::parts_of));
        let mut store_names = Vec::new();
        loaded.resources.retain_mut(|resource| {
            let Body::Component(component) = &mut resource.body else { return false };
            let block = Block::of(&component.type_name);
            if block == Some(Block::State) {
                store_names.push(component.head.name.clone());
                component.head.scopes.clear();
                // No broker is built, so an outbox would be reported as broken. Without an outbox, `adopts` would be refused.
                component.metadata.retain(|entry| {
                    let name = entry.name.to_lowercase();
                    !name.starts_with("outbox") && name != Adopts::SETTING
                });
            }

            block == Some(Block::SecretStores)
                || component.head.name == name
                || shards.contains(&component.head.name)
        });

        let mut built =
            Box::pin(components::build(self, app, &configuration, &loaded, None)).await?;
        if is_shard {
            built.notices.push(format!("{name} is a shard: it has only a part of the keys, and its sharded store may not find keys that are copied into it"));
        }

        let Some(state) = built.components.of::<StateComponent>().get(name) else {
            let what = format!("there is no state store called {name:?}");
            return Err(Failure::new("OUTR-0022", Exit::NotFound, what).help(format!(
                "the resource files have: {}; name their folder with --resources-path",
                store_names.join(", ")
            )));
        };
        let store = state.store.clone();
        let encryption = state.encryption.clone();
        built.notices.extend(hidden_actors(name, &store).await?);

        let warnings = built.warnings.into_iter().map(|(_, text)| text);
        let prefix = state.prefix.start(&app.id, &app.namespace, name);
        Scoping::applies_to(&built.components, name).map_err(|why| why.into_failure(name))?;

        let actor_prefix =
            state.scope_prefix(&built.components, AppName::new(&app.namespace, &app.id));
        Ok(OpenStateStore {
            store,
            encryption,
            prefix,
            actor_prefix,
            has_actors,
            notices: built.notices.into_iter().chain(warnings).collect(),
        })
    }
}

/// A notice, or a failure if they are meant to be in it, for keys of actors that a sharded store does not list.
async fn hidden_actors(name: &str, store: &AnyStore) -> Result<Option<String>, Failure> {
    let AnyStore::External(store) = store else { return Ok(None) };
    let Some(shards) = store.shards() else { return Ok(None) };
    let failed = |what: String| Failure::new("OUTR-0030", Exit::Failed, what);
    if !shards
        .hides_actors()
        .await
        .map_err(|error| failed(format!("{name} cannot be read")).why(error))?
    {
        return Ok(None);
    }

    if store.provides().has(Capability::ActorKeys) {
        let what = format!("the keys of actors in {name} are not in their shards yet");
        return Err(failed(what).help("start a runtime of the app with these files first"));
    }
    Ok(Some(format!(
        "the state of actors in the shards of {name} is NOT included, since it has no actorStateStore"
    )))
}

/// The name of the store that the actors of `app` use.
fn actor_store<'a>(loaded: &'a Loaded, app: &'a AppSettings) -> &'a str {
    actor_store::name(&loaded.components(&app.id, &app.namespace))
}

/// The components of all apps.
fn components_in(loaded: &Loaded) -> impl Iterator<Item = &Component> {
    loaded.resources.iter().filter_map(|resource| match &resource.body {
        Body::Component(component) => Some(&**component),
        _ => None,
    })
}
