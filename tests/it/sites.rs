//! `state.replicated` on real processes. What faults do to its logs is tested in the simulation.

use crate::{
    backup::json_output,
    commands::{command, run, stdout_of},
};
use anyhow::Result;
use outrigger_tests::{
    App, Folder, Node, Start, components::component, eventually, http::Response, network::Network,
    ports, proxy, wait,
};
use serde_json::{Value, json};
use std::time::Duration;

const CONTEXT: &str = "outrigger-context";

fn site(name: &str, (listen, peers): (u16, &str), more: &[(&str, &str)]) -> Start {
    let listen = format!("0.0.0.0:{listen}");
    let entries = [
        &[("site", name), ("peers", peers), ("listen", &listen), ("secret", "sixteen characters")],
        more,
    ]
    .concat();
    let files = [
        component("carts", "state.replicated", "v1", &entries),
        component("pubsub", "pubsub.outrigger", "v1", &[]),
    ];
    Start::sidecar("shop").resource("carts.yaml", &files.join("\n---\n"))
}

/// Two sites that can be stopped and started. Only `us` connects.
struct Pair(u16, [Folder; 2]);

impl Pair {
    fn new() -> Result<Self> {
        Ok(Self(ports::free(), [Folder::new("eu")?, Folder::new("us")?]))
    }

    fn eu(&self, more: &[(&str, &str)]) -> Start {
        site("eu", (self.0, "us"), more).data(self.1[0].path())
    }

    fn us(&self, more: &[(&str, &str)]) -> Start {
        site("us", (ports::free(), &format!("eu=127.0.0.1:{}", self.0)), more)
            .data(self.1[1].path())
    }
}

fn save(node: &Node, key: &str, value: Value) -> Result<Response> {
    node.post("/v1.0/state/carts", &json!([{"key": key, "value": value}]))
}

/// Reads `path` once the site has what the response `after` has seen.
fn read(node: &Node, path: &str, after: &Response) -> Response {
    let context = [(CONTEXT, after.header(CONTEXT).unwrap_or("missing"))];
    wait::within(wait::SOON * 4, "the context", || {
        node.send("GET", path, &context, b"").ok().filter(|it| it.code() != "ERR_SITE_BEHIND")
    })
}

/// A site from which the round trip to each peer takes 80 ms.
fn distant_site(name: &str, peers: &[&str]) -> Result<Node> {
    let distant = |peer: &&str| {
        let port =
            proxy::start(&format!("{peer}:7000"), Duration::from_millis(40), Duration::ZERO)?;
        Ok(format!("{peer}=127.0.0.1:{port}"))
    };
    site(name, (7_000, &peers.iter().map(distant).collect::<Result<Vec<_>>>()?.join(",")), &[])
        .ready()
}

