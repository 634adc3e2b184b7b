//! Operations on Redis, beside go-redis.

use super::traffic::{Access, Consumers, TOPICS, Writers};
use outrigger_tests::{
    eventually, ports,
    servers::{Redis, redis::Sentinel},
    wait,
};
use std::time::Duration;

fn access(
    system: &'static str,
    address: String,
    mut entries: Vec<(&'static str, String)>,
) -> Access {
    entries.push(("redeliverInterval", "1s".to_owned()));
    Access { kind: "redis", entries, usual: (system, address) }
}

fn as_user(server: &Redis, (user, password): (&str, &str)) -> Access {
    let entries =
        [("redisHost", &*server.address()), ("redisUsername", user), ("redisPassword", password)]
            .map(|(name, value)| (name, value.to_owned()));
    access("redis", format!("redis://{user}:{password}@{}", server.address()), entries.into())
}

fn single(server: &Redis) -> Access {
    as_user(server, ("", ""))
}

fn by_sentinel(sentinel: &Sentinel) -> Access {
    access("sentinel", format!("127.0.0.1:{}", sentinel.port), sentinel.entries().into())
}

fn cluster(servers: &[Redis]) -> Access {
    let entries = vec![("redisHost", servers[0].address()), ("redisType", "cluster".to_owned())];
    access("cluster", servers[0].address(), entries)
}

fn keys<'a>(servers: impl IntoIterator<Item = &'a Redis>) -> String {
    servers.into_iter().map(|server| server.cli(&["KEYS", "*"]).unwrap() + "\n").collect()
}

/// Saves state, and publishes and consumes events, while `operation` runs.
fn all_flow_during(
    access: &Access,
    operation: impl FnOnce() + Send,
) -> (Writers, Writers, Consumers) {
    let consumers = Consumers::start(access, 0);
    let mut saving = Writers::saving(access);
    let mut publishing = Writers::publishing(access).followed_by(&consumers);
    saving.during(|| publishing.during(operation));
    (saving, publishing, consumers)
}

#[test]
fn instances_come_and_go() {
    let server = Redis::start(&[]).unwrap();
    super::instances_come_and_go(&single(&server));
}

#[test]
fn a_stream_is_deleted_or_trimmed() {
    for command in [&["DEL"][..], &["XTRIM", "MAXLEN", "10"]] {
        let server = Redis::start(&[]).unwrap();
        super::events_are_removed_behind_a_slow_consumer(&single(&server), || {
            for topic in TOPICS {
                server.cli(&[&[command[0], topic], &command[1..]].concat()).unwrap();
            }
        });
    }
}

#[test]
fn the_password_is_rotated() {
    let server = Redis::start(&[]).unwrap();
    server.cli(&["ACL", "SETUSER", "shop", "on", ">old", ">new", "~*", "+@all"]).unwrap();
    super::the_login_is_rotated(
        &as_user(&server, ("shop", "old")),
        &as_user(&server, ("shop", "new")),
        || {
            server.cli(&["ACL", "SETUSER", "shop", "<old"]).unwrap();
            server.cli(&["CLIENT", "KILL", "USER", "shop"]).unwrap();
        },
    );
}

