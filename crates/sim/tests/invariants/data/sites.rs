//! With cut links, trimmed logs and restores, the rows of each site are the replay of the writes that its vector covers, that vector
//! covers their causes, and the sites converge.

use super::{Commit, MILLI, SECOND, Stage, at_once, finds, plainly};
use crate::{
    cluster::{Findings, locked},
    seeds::{Outcome, Series},
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{KeySpace, Space, memory::Memory};
use outrigger_sim::simulation::Node;
use outrigger_sites::{Link, Message, Row, Session, Site, SiteSettings, Vector};
use outrigger_state::{Change, Delete, Encryption, ExternalStore, Set};
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::mpsc;

const KEYS: [&str; 3] = ["a", "b", "c"];

#[test]
fn sites_converge_in_causal_order() {
    let sometimes = &["a kill", "a pause", "a restore", "a copy", "siblings"];
    Series { name: "data::sites", seeds: 20, sometimes, run }.hold();
}

#[test]
fn finds_planted_bugs() {
    for bug in [Bug::CopyWithoutReplay, Bug::CopyWithoutJump, Bug::MergeAsUnion] {
        finds(run, bug, "covers");
    }
}

#[tokio::test(start_paused = true)]
async fn a_context_stays_short_however_often_a_site_starts_empty() {
    let world: Arc<dyn World> = outrigger_sim::SimWorld::new(1);
    let site = |name: &str, peers: &[&str]| {
        let settings = SiteSettings {
            store: "carts".to_owned(),
            site: name.to_owned(),
            peers: peers.iter().map(|it| (*it).to_owned()).collect(),
            keeps_siblings: false,
            writer: None,
            keep_log: 3_600 * SECOND,
            encryption: Encryption::default(),
        };
        Site::new(Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world)), settings)
    };

    let follow = async |follower: &Site, (name, server): (&str, &Site)| {
        let there = mpsc::channel(2);
        let back = mpsc::channel(2);
        let one = Link { outgoing: there.0, incoming: back.1 };
        let other = Link { outgoing: back.0, incoming: there.1 };
        let linked = async { tokio::join!(follower.call(one, name, true), server.answer(other)) };
        drop(outrigger_kernel::within(&*world, Deadline::after(&*world, SECOND), linked).await);
    };

    let hub = site("hub", &["edge", "far"]);
    let far = site("far", &["hub"]);
    let keys = ["a".to_owned()];
    let mut context = String::new();
    for start in 0..100 {
        let edge = site("edge", &["hub"]);
        let change = Change::Set(Set::new("a", start.to_string()));
        Session::new(Arc::clone(&edge), "")
            .apply(vec![change], Deadline::after(&*world, SECOND))
            .await
            .unwrap();
        follow(&far, ("hub", &hub)).await;
        follow(&hub, ("edge", &edge)).await;

        let read = Session::new(Arc::clone(&hub), &context);
        assert_eq!(
            read.get_many(&keys).await.unwrap()[0].as_ref().unwrap().data,
            start.to_string()
        );

        context = read.response_headers().remove(0).1;
        assert!(context.len() < 700, "{context}");
        assert!(Session::new(Arc::clone(&far), &context).get_many(&keys).await.is_err(), "{start}");
    }

    follow(&far, ("hub", &hub)).await;
    assert_eq!(
        Session::new(far, &context).get_many(&keys).await.unwrap()[0].as_ref().unwrap().data,
        "99"
    );
}

fn run(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    super::run(seed, findings, with_lines, play)
}

