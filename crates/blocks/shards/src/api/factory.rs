//! Builds the store of a component of the type `state.sharded`, and hides its shards from the app.

use crate::{ShardSettings, Sharded, ShardedComponent, Strategy};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Component, Issue, Settings};
use outrigger_server::factory::{Assembly, Backend, Spec, items, unusable};
use outrigger_state::{
    AnyStore, Encryption, KeyPrefix, Store,
    api::{
        StateComponent,
        factory::{StoreType, actor_store},
    },
};
use std::{sync::Arc, time::Duration};

/// How long a shard that is down holds up a start or a reload.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const SHARDS_MAX: usize = 64;
const WEIGHT_MAX: u32 = 1_000;
/// What stands before the name under which the embedded store has the keys of a component.
const EMBEDDED: &str = "embedded:";

/// Splits an item of the setting `shards`. Without a weight, that is 1.
fn name_and_weight(item: &str) -> (&str, u32) {
    // In `embedded:1`, the number is the name.
    if let Some((name, weight)) = item.rsplit_once(':')
        && name != "embedded"
        && let Ok(weight) = weight.trim().parse()
    {
        return (name.trim(), weight);
    }
    (item, 1)
}

fn shard_name(item: &str) -> &str {
    let (name, _) = name_and_weight(item);
    name
}

/// Whether `item` is an embedded shard whose name ends in what was meant as a weight. Other shards need no such check,
/// since their names must be those of components.
fn has_malformed_weight(item: &str) -> bool {
    let Some(region) = item.strip_prefix(EMBEDDED) else { return false };
    if shard_name(item) != item {
        return false;
    }

    let is_number = |text: &str| {
        let digits = text.trim_start_matches('-').trim_matches(['x', 'X']);
        digits.contains(|character: char| character.is_ascii_digit())
            && digits
                .chars()
                .all(|character| character.is_ascii_digit() || "./".contains(character))
    };
    region.contains(['%', '*', '(', ';'])
        || region.rsplit_once(':').is_some_and(|(_, last)| last.is_empty() || is_number(last))
}

/// The patterns of the setting `pins` with their shards; `None` if one is malformed or has two shards.
fn pins(text: &str, shards: &[&str]) -> Option<Vec<(String, String)>> {
    let mut pins = Vec::<(String, String)>::new();
    for item in items(text) {
        let (pattern, shard) = item.rsplit_once('=')?;
        let pattern = pattern.trim();
        let shard = shard.trim();

        // A key may contain `=`, but `eu=a; us=b` is two pins without their comma.
        let lacks_comma = pattern.split('=').skip(1).any(|rest| {
            rest.trim_start().split_once([' ', ';']).is_some_and(|(word, _)| shards.contains(&word))
        });
        let has_two_shards = pins.iter().any(|(pinned, other)| pinned == pattern && other != shard);
        if lacks_comma
            || has_two_shards
            || !Sharded::is_pattern(pattern)
            || !shards.contains(&shard)
        {
            return None;
        }
        pins.push((pattern.to_owned(), shard.to_owned()));
    }
    Some(pins)
}

/// Checks the form of the settings `shards` and `pins`, which needs no store, and returns the pins.
///
/// Any text can name an embedded shard, so a slip becomes a part of the name. Keys may be stored under such a name, which is
/// why the slip is never read as what was meant, and why the name stays valid with a weight after it.
fn read_pins(settings: &Settings<'_>) -> Result<Vec<(String, String)>, Issue> {
    let shards = settings.required("shards")?;
    if let Some(item) = items(shards).find(|item| has_malformed_weight(item)) {
        let why = format!(
            "{item} is not NAME or NAME:WEIGHT with a whole number, as in embedded:a:25, embedded:b:75. If the store has been used with this entry, its keys are in a shard of that whole name: write {item}:1 to keep them"
        );
        return Err(settings.unusable("shards", &why));
    }

    let names: Vec<&str> = items(shards).map(shard_name).collect();
    pins(settings.text("pins").unwrap_or_default(), &names).ok_or_else(|| {
        settings.malformed(
            "pins",
            "a list of SHARD_KEY=SHARD and PREFIX*=SHARD with commas between, each with one shard of the setting shards; the shard key of cart:{ada} is ada",
        )
    })
}

pub(crate) struct ShardedType;

