//! Listings, queries and counters give the same results on the embedded store, Redis and both versions of PostgreSQL's.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Node, Start,
    components::component,
    http,
    servers::{Postgres, Redis},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const STORES: [&str; 4] = ["embedded", "redis", "pg1", "pg2"];

fn start(app: &str) -> Result<(Redis, Node)> {
    let redis = Redis::start(&[])?;
    let server = Postgres::shared()?;
    let files = [
        component("embedded", "state.outrigger", "v1", &[]),
        component("redis", "state.redis", "v1", &[("redisHost", &redis.address())]),
        component("pg1", "state.postgresql", "v1", &[("connectionString", &server.database()?.1)]),
        component("pg2", "state.postgresql", "v2", &[("connectionString", &server.database()?.1)]),
    ];
    Ok((redis, Start::sidecar(app).resource("stores.yaml", &files.join("\n---\n")).ready()?))
}

fn save(node: &Node, store: &str, items: impl Iterator<Item = (String, String)>) -> Result<()> {
    let items: Vec<_> =
        items.map(|(key, value)| format!(r#"{{"key": "{key}", "value": {value}}}"#)).collect();
    let answer = node.send(
        "POST",
        &format!("/v1.0/state/{store}"),
        &[],
        format!("[{}]", items.join(",")).as_bytes(),
    )?;
    ensure!(answer.status == 204, "{}", answer.text());
    Ok(())
}

fn keys(items: &Value) -> Vec<String> {
    items
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| Some(it["key"].as_str()?.to_owned()))
        .collect()
}

/// The keys of all pages of a query, whose members are given.
fn query(node: &Node, store: &str, members: &str, limit: usize) -> Result<Vec<String>> {
    let mut all = Vec::new();
    let mut token = Value::Null;
    loop {
        let body = format!(r#"{{{members}, "page": {{"limit": {limit}, "token": {token}}}}}"#);
        let answer =
            node.send("POST", &format!("/v1.0-alpha1/state/{store}/query"), &[], body.as_bytes())?;
        if answer.status == 204 {
            return Ok(all);
        }
        ensure!(
            answer.status == 200 && all.len() % limit == 0,
            "{store}, after {}: {}",
            all.len(),
            answer.text()
        );
        all.extend(keys(&answer.json()["results"]));
        token = answer.json()["token"].take();
    }
}

/// Draws documents and filters.
struct Draw(u64);

impl Draw {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        choices[(self.0 >> 33) as usize % choices.len()]
    }

    fn scalar(&mut self) -> &'static str {
        self.pick(&[
            "0",
            "-1.50",
            "100",
            "1e2",
            "9007199254740993",
            "9007199254740992",
            r#""100""#,
            r#""a""#,
            r#""B""#,
            r#""\u00e9""#,
        ])
    }

    fn document(&mut self) -> String {
        let [a, b, c] = [(); 3].map(|()| self.scalar());
        let other = self.pick(&["null", "true", "[1, 2]", r#"{"z": 1, "y": 1.0}"#, c, c]);
        match self.pick(&[0, 1, 1, 1, 2]) {
            0 => format!(r#"{{"a": {a}}}"#),
            1 => format!(r#"{{"b": {{"c": {b}}}, "a": {a}, "d": {other}}}"#),
            _ => other.to_owned(),
        }
    }

    fn filter(&mut self, depth: u32) -> String {
        let path = self.pick(&["a", "b.c", "d", "d.0"]);
        match self.pick(
            &["EQ", "NEQ", "GT", "GTE", "LT", "LTE", "IN", "AND", "OR", "OR"]
                [..if depth < 2 { 10 } else { 7 }],
        ) {
            joined @ ("AND" | "OR") => format!(
                r#"{{"{joined}": [{}, {}]}}"#,
                self.filter(depth + 1),
                self.filter(depth + 1)
            ),
            "IN" => format!(r#"{{"IN": {{"{path}": [{}, null]}}}}"#, self.scalar()),
            operator => format!(r#"{{"{operator}": {{"{path}": {}}}}}"#, self.scalar()),
        }
    }
}

#[test]
fn a_query_has_one_result_in_all_stores() -> Result<()> {
    let (_redis, node) = start("shop")?;
    let mut draw = Draw(1);
    let mut found = 0;
    let documents: Vec<_> =
        (0..120).map(|number| (format!("k{number}"), draw.document())).collect();
    STORES.iter().try_for_each(|store| save(&node, store, documents.iter().cloned()))?;
    for _ in 0..40 {
        let filter = format!(r#""filter": {}"#, draw.filter(0));
        let limit = draw.pick(&[7, 50, 1_000]);
        let sorted = format!(
            r#"{filter}, "sort": [{{"key": "{}", "order": "DESC"}}, {{"key": "a"}}]"#,
            draw.pick(&["d", "b.c"])
        );
        let mut expected = query(&node, STORES[0], &sorted, 1_000)?;
        for store in STORES {
            assert_eq!(query(&node, store, &sorted, limit.max(25))?, expected, "{store}: {sorted}");
        }
        expected.sort();
        found += expected.len();
        for store in STORES {
            let mut unsorted = query(&node, store, &filter, limit)?;
            unsorted.sort();
            assert_eq!(unsorted, expected, "{store}: {filter}");
        }
    }
    assert!((400..4_000).contains(&found), "the filters match {found} documents");
    Ok(())
}

#[test]
fn a_listing_has_each_key_of_the_app_once_while_its_keys_are_deleted() -> Result<()> {
    let (redis, node) = start("shop")?;
    redis.cli(&["hset", "shop2||a*1", "data", "1", "version", "1"])?;
    for store in STORES {
        let wanted: BTreeSet<_> = (0..90).map(|number| format!("a*{number}")).collect();
        save(
            &node,
            store,
            wanted.iter().chain([&"ab".to_owned()]).map(|key| (key.clone(), "1".to_owned())),
        )?;
        node.post(
            &format!("/v1.0-alpha1/counters/{store}/a*counted"),
            &json!({"add": 1, "inboxId": "x"}),
        )?;
        let mut listed = BTreeSet::new();
        let mut after = Some(String::new());
        while let Some(token) = after {
            let page = node
                .get(&format!("/v1.0-alpha1/state/{store}?prefix=a*&limit=8&after={token}"))?
                .json();
            assert!(keys(&page["items"]).len() <= 8);
            for key in keys(&page["items"]) {
                node.send("DELETE", &format!("/v1.0/state/{store}/{key}"), &[], b"")?;
                assert!(listed.insert(key) || store == "redis");
            }
            after = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(listed, wanted, "{store}");
        assert_eq!(query(&node, store, r#""filter": {}"#, 10)?, ["ab"], "{store}");
    }
    Ok(())
}

#[test]
fn a_query_of_too_many_entries_is_refused_with_its_remedies() -> Result<()> {
    let node = Start::sidecar("shop").components().ready()?;
    for part in 0..11 {
        save(
            &node,
            "memory",
            (0..10_000).map(|number| (format!("{part}-{number}"), "1".to_owned())),
        )?;
    }
    save(&node, "memory", [("z".to_owned(), r#"{"a": 1}"#.to_owned())].into_iter())?;
    let ask = |metadata: &str, mut query: Value| {
        query["filter"] = json!({"EQ": {"a": 1}});
        node.post(&format!("/v1.0-alpha1/state/memory/query?{metadata}"), &query)
    };
    for query in [json!({}), json!({"sort": [{"key": "a"}]})] {
        assert_eq!(ask("", query.clone())?.code(), "ERR_STATE_QUERY_TOO_LARGE");
        assert_eq!(keys(&ask("metadata.prefix=z", query)?.json()["results"]), ["z"]);
    }
    let mut page = json!({"token": ""});
    while keys(&page["results"]).is_empty() {
        page = ask(
            "metadata.partial=true",
            json!({"page": {"token": page["token"].as_str().unwrap()}}),
        )?
        .json();
    }
    assert_eq!((keys(&page["results"]), &page["token"]), (vec!["z".to_owned()], &Value::Null));
    Ok(())
}

#[test]
fn a_counter_has_every_addition_once_and_is_a_hot_key() -> Result<()> {
    let (_redis, node) = start("shop")?;
    for store in STORES {
        let path = &format!("/v1.0-alpha1/counters/{store}/likes");
        let port = node.ports.http;
        let add = |body: Value| {
            assert_eq!(
                http::send(port, "POST", path, &[], body.to_string().as_bytes()).unwrap().status,
                204
            )
        };
        std::thread::scope(|scope| {
            for _ in 0..12 {
                scope.spawn(|| {
                    (0..10).for_each(|id| {
                        [json!({"add": 3}), json!({"add": -1, "inboxId": id.to_string()})]
                            .into_iter()
                            .for_each(add)
                    })
                });
            }
        });
        assert_eq!(node.get(path)?.json()["value"], 350, "{store}");
        assert_eq!(
            node.get(&format!("/v1.0-alpha1/state/{store}/hot-keys"))?.json()["keys"][0]["key"],
            "likes"
        );
        node.send("DELETE", path, &[], b"")?;
        assert_eq!(node.get(path)?.json()["value"], 0, "{store}");
    }
    Ok(())
}