#[test]
fn three_distant_sites_write_while_one_is_cut_off_and_converge() -> Result<()> {
    Network::run(|network| {
        let names = ["eu", "us", "ap"];
        let machines = [network.add("eu", 1)?, network.add("us", 2)?, network.add("ap", 3)?];
        let start = |at: usize| machines[at].run(|| distant_site(names[at], &names));
        let nodes = [start(0)?, start(1)?, start(2)?];
        let send = |at: usize, method, path: &str, body: &str| {
            machines[at].run(|| nodes[at].send(method, path, &[], body.as_bytes()))
        };
        let read = |at: usize, path: &str, after: &Response| {
            machines[at].run(|| Ok(read(&nodes[at], path, after)))
        };
        let set = "/v1.0-alpha1/sets/carts/tags";
        let counter = "/v1.0-alpha1/counters/carts/visits";
        let cart = "/v1.0/state/carts/cart";
        send(0, "PUT", &format!("{set}/kept"), "")?;
        let before = send(0, "PUT", &format!("{set}/gone"), "")?;
        assert_eq!(read(2, set, &before)?.json()["members"], json!(["gone", "kept"]));

        machines[2].set_connected(false)?;
        send(0, "DELETE", &format!("{set}/kept"), "")?;
        send(2, "PUT", &format!("{set}/kept"), "")?;
        send(2, "DELETE", &format!("{set}/gone"), "")?;
        let mut last = Vec::new();
        for (at, name) in names.iter().enumerate() {
            send(at, "POST", counter, r#"{"add": 2}"#)?;
            send(at, "PUT", &format!("/v1.0-alpha1/maps/carts/stock/{name}"), "9007199254740993")?;
            last.push(send(
                at,
                "POST",
                "/v1.0/state/carts",
                &json!([{"key": "cart", "value": name}]).to_string(),
            )?);
        }
        let early = machines[0].run(|| {
            nodes[0].send("GET", cart, &[(CONTEXT, last[2].header(CONTEXT).unwrap())], b"")
        })?;
        assert_eq!((early.status, &*early.code()), (503, "ERR_SITE_BEHIND"));
        let is_cut_off = || {
            Some(send(0, "GET", "/v1.0-alpha1/sites/carts", "").ok()?.json()["peers"][0].take())
                .filter(|it| it["connected"] == false)
        };
        assert_eq!(wait::within(wait::SOON * 3, "the status", is_cut_off)["upToDate"], false);

        machines[2].set_connected(true)?;
        for at in 0..3 {
            last.iter().try_for_each(|it| read(at, cart, it).map(drop))?;
            assert_eq!(send(at, "GET", cart, "")?.json(), "ap");
            assert_eq!(send(at, "GET", set, "")?.json()["members"], json!(["kept"]));
            assert_eq!(send(at, "GET", counter, "")?.json()["value"], 6);
            assert_eq!(
                send(at, "GET", "/v1.0-alpha1/maps/carts/stock", "")?
                    .text()
                    .matches("9007199254740993")
                    .count(),
                3
            );
            let conflict =
                &send(at, "GET", "/v1.0-alpha1/sites/carts/conflicts", "")?.json()["conflicts"][0];
            assert_eq!([&conflict["key"], &conflict["versions"][0]["value"]], ["cart", "ap"]);
        }
        Ok(())
    })
}

#[test]
fn two_sites_with_one_name_are_reported() -> Result<()> {
    let pair = Pair::new()?;
    let eu = pair.eu(&[]).ready()?;
    let _both = (
        pair.us(&[]).ready()?,
        site("us", (ports::free(), &format!("eu=127.0.0.1:{}", pair.0)), &[]).ready()?,
    );
    wait::within(wait::SOON * 4, "the error", || {
        eu.log().contains("two running sites are called us").then_some(())
    });
    eventually("the problem", || {
        eu.get("/v1.0-alpha1/problems").ok()?.text().contains("site-name-shared").then_some(())
    });
    Ok(())
}

#[test]
fn two_names_for_the_site_of_one_store_are_a_problem() -> Result<()> {
    let pair = Pair::new()?;
    let _eu = pair.eu(&[]).ready()?;
    let stage = site("stage", (ports::free(), "us"), &[]).data(pair.1[0].path()).ready()?;
    eventually("the problem", || {
        stage.get("/v1.0-alpha1/problems").ok()?.text().contains("calls this site eu").then_some(())
    });
    Ok(())
}

#[test]
fn siblings_are_announced_and_resolved_by_their_etag() -> Result<()> {
    let pair = Pair::new()?;
    let app = App::subscriber("pubsub", &["conflicts"])?;
    let settings = [("conflicts", "siblings"), ("conflictTopic", "pubsub/conflicts")];
    let alone = pair.us(&settings).ready()?;
    // A value that its own site has replaced is no conflict of its own.
    save(&alone, "cart", json!(["tea"]))?;
    let here = save(&alone, "cart", json!(["milk"]))?;
    drop(alone);
    let eu = pair.eu(&settings).app_port(app.port).ready()?;
    save(&eu, "cart", json!(["eggs"]))?;
    let us = pair.us(&settings).ready()?;
    assert_eq!(read(&eu, "/v1.0/state/carts/cart", &here).header("outrigger-siblings"), Some("2"));
    assert_eq!(
        app.wait_for("/on/conflicts", 1)[0]["data"]["versions"][1]["value"],
        json!(["milk"])
    );
    assert!(stdout_of(&eu, &["site", "conflicts", "carts"])?.contains("milk"));
    assert_eq!(save(&eu, "cart", json!([]))?.code(), "ERR_SITE_SIBLINGS");
    let of_one = eu.get("/v1.0/state/carts/cart")?;
    let blind = json!([{"key": "cart", "value": [], "etag": of_one.header("etag")}]);
    assert_eq!(eu.post("/v1.0/state/carts", &blind)?.code(), "ERR_SITE_SIBLINGS");
    let etag = &eu.get("/v1.0-alpha1/siblings/carts/cart")?.json()["etag"];
    let resolved = eu.post(
        "/v1.0/state/carts",
        &json!([{"key": "cart", "value": ["eggs", "milk"], "etag": etag}]),
    )?;
    let found = read(&us, "/v1.0/state/carts/cart", &resolved);
    assert_eq!((found.json(), found.header("outrigger-siblings")), (json!(["eggs", "milk"]), None));
    assert_eq!(
        us.send("GET", "/v1.0/state/carts/cart", &[(CONTEXT, "what")], b"")?.code(),
        "ERR_SITE_CONTEXT"
    );
    Ok(())
}

#[test]
fn a_promotion_waits_for_the_old_writer_unless_it_is_forced() -> Result<()> {
    let pair = Pair::new()?;
    let settings = [("writer", "eu")];
    let eu = pair.eu(&settings).ready()?;
    let mut us = pair.us(&settings).ready()?;
    assert_eq!(save(&us, "k", json!(0))?.code(), "ERR_SITE_PASSIVE");
    save(&eu, "k", json!(1))?;
    stdout_of(&us, &["site", "promote", "carts"])?;
    assert_eq!(
        (us.get("/v1.0/state/carts/k")?.json(), save(&eu, "k", json!(2))?.status),
        (json!(1), 421)
    );
    us.kill()?;
    stdout_of(&eu, &["site", "promote", "carts", "--force"])?;
    let written = save(&eu, "k", json!(3))?;
    let us = pair.us(&settings).ready()?;
    assert_eq!(read(&us, "/v1.0/state/carts/k", &written).json(), 3);
    assert_eq!(save(&us, "k", json!(4))?.code(), "ERR_SITE_PASSIVE");
    Ok(())
}

#[test]
fn a_site_that_the_log_has_left_behind_copies_and_brings_nothing_back() -> Result<()> {
    let pair = Pair::new()?;
    let settings = [("keepLog", "1s")];
    let mut eu = pair.eu(&settings).ready()?;
    let mut us = pair.us(&settings).ready()?;
    let items = |from: usize| {
        json!(
            (from..from + 700)
                .map(|at| json!({"key": format!("k{at:04}"), "value": at}))
                .collect::<Vec<_>>()
        )
    };
    read(&us, "/v1.0/state/carts/k0000", &eu.post("/v1.0/state/carts", &items(0))?);
    us.stop()?;
    eu.send("DELETE", "/v1.0/state/carts/k0001", &[], b"")?;
    let theirs = eu.post("/v1.0/state/carts", &items(300))?;
    wait::within(wait::SOON, "an old log", || {
        (eu.get("/v1.0-alpha1/sites/carts").ok()?.json()["peers"][0]["lagMs"].as_u64()
            > Some(3_000))
        .then_some(())
    });
    eu.stop()?;
    let us = pair.us(&settings).ready()?;
    let own = save(&us, "k0002", json!("new"))?;
    let eu = pair.eu(&settings).ready()?;
    let all = |node, after| {
        read(node, "/v1.0-alpha1/state/carts?prefix=k0&limit=1000&values=true", after).json()["items"].take()
    };
    let items = all(&us, &theirs);
    assert_eq!(
        (items.as_array().map(Vec::len), &items[1]["data"], &items),
        (Some(999), &json!("new"), &all(&eu, &own))
    );
    assert!(us.log().contains("copying its data"), "{}", us.log());
    assert!(!run(&us, &["site", "reset", "carts", "eu"])?.status.success());
    stdout_of(&us, &["site", "reset", "carts", "us"])?;
    assert_eq!(all(&us, &own), items);
    Ok(())
}

#[test]
fn a_site_with_another_secret_is_told_so() -> Result<()> {
    let pair = Pair::new()?;
    let entries = [
        ("site", "us"),
        ("peers", &format!("eu=127.0.0.1:{}", pair.0)),
        ("secret", "another long secret"),
    ];
    let _eu = pair.eu(&[]).ready()?;
    let us = Start::sidecar("shop")
        .resource("a.yaml", &component("carts", "state.replicated", "v1", &entries))
        .ready()?;
    eventually("the cause", || {
        stdout_of(&us, &["site", "status", "carts"]).ok().filter(|it| it.contains("another secret"))
    });
    Ok(())
}

#[test]
fn a_new_encryption_key_is_no_write() -> Result<()> {
    let pair = Pair::new()?;
    let keys = [("OLD", "1".repeat(32)), ("NEW", "2".repeat(32))];
    let start = |start: Start, name: &str, peers: &str, (primary, secondary): (&str, &str)| {
        let file = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: carts}}\nspec: {{type: state.replicated, version: v1, metadata: [\
             {{name: site, value: {name}}}, {peers}, {{name: secret, value: sixteen characters}}, \
             {{name: primaryEncryptionKey, envRef: {primary}}}, {{name: secondaryEncryptionKey, envRef: {secondary}}}]}}"
        );
        keys.iter()
            .fold(start, |it, (name, key)| it.environment(name, key))
            .resource("carts.yaml", &file)
            .ready()
    };
    let listening =
        format!("{{name: peers, value: us}}, {{name: listen, value: '127.0.0.1:{}'}}", pair.0);
    let eu = |keys| start(Start::sidecar("shop").data(pair.1[0].path()), "eu", &listening, keys);
    let connecting = format!("{{name: peers, value: 'eu=127.0.0.1:{}'}}", pair.0);
    let us = |keys| start(Start::sidecar("shop").data(pair.1[1].path()), "us", &connecting, keys);
    {
        let eu = eu(("OLD", "NEW"))?;
        let us = us(("OLD", "NEW"))?;
        read(&us, "/v1.0/state/carts/gone", &save(&eu, "gone", json!(1))?);
    }
    let deleted = us(("NEW", "OLD"))?.send("DELETE", "/v1.0/state/carts/gone", &[], b"")?;
    let field = eu(("OLD", "NEW"))?.send("PUT", "/v1.0-alpha1/maps/carts/m/f", &[], b"7")?;
    let changing = eu(("NEW", "OLD"))?;
    let mut reencrypt = command(
        &changing,
        &["state", "reencrypt", "carts", "--app-id=shop", "--resources-path=resources"],
    )?;
    let output = reencrypt.arg("--data-dir").arg(&changing.data).envs(keys.clone()).output()?;
    assert!(output.status.success(), "{output:?}");
    drop(changing);
    for node in [&eu(("NEW", "NEW"))?, &us(("NEW", "NEW"))?] {
        assert_eq!(read(node, "/v1.0-alpha1/maps/carts/m", &field).json()["fields"]["f"], 7);
        assert_eq!(read(node, "/v1.0/state/carts/gone", &deleted).status, 204);
    }
    Ok(())
}