impl StoreType for ShardedType {
    const TYPES: &'static [&'static str] = &["state.sharded"];
    const IS_COMPOSITE: bool = true;

    fn parts(component: &Component) -> Vec<String> {
        let shards = items(component.literal("shards").unwrap_or_default());
        shards.map(|item| shard_name(item).to_owned()).collect()
    }

    fn check(settings: &Settings<'_>) -> Option<Issue> {
        let issue = read_pins(settings).err();
        if settings.text("shards").is_some() { issue } else { None }
    }

    /// Notes which of its shards actors use directly, and refuses that if their keys have moved.
    fn verify<'a>(
        assembly: &'a Assembly<'_>,
        component: &'a Component,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async {
            let of_actors =
                assembly.built.of::<StateComponent>().get(actor_store::name(assembly.declared));
            let sharded = assembly.built.of::<ShardedComponent>().get(&component.head.name);
            let Some((of_actors, sharded)) = of_actors.zip(sharded) else { return Ok(()) };

            let stores = &sharded.settings().stores;
            let used = stores.iter().find(|(.., store)| store.is_same_place(&of_actors.store));
            let Some((shard, ..)) = used else { return Ok(()) };
            sharded.store.shard_of_actors.get_or_init(|| shard.clone());
            if !sharded.store.may_have_actors_beyond(shard, SEARCH_TIMEOUT).await {
                return Ok(());
            }

            let why = format!(
                "actors would use only its shard {shard}, and their state is in others too"
            );
            Err(unusable(component, &why).help("give it actorStateStore again, and no other store"))
        })
    }

    fn open(
        assembly: &mut Assembly<'_>,
        spec: &Spec<'_>,
        prefix: String,
        _: &Encryption,
    ) -> Result<AnyStore, Failure> {
        let Spec { name, ref settings, .. } = *spec;
        let pins = read_pins(settings)?;

        let mut stores = Vec::<(String, u32, AnyStore)>::new();
        for item in items(settings.required("shards")?) {
            note_joined_shards(assembly, item);
            let (shard, weight) = name_and_weight(item);
            let store = open_shard(assembly, settings, shard)?;
            if weight > WEIGHT_MAX
                || shard.contains([' ', '='])
                || stores.len() == SHARDS_MAX
                || stores.iter().any(|(listed, ..)| listed == shard)
            {
                let wanted = "up to 64 different names, each perhaps with a weight of up to 1000, as in a, b:2";
                return Err(settings.malformed("shards", wanted).into());
            }
            stores.push((shard.to_owned(), weight, store));
        }

        if stores.iter().all(|(_, weight, _)| *weight == 0) {
            return Err(settings
                .malformed("shards", "a list in which one shard has a weight above 0")
                .into());
        }
        check_equally_durable(assembly, settings, &stores)?;

        let strategy = settings.text("strategy").map(|text| text.trim().to_ascii_lowercase());
        let strategy = match strategy.as_deref() {
            None | Some("hash") => Strategy::Hash,
            Some("range") => Strategy::Range,
            Some(_) => return Err(settings.malformed("strategy", "hash or range").into()),
        };

        for (shard, ..) in &stores {
            hide_from_app(assembly, shard);
        }

        // The component may have been of the embedded store before, under its own name.
        let (first_shard, ..) = &stores[0];
        let former = format!("{EMBEDDED}{name}");
        let former = match open_shard(assembly, settings, &former) {
            Ok(AnyStore::Embedded(store)) if *first_shard != former => Some((former, store)),
            _ => None,
        };

        // A move takes only the keys under the prefix. Those that actors have in any of the stores must be among them.
        let is_for_actors = actor_store::is_chosen(assembly.declared, name)
            && stores.iter().all(|(.., store)| {
                store.scope_prefix(assembly.namespace, assembly.app_id) == prefix
            });

        let store = Sharded::open(
            ShardSettings { prefix, stores, strategy, pins, former },
            is_for_actors,
            assembly.world(),
        );
        assembly.built.insert(name.to_owned(), Arc::new(ShardedComponent::new(Arc::clone(&store))));
        Ok(AnyStore::External(store))
    }
}

/// Requests straight to a shard would bypass the map. The component stays listed, as a shard.
fn hide_from_app(assembly: &mut Assembly<'_>, shard: &str) {
    assembly.built.remove(shard);
    for component in &mut assembly.built.registered {
        if component.name == shard {
            component.capabilities = vec!["SHARD".to_owned()];
        }
    }
}

fn note_joined_shards(assembly: &mut Assembly<'_>, item: &str) {
    if item.matches(EMBEDDED).count() > 1 {
        assembly.notices.push(format!("{item} is one shard: only commas separate shards"));
    }
}