type Dot = (u64, u64);
/// The versions of all keys.
type Versions = BTreeSet<(&'static str, Dot)>;

/// What a write has done at its own site.
struct Written {
    dot: Dot,
    causes: Vector,
    added: Versions,
    replaced: Versions,
    site: usize,
}

struct Play {
    stage: Arc<Stage>,
    nodes: Vec<Node>,
    engines: Mutex<Vec<Arc<Memory>>>,
    /// Whether all sites are linked, or only neighbours.
    is_mesh: bool,
    keep_log: Duration,
    writes: Mutex<Vec<Written>>,
    restored: Mutex<BTreeSet<usize>>,
}

fn versions(site: &Site) -> Versions {
    KEYS.iter()
        .flat_map(|key| {
            at_once(site.versions(&Row::state(key))).unwrap().into_iter().map(|it| (*key, it.dot))
        })
        .collect()
}

impl Play {
    fn peers(&self, at: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len())
            .filter(move |other| *other != at && (self.is_mesh || other.abs_diff(at) == 1))
    }

    fn site(&self, at: usize, space: Space) -> Arc<Site> {
        let store = "carts".to_owned();
        let site = at.to_string();
        let peers = self.peers(at).map(|it| it.to_string()).collect();
        Site::new(
            space,
            SiteSettings {
                store,
                site,
                peers,
                keeps_siblings: false,
                writer: None,
                keep_log: self.keep_log,
                encryption: Encryption::default(),
            },
        )
    }

    fn engine(&self, at: usize) -> Arc<Memory> {
        Arc::clone(&locked(&self.engines)[at])
    }

    fn runtime(&self, at: usize, commit: Commit) -> Arc<Site> {
        self.site(at, self.stage.space(&self.engine(at), &self.nodes[at].process(), commit))
    }

    /// Reads the site without delay.
    fn observer(&self, at: usize) -> Arc<Site> {
        self.site(at, Space::new(self.engine(at), Arc::clone(&self.stage.judge) as _))
    }

    async fn client(self: Arc<Self>, at: usize) {
        let own = Arc::clone(&self);
        let observer = self.observer(at);
        let stage = &self.stage;
        let commit: Commit = Arc::new(move |engine, transaction| {
            let before = versions(&observer);
            let seen = at_once(observer.seen()).unwrap();
            let committed = at_once(engine.commit(transaction))?;
            let after = versions(&observer);
            let added: Versions = &after - &before;
            let replaced: Versions = &before - &after;
            let id = seen.as_ref().map(|(id, _)| *id).or(added.first().map(|(_, dot)| dot.0));
            if let Some(id) = id.filter(|_| before != after) {
                let causes = seen.map(|(_, vector)| vector).unwrap_or_default();
                locked(&own.writes).push(Written {
                    dot: (id, committed.revision),
                    causes,
                    added,
                    replaced,
                    site: at,
                });
            }
            Ok(committed)
        });

        let store = Session::new(self.runtime(at, commit), "");
        while stage.goes_on(800 * MILLI).await {
            // A key that is always set shows the dot of a write, also while the site merges.
            let other = KEYS[1 + stage.below(KEYS.len() - 1)];
            let second =
                [Change::Delete(Delete::new(other)), Change::Set(Set::new(other, at.to_string()))];
            let changes =
                [Change::Set(Set::new(KEYS[0], at.to_string())), second[stage.below(2)].clone()];
            drop(store.apply(changes.into(), Deadline::after(&*stage.judge, 10 * SECOND)).await);
        }
    }

    /// Lets one site follow another, over connections that are cut for a while.
    async fn link(self: Arc<Self>, follower: usize, server: usize) {
        let stage = &self.stage;
        loop {
            let [one, other, there, back] = [(); 4].map(|()| mpsc::channel::<Message>(2));
            let ends = [
                (follower, Link { outgoing: one.0, incoming: back.1 }),
                (server, Link { outgoing: other.0, incoming: there.1 }),
            ];
            for (at, link) in ends.into_iter().filter(|(at, _)| self.nodes[*at].is_up()) {
                let site = self.runtime(at, plainly());
                let findings = stage.findings.clone();
                let using = async move {
                    let why = if at == follower {
                        site.call(link, &server.to_string(), true).await
                    } else {
                        site.answer(link).await
                    }
                    .to_string();
                    if why.contains("has lost writes") || why.contains("unexpected") {
                        findings.report(why);
                    } else if why == "a copy is complete" {
                        findings.count("a copy");
                    }
                };
                drop(self.nodes[at].process().spawn("link", Box::pin(using)));
            }

            let carry = async |mut from: mpsc::Receiver<Message>, to: mpsc::Sender<Message>| {
                while let Some(message) = from.recv().await {
                    stage.pause(60 * MILLI).await;
                    drop(to.send(message).await);
                }
            };

            let cut = async {
                if !stage.goes_on(12 * SECOND).await {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                () = carry(one.1, there.0) => {}
                () = carry(other.1, back.0) => {}
                () = cut => {}
            }
            stage.goes_on(5 * SECOND).await;
            stage.pause(500 * MILLI).await;
        }
    }

    /// The vector of a site, unless it merges.
    fn check(&self, at: usize) -> Option<Vector> {
        let observer = self.observer(at);
        let writes = locked(&self.writes);
        let (_, vector) = at_once(observer.seen()).unwrap()?;
        let covered = || writes.iter().filter(|it| it.dot.1 <= vector.get(it.dot.0));
        let found = versions(&observer);
        let mut expected = covered().flat_map(|it| &it.added).copied().collect::<Versions>();
        covered().flat_map(|it| &it.replaced).for_each(|it| _ = expected.remove(it));
        if found != expected {
            self.stage
                .findings
                .report(format!("site {at} has {found:?}, and what it covers gives {expected:?}"));
        } else if let Some(early) = covered().find(|it| !it.causes.is_within(&vector)) {
            self.stage
                .findings
                .report(format!("site {at} covers {:?}, and not its causes", early.dot));
        } else if found.iter().filter(|(key, _)| *key == KEYS[0]).count() > 1 {
            self.stage.findings.count("siblings");
        }
        Some(vector)
    }
}

async fn play(stage: Arc<Stage>, mut nodes: Vec<Node>) {
    nodes.truncate(2 + stage.below(3));
    let engines =
        Mutex::new(nodes.iter().map(|_| Memory::new(Arc::clone(&stage.judge) as _)).collect());
    let is_mesh = stage.below(2) == 0;
    let keep_log = [SECOND, 3 * SECOND, 600 * SECOND][stage.below(3)];
    let play = Arc::new(Play {
        stage: Arc::clone(&stage),
        nodes,
        engines,
        is_mesh,
        keep_log,
        writes: Mutex::default(),
        restored: Mutex::default(),
    });

    for (at, node) in play.nodes.iter().enumerate() {
        let own = Arc::clone(&play);
        let backup = Arc::new(Mutex::new(None::<Arc<Memory>>));
        stage.spawn(Arc::clone(&stage).disturb(node.clone(), move |process| {
            let older = locked(&backup).take().filter(|_| own.stage.is_faulty(400));
            if let Some(backup) = older {
                own.stage.findings.count("a restore");
                locked(&own.restored).insert(at);
                locked(&own.engines)[at] = backup;
            }

            let site = own.runtime(at, plainly());
            let later = Arc::clone(&backup);
            let engine = own.engine(at);
            let pause = own.stage.pause(3 * SECOND);
            let backing_up = async move {
                pause.await;
                *locked(&later) = Some(engine.restored());
            };
            drop(process.spawn("backup", Box::pin(backing_up)));
            drop(process.spawn("upkeep", Box::pin(async move { match site.keep_up().await {} })));
            drop(process.spawn("client", Box::pin(Arc::clone(&own).client(at))));
        }));
        play.peers(at).for_each(|peer| stage.spawn(Arc::clone(&play).link(at, peer)));
    }

    for round in 0.. {
        stage.judge.sleep(250 * MILLI).await;
        let vectors: Vec<_> = (0..play.nodes.len()).map(|at| play.check(at)).collect();
        if round == 80 {
            stage.calm.cancel();
        } else if round > 90
            && let Some(first) = &vectors[0]
            && vectors.iter().all(|it| it.as_ref() == Some(first))
        {
            let is_lost = |it: &&Written| {
                it.dot.1 > first.get(it.dot.0) && !locked(&play.restored).contains(&it.site)
            };
            return locked(&play.writes)
                .iter()
                .filter(is_lost)
                .for_each(|it| stage.findings.report(format!("{:?} is lost", it.dot)));
        } else if stage.findings.verdict().is_err() {
            return;
        }
    }
}
