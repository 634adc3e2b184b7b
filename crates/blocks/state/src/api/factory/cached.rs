//! Builds a component of the type `state.cached`.

use super::{CACHE_TYPE, adoption, indexes, is_cache};
use crate::{
    CacheSettings, Capability,
    api::{CachedComponent, StateComponent},
    cache::{Owner, QueueChoice},
};
use outrigger_command::failure::Failure;
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Component, Issue, Settings, spellings};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Backend, Factory, Spec, Stage},
};
use std::{sync::Arc, time::Duration};

const BYTES_DEFAULT: u64 = 64 << 20;
const BYTES_MIN: usize = 1 << 10;
const PENDING_DEFAULT: u64 = 1_000_000;

pub(crate) struct CacheFactory;

impl Factory for CacheFactory {
    fn types(&self) -> &'static [&'static str] {
        &[CACHE_TYPE]
    }

    fn stage(&self) -> Stage {
        Stage::Caches
    }

    fn check(&self, _: &Component, settings: &Settings<'_>, _: bool) -> Vec<Issue> {
        Vec::from_iter(read_settings(settings, "", Default::default()).err())
    }

    fn verify<'a>(
        &self,
        assembly: &'a mut Assembly<'_>,
        spec: Spec<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(adoption::verify_cache(assembly, spec.component))
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { name, ref settings, .. } = *spec;
        let store = settings.required("store")?;
        let Some(behind) = assembly.built.of::<StateComponent>().get(store) else {
            let why = format!(
                "the app has no state store {store} that is not a cache itself{}",
                assembly.built.why_left_out(store)
            );
            return Err(settings.unusable("store", &why).into());
        };
        if !behind.store.capabilities().has(Capability::OneSite) {
            let why = "a cache would hide the writes, the siblings and the context of other sites, and a replicated store answers from its own site anyway";
            return Err(settings.unusable("store", why).into());
        }

        // It goes on with the pending writes of the former name, so that reads see them and no flush replaces a newer write.
        let queue =
            adoption::read(assembly, spec)?.map_or_else(|| name.to_owned(), |adopts| adopts.name);
        let cache = read_settings(settings, store, (assembly.storage_name(), queue))?;
        let writes_back = cache.writes_back;
        let others =
            assembly.declared.iter().filter(|other| is_cache(other) && other.head.name != name);
        let siblings = others
            .map(|other| {
                other.literal(Adopts::SETTING).map_or(&*other.head.name, str::trim).to_owned()
            })
            .collect();
        let choice = QueueChoice::new(&cache, &behind.store, siblings);
        warn_of_cache(assembly, name, store, writes_back);

        let mut component = CachedComponent::new(assembly.runtime.space(Backend::Engine)?, cache);
        component.choice = Some(choice);
        assembly.built.insert(name.to_owned(), Arc::new(component));

        let of_store = assembly
            .built
            .registered
            .iter()
            .filter(|built| built.name == store)
            .flat_map(|built| built.capabilities.clone());
        Ok(of_store
            .filter(|capability| {
                !writes_back || !["ETAG", "TRANSACTIONAL"].contains(&&**capability)
            })
            .collect())
    }
}

fn read_settings(
    settings: &Settings<'_>,
    store: &str,
    owner: Owner,
) -> Result<CacheSettings, Issue> {
    if settings.text(indexes::SETTING).is_some() {
        return Err(settings.unusable(indexes::SETTING, "give it to the store behind the cache"));
    }
    let writes_back = match settings.text("writes").map(str::to_ascii_lowercase).as_deref() {
        None | Some("through") => false,
        Some("back") => true,
        Some(_) => return Err(settings.malformed("writes", "through or back")),
    };
    let size = settings
        .text("maxSize")
        .map_or(Ok(BYTES_DEFAULT), spellings::size)
        .ok()
        .and_then(|bytes| usize::try_from(bytes).ok());
    Ok(CacheSettings {
        store: store.to_owned(),
        owner,
        ttl: duration(settings, "ttl", 60, (86_400, "a duration such as 60s, of a day at most"))?,
        bytes_max: size
            .filter(|bytes| *bytes >= BYTES_MIN)
            .ok_or_else(|| settings.malformed("maxSize", "a size such as 64Mi, of 1Ki at least"))?,
        writes_back,
        flush_interval: duration(
            settings,
            "flushInterval",
            1,
            (60, "a duration such as 1s, of a minute at most"),
        )?,
        pending_max: settings
            .integer("maxPending", 1..=100_000_000)?
            .map_or(PENDING_DEFAULT, i64::cast_unsigned),
    })
}

fn warn_of_cache(assembly: &mut Assembly<'_>, name: &str, store: &str, writes_back: bool) {
    if writes_back
        && assembly.built.registered.iter().any(|built| {
            built.name == store && built.type_name.eq_ignore_ascii_case("state.in-memory")
        })
    {
        assembly.notices.push(format!(
            "{name} writes back to {store}, which each runtime has for itself. Only the one that flushes keeps the writes."
        ));
    }
    if let Some((other, _)) = assembly.built.of::<CachedComponent>().iter().find(|(_, cache)| {
        cache.settings().store == store && (writes_back || cache.settings().writes_back)
    }) {
        assembly.notices.push(format!(
            "{other} and {name} both cache {store}, and one writes back. Write each key through one of them: a flush replaces what the other has written."
        ));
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
        .filter(|duration| !duration.is_zero() && *duration <= Duration::from_secs(max))
        .ok_or_else(|| settings.malformed(name, wanted))
}