/// A move must not take lasting keys to a shard that is only in memory.
fn check_equally_durable(
    assembly: &Assembly<'_>,
    settings: &Settings<'_>,
    stores: &[(String, u32, AnyStore)],
) -> Result<(), Issue> {
    let is_in_memory = |store: &AnyStore| matches!(store, AnyStore::Embedded(store) if !assembly.runtime.is_durable(store.space()));
    let in_memory = stores.iter().find(|(.., store)| is_in_memory(store));
    let durable = stores.iter().find(|(.., store)| !is_in_memory(store));
    let (Some((lost, ..)), Some((kept, ..))) = (in_memory, durable) else { return Ok(()) };
    let why = format!("{lost} is only in memory, and would lose the keys that it gets from {kept}");
    Err(settings.unusable("shards", &why))
}

/// Refuses a store that has the keys of another's shard, since a move would take them away.
pub(crate) fn check_shards_apart(assembly: &Assembly<'_>) -> Result<(), Failure> {
    let sharded = assembly.built.of::<ShardedComponent>();
    for (name, settings) in sharded.iter().map(|(name, component)| (name, component.settings())) {
        for (other, component) in assembly.built.of::<StateComponent>() {
            let prefix = component.prefix.start(assembly.app_id, assembly.namespace, other);

            // If the other store is sharded too, its keys are in its shards.
            let shards =
                sharded.get(other).into_iter().flat_map(|sharded| &sharded.settings().stores);
            let places: Vec<_> =
                shards.map(|(.., store)| store).chain([&component.store]).collect();

            let shared = settings
                .stores
                .iter()
                .find(|(.., store)| places.iter().any(|place| place.is_same_place(store)));
            if let Some((shard, ..)) = shared
                && other != name
                && prefix == settings.prefix
            {
                let what = format!(
                    "{other} has its keys in the shard {shard} of {name}, where a move would delete them"
                );
                let help = "give one of them another keyPrefix, database, table or embedded name";
                return Err(Failure::new("OUTR-0015", Exit::Usage, what).help(help));
            }
        }
    }
    Ok(())
}

fn open_shard(
    assembly: &Assembly<'_>,
    settings: &Settings<'_>,
    name: &str,
) -> Result<AnyStore, Issue> {
    let unusable = |why: &str| settings.unusable("shards", &format!("{name} {why}"));
    if let Some(region) = name.strip_prefix(EMBEDDED) {
        let space = assembly
            .runtime
            .space(Backend::Engine)
            .map_err(|failure| unusable(&format!("cannot be opened: {}", failure.what())))?;
        return Ok(Store::new(space, region).into());
    }

    let Some(component) = assembly.built.of::<StateComponent>().get(name) else {
        let left_out = assembly.built.why_left_out(name);
        return Err(unusable(&format!(
            "is no state store of the app, or is a shard of another{left_out}"
        )));
    };

    let StateComponent { store, encryption, prefix, ttl_default_seconds, outbox, .. } =
        &**component;
    let has_keys = encryption.primary.is_some() || encryption.secondary.is_some();
    if has_keys
        || *prefix != KeyPrefix::default()
        || ttl_default_seconds.is_some()
        || outbox.is_some()
    {
        return Err(unusable(
            "has a keyPrefix, a lifetime, encryption keys or an outbox: move these settings to the sharded store",
        ));
    }

    if store.guarded().is_none() {
        return Err(unusable("is not of PostgreSQL, one Redis server or the embedded store"));
    }
    Ok(store.clone())
}

#[cfg(test)]
mod tests {
    use super::{has_malformed_weight, name_and_weight, pins};

    #[test]
    fn a_malformed_weight_is_refused_and_its_shard_stays_reachable() {
        for slip in ["a:25%", "a:0.25", "a:1/4", "a:-1", "a:2x", "a:", "a*2", "a:99999999999"] {
            let item = format!("embedded:{slip}");
            assert!(has_malformed_weight(&item), "{item}");
            let kept = format!("{item}:1");
            assert!(!has_malformed_weight(&kept), "{kept}");
            assert_eq!(name_and_weight(&kept), (&*item, 1));
        }
        for right in ["a", "1", "a:25", "eu:west", "eu:1a", "eu:x", "orders:2026-01"] {
            assert!(!has_malformed_weight(&format!("embedded:{right}")), "{right}");
        }
    }

    #[test]
    fn pins_need_commas_and_one_shard_each() {
        let count = |text| pins(text, &["a", "b"]).map(|all| all.len());
        for slip in ["eu=a; us=b", "eu=a us=b", "eu=a, eu=b", "eu=c", "eu:a"] {
            assert_eq!(count(slip), None, "{slip}");
        }
        assert_eq!(count("eu*=a, tenant=a=b, new york = b"), Some(3));
    }
}