#[test]
fn writes_at_one_moment_are_a_conflict_at_both_sites_or_at_none() -> Result<()> {
    let pair = Pair::new()?;
    let nodes = [pair.eu(&[]).ready()?, pair.us(&[]).ready()?];
    let meet = || {
        for [from, to] in [[0, 1], [1, 0]] {
            read(
                &nodes[to],
                "/v1.0/state/carts/none",
                &save(&nodes[from], &format!("mark-{from}"), json!(0))?,
            );
        }
        anyhow::Ok(())
    };
    meet()?;
    for key in 0..60 {
        std::thread::scope(|scope| {
            let first = scope.spawn(|| save(&nodes[0], &key.to_string(), json!("eu")));
            let until = wait::Stopwatch::start();
            while until.elapsed() < Duration::from_micros(key * 150) {}
            save(&nodes[1], &key.to_string(), json!("us")).and(first.join().unwrap())
        })?;
    }
    meet()?;
    let siblings = |key: &u64| {
        nodes[0].get(&format!("/v1.0-alpha1/siblings/carts/{key}")).unwrap().json()["siblings"][1]
            .is_object()
    };
    let count = (0..60).filter(siblings).count();
    for node in &nodes {
        eventually("all reports", || {
            (node.get("/v1.0-alpha1/sites/carts").ok()?.json()["conflicts"] == count).then_some(())
        });
    }
    Ok(())
}

