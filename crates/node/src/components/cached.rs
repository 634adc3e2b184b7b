//! Builds a component of the type `state.cached`.

use super::{Builder, backend::Backend};
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, Issue, Settings, spellings};
use outrigger_server::storage_name;
use outrigger_sites::ReplicatedComponent;
use outrigger_state::{
    CacheSettings,
    api::{CachedComponent, StateComponent},
};
use std::{sync::Arc, time::Duration};

pub(crate) fn is_cache(component: &Component) -> bool {
    component.type_name.eq_ignore_ascii_case("state.cached")
}

impl Builder<'_> {
    /// Its store has been built. Returns its capabilities.
    pub(super) fn add_cache(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
    ) -> Result<Vec<String>, Failure> {
        let (name, store) = (&component.head.name, settings.required("store")?);
        if !self.built.of::<StateComponent>().contains_key(store) {
            let why = format!(
                "the app has no state store {store} that is not a cache itself{}",
                self.built.why_left_out(store)
            );
            return Err(settings.unusable("store", &why).into());
        }
        if self.built.of::<ReplicatedComponent>().contains_key(store) {
            let why = "a cache would hide the writes, the siblings and the context of other sites, and a replicated store answers from its own site anyway";
            return Err(settings.unusable("store", why).into());
        }
        let writes_back = match settings.text("writes").map(str::to_ascii_lowercase).as_deref() {
            None | Some("through") => false,
            Some("back") => true,
            Some(_) => return Err(settings.malformed("writes", "through or back").into()),
        };
        let size = settings
            .text("maxSize")
            .map_or(Ok(64 << 20), spellings::size)
            .ok()
            .and_then(|it| usize::try_from(it).ok());
        let cache = CacheSettings {
            store: store.to_owned(),
            owner: (storage_name(&self.app.namespace, &self.app.id), name.clone()),
            ttl: duration(
                settings,
                "ttl",
                60,
                (86_400, "a duration such as 60s, of a day at most"),
            )?,
            bytes_max: size.filter(|it| *it >= 1 << 10).ok_or_else(|| {
                settings.malformed("maxSize", "a size such as 64Mi, of 1Ki at least")
            })?,
            writes_back,
            flush_interval: duration(
                settings,
                "flushInterval",
                1,
                (60, "a duration such as 1s, of a minute at most"),
            )?,
            pending_max: settings
                .integer("maxPending", 1..=100_000_000)?
                .map_or(1_000_000, i64::cast_unsigned),
        };
        self.warn_of_cache(name, store, writes_back);
        self.built.insert(
            name.clone(),
            Arc::new(CachedComponent::new(self.node.engines.space(Backend::Engine)?, cache)),
        );
        let of_store = self
            .built
            .registered
            .iter()
            .filter(|it| it.name == store)
            .flat_map(|it| it.capabilities.clone());
        Ok(of_store
            .filter(|it| !writes_back || !["ETAG", "TRANSACTIONAL"].contains(&&**it))
            .collect())
    }

    fn warn_of_cache(&mut self, name: &str, store: &str, writes_back: bool) {
        if writes_back
            && self
                .built
                .registered
                .iter()
                .any(|it| it.name == store && it.type_name.eq_ignore_ascii_case("state.in-memory"))
        {
            self.notices.push(format!(
                "{name} writes back to {store}, which each runtime has for itself. Only the one that flushes keeps the writes."
            ));
        }
        if let Some((other, _)) = self.built.of::<CachedComponent>().iter().find(|(_, it)| {
            it.settings().store == store && (writes_back || it.settings().writes_back)
        }) {
            self.notices.push(format!(
                "{other} and {name} both cache {store}, and one writes back. Write each key through one of them: a flush replaces what the other has written."
            ));
        }
    }
}

/// The default and the maximum are seconds.
fn duration(
    settings: &Settings<'_>,
    name: &'static str,
    default: u64,
    (max, wanted): (u64, &str),
) -> Result<Duration, Issue> {
    let given =
        settings.text(name).map_or(Ok(Duration::from_secs(default)), spellings::duration).ok();
    given
        .filter(|it| !it.is_zero() && *it <= Duration::from_secs(max))
        .ok_or_else(|| settings.malformed(name, wanted))
}
