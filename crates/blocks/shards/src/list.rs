//! Listing: one shard after the other, in the order of their names.
//!
//! During a move there are two passes. A moving key counts at its old shard while that has its original, which may expire although
//! the key lives on. An original never comes back, so the second pass finds at the new shards whatever the first has not found.
//!
//! A token is the layout and the pass that it is valid for, the shard, and that shard's own token, with blanks between them.

use crate::{
    Sharded,
    map::{Map, Phase},
    read::with_epoch,
};
use futures_util::future::join_all;
use outrigger_kernel::BoxFuture;
use outrigger_state::{AnyStore, GetError, Listed, Listing, Refusal, Shards};
use std::{collections::BTreeSet, time::Duration};

/// How long a shard has to answer before it counts as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What follows the layout in a token of the first pass during a move. Runtimes that make only one pass write `m`.
const FIRST_PASS: &str = "f";
/// The same for the second pass.
const SECOND_PASS: &str = "s";

impl Shards for Sharded {
    fn stores(&self) -> Vec<AnyStore> {
        self.settings.stores.iter().map(|(.., store)| store.clone()).collect()
    }

    fn hides_actors(&self) -> BoxFuture<'_, Result<bool, GetError>> {
        Box::pin(async {
            if !self.map().await?.places_actors {
                for (shard, ..) in &self.settings.stores {
                    if self.has_actors(shard).await? {
                        return Ok(true);
                    }
                }
            }
            Ok(false)
        })
    }

    fn unreachable(&self) -> BoxFuture<'_, BTreeSet<String>> {
        let probes = self.settings.stores.iter().map(|(name, _, store)| async {
            let answer = self.in_time(PROBE_TIMEOUT, name, store.get(&self.guard_key)).await;
            answer.is_err().then(|| name.clone())
        });
        let probes = join_all(probes);
        Box::pin(async { probes.await.into_iter().flatten().collect() })
    }

    fn list_without<'a>(
        &'a self,
        lost: &'a BTreeSet<String>,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(self.list_page(lost, prefix, after, limit))
    }
}

impl Sharded {
    pub(crate) async fn list_page(
        &self,
        lost: &BTreeSet<String>,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        let prefix = if self.prefix.0.starts_with(prefix) {
            self.prefix.0.clone()
        } else {
            self.prefix.stored(prefix)
        };
        let mut parts = after.unwrap_or_default().splitn(3, ' ');
        let token_layout = parts.next().unwrap_or_default();
        let name = parts.next().unwrap_or_default();
        let inner = parts.next();
        loop {
            let map = &self.map().await?;
            self.check_actors_placed(map, [&*prefix])?;
            let names =
                || map.shards.iter().map(|shard| &*shard.name).filter(|name| !lost.contains(*name));

            // The shard of the token may have left the map.
            let following = names().filter(|other| *other >= name).min();
            let shard = following.or(names().next()).unwrap_or(&map.shards[0].name);
            let pass = match map.phase {
                Phase::Moving(_) if token_layout.ends_with(SECOND_PASS) => SECOND_PASS,
                Phase::Moving(_) => FIRST_PASS,
                _ => "",
            };
            let layout = format!("{}{pass}", map.layout.version);
            let next_pass =
                (pass == FIRST_PASS).then(|| format!("{}{SECOND_PASS}", map.layout.version));
            let Some(guard) = self.guard(shard, map).await? else { continue };

            let token = if shard == name { inner } else { None };
            let page = self.store(shard)?.list(&prefix, token, limit).await?;
            let entries = self.current(map, shard, pass, page.entries).await?;
            if self.confirmed(shard, map).await? != Some(guard) {
                continue;
            } else if after.is_some() && token_layout != layout {
                let why = "keys have moved between shards since the page before".to_owned();
                return Err(GetError::Refused(Refusal::interrupted(why)));
            } else if following.is_none() {
                return Ok(Listing { entries: Vec::new(), next: next_pass });
            }

            let following = || {
                names().filter(|other| *other > shard).min().map(|next| format!("{layout} {next}"))
            };
            return Ok(Listing {
                entries,
                next: page
                    .next
                    .map(|inner| format!("{layout} {shard} {inner}"))
                    .or_else(following)
                    .or(next_pass),
            });
        }
    }

    /// The entries of a shard's page that count in this `pass`.
    async fn current(
        &self,
        map: &Map,
        shard: &str,
        pass: &str,
        page: Vec<Listed>,
    ) -> Result<Vec<Listed>, GetError> {
        let mut entries = Vec::new();
        let mut leaving = Vec::new();
        let mut arrived = Vec::new();
        for Listed { key, item } in page {
            let Some(shard_key) = self.prefix.placed(&key, map.places_actors) else { continue };
            let place = map.layout.place(shard_key);
            let source = map.source(shard_key);
            let has_arrived = source.is_some() && place.shard == shard;
            if has_arrived != (pass == SECOND_PASS) {
                continue;
            }

            match source {
                Some(source) if source == shard => leaving.push(key),
                _ if place.shard != shard => {}
                Some(_) => arrived.push(Listed { item: with_epoch(item, place), key }),
                None => entries.push(Listed { item: with_epoch(item, place), key }),
            }
        }

        let items = self.read(&leaving).await?;
        entries.extend(
            leaving
                .into_iter()
                .zip(items)
                .filter_map(|(key, item)| Some(Listed { key, item: item? })),
        );

        let old = self
            .at_sources(map, &arrived.iter().map(|entry| entry.key.clone()).collect::<Vec<_>>())
            .await?;
        entries.extend(arrived.into_iter().filter(|entry| !old.contains_key(&entry.key)));
        Ok(entries
            .into_iter()
            .map(|entry| Listed { key: self.prefix.physical(&entry.key), ..entry })
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::{MapChange, ShardSettings, Sharded, Strategy};
    use outrigger_kernel::World;
    use outrigger_keyspace::{Space, memory::Memory};
    use outrigger_sim::SimWorld;
    use outrigger_state::{Change, ExternalStore, Set, Store, Ttl};
    use std::{sync::Arc, time::Duration};

    const LIFETIME: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn a_moving_key_is_listed_although_its_original_expires_between_two_pages() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let space = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
        let shard = |name: &str| (name.to_owned(), 1, Store::new(space.clone(), name).into());
        let settings = ShardSettings {
            prefix: "shop||".to_owned(),
            stores: vec![shard("a"), shard("b")],
            strategy: Strategy::Hash,
            pins: vec![("k".to_owned(), "b".to_owned())],
            former: None,
        };

        let store = Sharded::new(settings, Arc::clone(&world));
        let set = |ttl| vec![Change::Set(Set { ttl, ..Set::new("shop||k", "1") })];
        store.apply(set(Ttl::After(LIFETIME)), store.deadline()).await.unwrap();
        let pin = MapChange::Pin { pattern: "k".to_owned(), shard: "a".to_owned() };
        assert!(store.change(&pin, false).await.unwrap().changes);

        let mut page = store.list("shop||", None, 10).await.unwrap();
        store.apply(set(Ttl::Never), store.deadline()).await.unwrap();
        world.sleep(2 * LIFETIME).await;
        let mut keys = Vec::new();
        loop {
            keys.extend(page.entries.into_iter().map(|it| it.key));
            let Some(next) = page.next else { break };
            page = store.list("shop||", Some(&next), 10).await.unwrap();
        }
        assert_eq!(keys, ["shop||k"]);
    }
}