#[test]
fn a_site_whose_files_are_put_back_says_so_and_a_restored_writer_waits_for_a_peer() -> Result<()> {
    let pair = Pair::new()?;
    let settings = [("writer", "eu")];
    let kept = Folder::new("kept")?;
    let [data, copy, backup, restored] = [
        pair.1[0].path().to_owned(),
        kept.path().join("copy"),
        kept.path().join("backup"),
        kept.path().join("restored"),
    ]
    .map(|it| it.to_string_lossy().into_owned());
    let mut eu = pair.eu(&settings).ready()?;
    save(&eu, "k", json!(1))?;
    json_output(&["backup", &backup, "--data-dir", &data])?;
    eu.stop()?;
    assert!(std::process::Command::new("cp").args(["-r", &data, &copy]).status()?.success());
    let mut eu = pair.eu(&settings).ready()?;
    let mut us = pair.us(&settings).ready()?;
    read(&us, "/v1.0/state/carts/k", &save(&eu, "k", json!(2))?);
    eu.stop()?;

    let mut eu = pair.eu(&settings).data(copy.as_ref()).ready()?;
    wait::within(wait::SOON * 3, "the cause", || {
        eu.get("/v1.0-alpha1/sites/carts").ok()?.text().contains("has lost writes").then_some(())
    });
    assert_eq!(save(&eu, "k", json!(3))?.code(), "ERR_SITE_ROLLED_BACK");
    eu.stop()?;
    us.stop()?;

    // It remembers that, until the peer no longer has the lost writes.
    let mut eu = pair.eu(&settings).data(copy.as_ref()).ready()?;
    assert_eq!(save(&eu, "k", json!(3))?.code(), "ERR_SITE_ROLLED_BACK");
    let empty = Folder::new("empty")?;
    let mut us = pair.us(&settings).data(empty.path()).ready()?;
    wait::within(wait::SOON * 3, "a write beside an empty peer", || {
        save(&eu, "k", json!(3)).ok().filter(|it| it.status == 204)
    });
    eu.stop()?;
    us.stop()?;

    json_output(&["restore", &backup, "--data-dir", &restored])?;
    let eu = pair.eu(&settings).data(restored.as_ref()).ready()?;
    assert!(save(&eu, "k", json!(3))?.text().contains("was restored"));
    let _us = pair.us(&settings).ready()?;
    wait::within(wait::SOON * 3, "a write", || {
        save(&eu, "other", json!(3)).ok().filter(|it| it.status == 204)
    });
    assert_eq!(eu.get("/v1.0/state/carts/k")?.json(), 2);
    Ok(())
}