#[test]
fn a_planned_failover() {
    let (_primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    let (saving, publishing, consumers) = all_flow_during(&by_sentinel(&sentinel), || {
        eventually("it begins", || {
            sentinel.cli(&["SENTINEL", "FAILOVER", "main"]).ok().filter(|answer| answer == "OK")
        });
        let port = format!("port\n{}\n", replica.port);
        eventually("it ends", || sentinel.cli(&["SENTINEL", "MASTER", "main"]).ok()?.find(&port));
    });
    // Both lose what the old primary takes until Sentinel's announcement, which they hear some writes apart.
    saving.judge_keys(&keys([&replica]), 10);
    publishing.judge_events(&[&consumers], Duration::ZERO, 3);
}

#[test]
#[ignore = "a long form"]
fn an_unplanned_failover() {
    let (mut primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    let (saving, publishing, consumers) = all_flow_during(&by_sentinel(&sentinel), || {
        primary.kill();
        replica.wait_for_promotion();
    });
    saving.judge_keys(&keys([&replica]), 1);
    publishing.judge_events(&[&consumers], super::REDELIVERY, 1);
}

/// Moves slots to the next server: `many` of each server's, or only those of the topics.
fn reshard(many: bool) {
    let servers = Redis::cluster().unwrap();
    let id = |at: usize| servers[at % 3].cli(&["CLUSTER", "MYID"]).unwrap();
    let move_slot = |topic: &str| {
        let slot = servers[0].cli(&["CLUSTER", "KEYSLOT", topic]).unwrap();
        let from = servers.iter().position(|one| keys([one]).contains(topic)).unwrap();
        let source = &servers[from];
        let target = &servers[(from + 1) % 3];
        target.cli(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(from)]).unwrap();
        source.cli(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(from + 1)]).unwrap();
        for key in source.cli(&["CLUSTER", "GETKEYSINSLOT", &slot, "100"]).unwrap().lines() {
            source
                .cli(&["MIGRATE", "127.0.0.1", &target.port.to_string(), key, "0", "5000"])
                .unwrap();
        }
        // Meanwhile the clients are redirected with ASK.
        std::thread::sleep(Duration::from_millis(200));
        for server in [target, source] {
            server.cli(&["CLUSTER", "SETSLOT", &slot, "NODE", &id(from + 1)]).unwrap();
        }
    };
    let (saving, publishing, consumers) = all_flow_during(&cluster(&servers), || {
        if !many {
            return TOPICS.into_iter().for_each(move_slot);
        }
        for at in 0..3 {
            let address = servers[0].address();
            let from = id(at);
            let to = id(at + 1);
            let words = [
                "--cluster-from",
                &from,
                "--cluster-to",
                &to,
                "--cluster-slots",
                "500",
                "--cluster-yes",
            ];
            eventually("the slots move", || {
                servers[0].cli(&[&["--cluster", "reshard", &address], &words[..]].concat()).ok()
            });
        }
    });
    saving.judge_keys(&keys(&servers), 0);
    publishing.judge_events(&[&consumers], super::REDELIVERY, 0);
}

#[test]
fn the_slots_of_topics_move() {
    reshard(false);
}

#[test]
#[ignore = "a long form"]
fn a_cluster_is_resharded() {
    reshard(true);
}

#[test]
#[ignore = "a long form"]
fn a_cluster_fails_over() {
    let mut servers = Redis::cluster().unwrap();
    let replicas: Vec<Redis> = servers.iter().map(replica_in_cluster).collect();
    let access = cluster(&servers);
    let (saving, publishing, consumers) = all_flow_during(&access, || {
        // Planned, to the replicas and back; then each primary but the first dies.
        for server in replicas.iter().chain(&servers) {
            eventually("it is in step", || {
                server.cli(&["INFO", "replication"]).ok()?.find("link_status:up")
            });
            // Redis gives a failover up after five seconds, as when the other primaries do not know the replica yet.
            eventually("the replica is promoted", || {
                server.cli(&["CLUSTER", "FAILOVER"]).ok()?;
                let is_promoted = || server.cli(&["ROLE"]).ok()?.find("master");
                wait::poll(Duration::from_secs(6), is_promoted)
            });
        }
        for (server, replica) in servers.iter_mut().zip(&replicas).skip(1) {
            eventually("it is in step", || {
                replica.cli(&["INFO", "replication"]).ok()?.find("link_status:up")
            });
            server.kill();
            replica.wait_for_promotion();
        }
    });
    saving.judge_keys(&keys([&servers[0], &replicas[1], &replicas[2]]), 2);
    publishing.judge_events(&[&consumers], super::REDELIVERY, 2);
}

fn replica_in_cluster(primary: &Redis) -> Redis {
    let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000", "--cluster-port"];
    let replica = Redis::start(&[&options[..], &[&ports::free().to_string()]].concat()).unwrap();
    let between = primary.cli(&["CONFIG", "GET", "cluster-port"]).unwrap();
    replica
        .cli(&[
            "CLUSTER",
            "MEET",
            "127.0.0.1",
            &primary.port.to_string(),
            between.lines().last().unwrap(),
        ])
        .unwrap();
    let id = primary.cli(&["CLUSTER", "MYID"]).unwrap();
    eventually("it replicates", || {
        replica.cli(&["CLUSTER", "REPLICATE", &id]).ok().filter(|answer| answer == "OK")
    });
    replica
}
