//! Builds the store of a component of the type `state.sharded`, and hides its shards from the app.

use super::{Builder, backend::Backend};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{Component, Issue, Settings, ValueSource};
use outrigger_shards::{ShardSettings, Sharded, ShardedComponent, Strategy};
use outrigger_state::{AnyStore, ExternalStore, KeyPrefix, Store, api::StateComponent};
use std::sync::Arc;

const SHARDS_MAX: usize = 64;
/// What stands before the name under which the embedded store has the keys of a component.
const EMBEDDED: &str = "embedded:";

pub(crate) fn is_sharded(component: &Component) -> bool {
    component.type_name.eq_ignore_ascii_case("state.sharded")
}

/// The items of a setting with commas between them.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty())
}

fn name_and_weight(item: &str) -> (&str, u32) {
    let weighted = item
        .rsplit_once(':')
        .filter(|(name, _)| *name != "embedded")
        .and_then(|(name, weight)| Some((name.trim(), weight.trim().parse().ok()?)));
    weighted.unwrap_or((item, 1))
}

/// Whether `item` is an embedded shard whose name ends in what was meant as a weight. Other shards need no such check,
/// since their names must be those of components.
fn has_malformed_weight(item: &str) -> bool {
    let Some(region) = item.strip_prefix(EMBEDDED) else { return false };
    if name_and_weight(item).0 != item {
        return false;
    }
    let is_number = |text: &str| {
        let digits = text.trim_start_matches('-').trim_matches(['x', 'X']);
        digits.contains(|it: char| it.is_ascii_digit())
            && digits.chars().all(|it| it.is_ascii_digit() || "./".contains(it))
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
        let has_two_shards = pins.iter().any(|(known, other)| known == pattern && other != shard);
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
pub(crate) fn read_pins(settings: &Settings<'_>) -> Result<Vec<(String, String)>, Issue> {
    let shards = settings.required("shards")?;
    if let Some(item) = items(shards).find(|item| has_malformed_weight(item)) {
        let why = format!(
            "{item} is not NAME or NAME:WEIGHT with a whole number, as in embedded:a:25, embedded:b:75. If the store has been used with this entry, its keys are in a shard of that whole name: write {item}:1 to keep them"
        );
        return Err(settings.unusable("shards", &why));
    }
    let names: Vec<&str> = items(shards).map(|item| name_and_weight(item).0).collect();
    pins(settings.text("pins").unwrap_or_default(), &names).ok_or_else(|| {
        settings.malformed(
            "pins",
            "a list of SHARD_KEY=SHARD and PREFIX*=SHARD with commas between, each with one shard of the setting shards; the shard key of cart:{ada} is ada",
        )
    })
}

/// The shards that a component names in its file.
pub(crate) fn shards_of(component: &Component) -> Vec<String> {
    match component.entry("shards").filter(|_| is_sharded(component)).map(|entry| &entry.value) {
        Some(ValueSource::Literal(text)) => {
            items(text).map(|item| name_and_weight(item).0.to_owned()).collect()
        }
        _ => Vec::new(),
    }
}

impl Builder<'_> {
    /// Its shards have been built.
    pub(super) fn sharded(
        &mut self,
        name: &str,
        settings: &Settings<'_>,
        prefix: String,
    ) -> Result<Arc<dyn ExternalStore>, Failure> {
        let pins = read_pins(settings)?;
        let mut stores = Vec::<(String, u32, AnyStore)>::new();
        for item in items(settings.required("shards")?) {
            self.note_joined_shards(item);
            let (shard, weight) = name_and_weight(item);
            let store = self
                .shard(shard)
                .map_err(|why| settings.unusable("shards", &format!("{shard} {why}")))?;
            if weight > 1_000
                || shard.contains([' ', '='])
                || stores.len() == SHARDS_MAX
                || stores.iter().any(|(known, ..)| known == shard)
            {
                return Err(settings.malformed("shards", "up to 64 different names, each perhaps with a weight of up to 1000, as in a, b:2").into());
            }
            stores.push((shard.to_owned(), weight, store));
        }
        if stores.iter().all(|(_, weight, _)| *weight == 0) {
            return Err(settings
                .malformed("shards", "a list in which one shard has a weight above 0")
                .into());
        }
        self.check_equally_durable(&stores).map_err(|why| settings.unusable("shards", &why))?;
        let strategy =
            match settings.text("strategy").map(|it| it.trim().to_ascii_lowercase()).as_deref() {
                None | Some("hash") => Strategy::Hash,
                Some("range") => Strategy::Range,
                Some(_) => return Err(settings.malformed("strategy", "hash or range").into()),
            };
        for (shard, ..) in &stores {
            self.built.remove(shard);
            self.built
                .registered
                .iter_mut()
                .filter(|it| it.name == *shard)
                .for_each(|it| it.capabilities = vec!["SHARD".to_owned()]);
        }
        let former = format!("{EMBEDDED}{name}");
        let former = match self.shard(&former) {
            Ok(AnyStore::Embedded(store)) if stores[0].0 != former => Some((former, store)),
            _ => None,
        };
        let store = Sharded::new(
            ShardSettings { prefix, stores, strategy, pins, former },
            Arc::clone(&self.node.world) as _,
        );
        self.built.insert(name.to_owned(), Arc::new(ShardedComponent::new(Arc::clone(&store))));
        Ok(store)
    }

    fn note_joined_shards(&mut self, item: &str) {
        if item.matches(EMBEDDED).count() > 1 {
            self.notices.push(format!("{item} is one shard: only commas separate shards"));
        }
    }

    /// A move must not take lasting keys to a shard that is only in memory.
    fn check_equally_durable(&self, stores: &[(String, u32, AnyStore)]) -> Result<(), String> {
        let is_in_memory = |store: &AnyStore| {
            let AnyStore::Embedded(store) = store else { return false };
            let durable = self.node.engines.durable().ok().flatten();
            durable.is_none_or(|it| !Arc::ptr_eq(it.engine(), store.space().engine()))
        };
        let find = |wanted| stores.iter().find(|(.., store)| is_in_memory(store) == wanted);
        find(true).zip(find(false)).map_or(Ok(()), |((lost, ..), (kept, ..))| {
            Err(format!(
                "{lost} is only in memory, and would lose the keys that it gets from {kept}"
            ))
        })
    }

    /// Refuses a store that has the keys of another's shard, since a move would take them away.
    pub(super) fn check_shards_apart(&self) -> Result<(), Failure> {
        let sharded = self.built.of::<ShardedComponent>();
        for (name, own) in sharded.iter().map(|(name, it)| (name, it.settings())) {
            for (other, found) in self.built.of::<StateComponent>() {
                let prefix = found.prefix.start(&self.app.id, &self.app.namespace, other);
                let shards = sharded.get(other).into_iter().flat_map(|it| &it.settings().stores);
                let places: Vec<_> =
                    shards.map(|(.., store)| store).chain([&found.store]).collect();
                let shared = own
                    .stores
                    .iter()
                    .find(|(.., it)| places.iter().any(|place| place.is_same_place(it)));
                if let Some((shard, ..)) = shared.filter(|_| other != name && prefix == own.prefix)
                {
                    let what = format!(
                        "{other} has its keys in the shard {shard} of {name}, where a move would delete them"
                    );
                    let help =
                        "give one of them another keyPrefix, database, table or embedded name";
                    return Err(Failure::new("OUTR-0015", Exit::Usage, what).help(help));
                }
            }
        }
        Ok(())
    }

    /// The error is the end of a sentence about the shard.
    fn shard(&self, name: &str) -> Result<AnyStore, String> {
        if let Some(region) = name.strip_prefix(EMBEDDED) {
            let space = self
                .node
                .engines
                .space(Backend::Engine)
                .map_err(|failure| format!("cannot be opened: {}", failure.what()))?;
            return Ok(Store::new(space, region).into());
        }
        let Some(found) = self.built.of::<StateComponent>().get(name) else {
            return Err(format!(
                "is no state store of the app, or is a shard of another{}",
                self.built.why_left_out(name)
            ));
        };
        let StateComponent { store, encryption, prefix, ttl_default_seconds, outbox, .. } =
            &**found;
        let has_keys = encryption.primary.is_some() || encryption.secondary.is_some();
        if has_keys
            || *prefix != KeyPrefix::default()
            || ttl_default_seconds.is_some()
            || outbox.is_some()
        {
            return Err("has a keyPrefix, a lifetime, encryption keys or an outbox: move these settings to the sharded store".to_owned());
        }
        store.guarded().map(|_| store.clone()).ok_or_else(|| {
            "is not of PostgreSQL, one Redis server or the embedded store".to_owned()
        })
    }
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