#[test]
fn large_writes_sets_and_conflicts_have_limits() -> Result<()> {
    let pair = Pair::new()?;
    let large = |size| json!("x".repeat(size));
    let here = save(&pair.us(&[]).ready()?, "k", large(65 << 10))?;
    let eu = pair.eu(&[]).flag("--max-body-size", "20Mi").ready()?;
    save(&eu, "k", json!("small"))?;
    let _us = pair.us(&[]).ready()?;
    read(&eu, "/v1.0/state/carts/k", &here);
    let versions =
        &eu.get("/v1.0-alpha1/sites/carts/conflicts")?.json()["conflicts"][0]["versions"];
    assert_eq!(
        (&versions[0]["value"], &versions[1]["site"], &versions[1]["value"]),
        (&json!("small"), &json!("us"), &Value::Null)
    );

    let parts: Vec<_> =
        (0..17).map(|at| json!({"key": format!("k{at}"), "value": large(1 << 20)})).collect();
    assert_eq!(eu.post("/v1.0/state/carts", &json!(parts))?.code(), "ERR_SITE_TOO_LARGE");
    for at in 0..=1_000 {
        eu.send("PUT", &format!("/v1.0-alpha1/sets/carts/s/{at:04}"), &[], b"")?;
    }
    assert_eq!(eu.get("/v1.0-alpha1/sets/carts/s")?.json()["next"], "0999");
    assert_eq!(
        eu.get("/v1.0-alpha1/sets/carts/s?after=0999")?.json(),
        json!({"members": ["1000"], "next": null})
    );
    assert!(site("eu", (ports::free(), "a,b,c,d,e,f,g,h"), &[]).ready().is_err());
    Ok(())
}

#[test]
fn a_former_writer_that_is_reset_takes_no_writes() -> Result<()> {
    let pair = Pair::new()?;
    let settings = [("writer", "eu")];
    let eu = pair.eu(&settings).ready()?;
    let us = pair.us(&settings).ready()?;
    stdout_of(&us, &["site", "promote", "carts"])?;
    let written = save(&us, "k", json!(1))?;
    stdout_of(&eu, &["site", "reset", "carts", "eu"])?;
    assert_eq!(save(&eu, "k", json!(2))?.code(), "ERR_SITE_PASSIVE");
    assert_eq!(read(&eu, "/v1.0/state/carts/k", &written).json(), 1);
    Ok(())
}

#[test]
fn a_new_site_says_that_it_catches_up_with_a_log() -> Result<()> {
    let pair = Pair::new()?;
    let slow = Duration::from_micros(10);
    let eu = pair.eu(&[]).ready()?;
    let written = save(&eu, "k", json!("x".repeat(400_000)))?;
    let back = ports::free();
    let through = proxy::start(&format!("127.0.0.1:{back}"), Duration::ZERO, slow)?;
    drop(eu);
    let _eu = site("eu", (pair.0, &format!("us=127.0.0.1:{through}")), &[])
        .data(pair.1[0].path())
        .ready()?;
    let us = site("us", (back, "eu, ap"), &[]).ready()?;
    let status = || us.get("/v1.0-alpha1/sites/carts").map(|it| it.json()["catchingUpWith"].take());
    eventually("the peer", || status().ok().filter(|it| it == "eu"));
    let ap = site("ap", (ports::free(), &format!("us=127.0.0.1:{back}")), &[]).ready()?;
    let behind = eventually("the site behind it", || {
        Some(ap.get("/v1.0-alpha1/sites/carts").ok()?.json())
            .filter(|it| it["peers"][0]["connected"] == true)
    });
    assert!(behind["catchingUpWith"] == "us" || ap.get("/v1.0/state/carts/k")?.status == 200);
    read(&us, "/v1.0/state/carts/k", &written);
    assert_eq!(status()?, Value::Null);
    Ok(())
}

#[test]
fn one_context_passes_through_two_stores() -> Result<()> {
    let listen = format!("127.0.0.1:{}", ports::free());
    let entries =
        [("site", "eu"), ("peers", "us"), ("listen", &listen), ("secret", "sixteen characters")];
    let other = component("users", "state.replicated", "v1", &entries);
    let eu = site("eu", (ports::free(), "us"), &[]).resource("users.yaml", &other).ready()?;
    let written = save(&eu, "k", json!(1))?;
    let own = written.header(CONTEXT).unwrap_or("missing");
    let passed = eu.send("GET", "/v1.0/state/users/k", &[(CONTEXT, own)], b"")?;
    assert!(
        passed.status == 204
            && passed.header(CONTEXT).is_some_and(|it| it.ends_with(&format!(",{own}")))
    );
    Ok(())
}

#[test]
fn the_command_lists_more_conflicts_than_a_page_has() -> Result<()> {
    let pair = Pair::new()?;
    let fill = |node: &Node, value| {
        node.post(
            "/v1.0/state/carts",
            &(0..250).map(|key| json!({"key": key.to_string(), "value": value})).collect(),
        )
    };
    let first = fill(&pair.us(&[]).ready()?, 1)?;
    let eu = pair.eu(&[]).ready()?;
    fill(&eu, 2)?;
    let _us = pair.us(&[]).ready()?;
    read(&eu, "/v1.0/state/carts/0", &first);
    assert_eq!(
        stdout_of(&eu, &["site", "conflicts", "carts", "-o", "name"])?
            .lines()
            .collect::<std::collections::BTreeSet<_>>()
            .len(),
        250
    );
    Ok(())
}

#[test]
fn an_encrypted_store_announces_conflicts_without_their_values() -> Result<()> {
    let pair = Pair::new()?;
    let app = App::subscriber("pubsub", &["conflicts"])?;
    let settings = [
        ("conflictTopic", "pubsub/conflicts"),
        ("primaryEncryptionKey", "000102030405060708090a0b0c0d0e0f"),
    ];
    save(&pair.us(&settings).ready()?, "cart", json!("milk"))?;
    let eu = pair.eu(&settings).app_port(app.port).ready()?;
    save(&eu, "cart", json!("eggs"))?;
    let _us = pair.us(&settings).ready()?;
    let conflict = app.wait_for("/on/conflicts", 1)[0]["data"].to_string();
    assert!(
        conflict.contains("cart") && !conflict.contains("milk") && !conflict.contains("eggs"),
        "{conflict}"
    );
    Ok(())
}

#[test]
fn a_new_site_does_not_call_a_key_absent_that_it_has_yet_to_get() -> Result<()> {
    let listen = ports::free();
    let slow =
        proxy::start(&format!("127.0.0.1:{listen}"), Duration::ZERO, Duration::from_micros(5))?;
    let eu = site("eu", (ports::free(), &format!("us=127.0.0.1:{slow}")), &[]).ready()?;
    for number in 0..10 {
        save(&eu, &format!("k{number}"), json!("x".repeat(50_000)))?;
    }
    let us = site("us", (listen, "eu"), &[]).ready()?;
    wait::within(wait::SOON * 3, "the link", || {
        (us.get("/v1.0-alpha1/sites/carts").ok()?.json()["peers"][0]["connected"] == true)
            .then_some(())
    });
    let answer = wait::within(wait::SOON * 3, "an answer", || {
        us.get("/v1.0/state/carts/k9").ok().filter(|it| it.code() != "ERR_SITE_BEHIND")
    });
    assert_eq!(answer.status, 200);
    Ok(())
}
