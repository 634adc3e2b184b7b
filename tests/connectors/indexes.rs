//! Indexed queries have the results of a scan in the embedded store and in PostgreSQL, whose server really uses its index.

use crate::component;
use anyhow::{Result, ensure};
use outrigger_connectors::postgres::StateStore;
use outrigger_kernel::World;
use outrigger_state::{Declaration, Index, IndexPosition, IndexScan, IndexStatus, Indexed};
use outrigger_tests::{
    Node, Start,
    clock::Clock,
    components::component as file,
    servers::Postgres,
    wait::{SOON, WaitLimit, within},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

const INDEXES: &str = "a, a+b.0, c";
const INDEXED: [&str; 3] = ["embedded", "pg1", "pg2"];
/// `LONG` stands for more bytes than a row of an index can have in PostgreSQL. That server cannot read the last two.
const VALUES: &[&str] = &[
    "null",
    "true",
    "false",
    "0",
    "-0.0",
    "-1.50",
    "-1.55",
    "-20",
    "0.004",
    "100",
    "1e2",
    "9007199254740993",
    "9007199254740992",
    r#""""#,
    r#""100""#,
    r#""a""#,
    r#""a b""#,
    r#""B""#,
    r#""\u00e9""#,
    r#""LONGa""#,
    r#""LONGb""#,
    "[1, 2]",
    r#"{"z": 1}"#,
    r#""a\u0000""#,
    r#""\u0000""#,
];

struct Draw(u64);

impl Draw {
    fn below(&mut self, bound: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn value(&mut self) -> String {
        let value = self.pick(VALUES);
        // The server cannot compress this text.
        let mut letters = Self(0);
        let long =
            String::from_iter((0..3_000).map(|_| char::from(b'a' + letters.below(26) as u8)));
        value.replace("LONG", &long)
    }

    fn operation(&mut self) -> String {
        let key = match self.below(90) {
            0 => "k".repeat(1_500),
            number => format!("{}{number}", self.pick(&["k", "K"])),
        };
        let [a, b, c] = [(); 3].map(|()| self.value());
        let value = match self.below(10) {
            0 => return format!(r#"{{"operation": "delete", "request": {{"key": "{key}"}}}}"#),
            1 => format!(r#"{{"a": {a}, "b": {b}}}"#),
            2 => "[7]".to_owned(),
            _ => format!(r#"{{"a": {}, "b": [{b}], "c": {c}}}"#, self.pick(&["100", "100", &a])),
        };
        format!(r#"{{"operation": "upsert", "request": {{"key": "{key}", "value": {value}}}}}"#)
    }

    /// The filter and the order of a query that an index serves.
    fn query(&mut self) -> (String, String) {
        let field = self.pick(&["a", "c"]);
        let bound = self.pick(&["-1.5", "0", "100", "9007199254740992", r#""B""#, r#""a""#]);
        let filter = match self.pick(&["EQ", "IN", "AND", "GT", "GTE", "LT", "LTE"]) {
            "EQ" => format!(r#"{{"EQ": {{"{field}": {}}}}}"#, self.value()),
            "IN" => {
                format!(r#"{{"IN": {{"{field}": [{}, {}, 100]}}}}"#, self.value(), self.value())
            }
            "AND" => {
                format!(r#"{{"AND": [{{"EQ": {{"a": 100}}}}, {{"NEQ": {{"b.0": {bound}}}}}]}}"#)
            }
            operator => format!(r#"{{"{operator}": {{"{field}": {bound}}}}}"#),
        };
        let key = self.pick(&[field, "b.0"]);
        (filter, format!(r#"[{{"key": "{key}", "order": "{}"}}]"#, self.pick(&["ASC", "DESC"])))
    }
}

fn transact(node: &Node, store: &str, operations: &[String]) -> Result<()> {
    let body = format!(r#"{{"operations": [{}]}}"#, operations.join(","));
    let response =
        node.send("POST", &format!("/v1.0/state/{store}/transaction"), &[], body.as_bytes())?;
    ensure!(response.status == 204, "{store}: {}", response.text());
    Ok(())
}

/// The keys of one page, and the next token.
fn page(
    node: &Node,
    store: &str,
    (filter, sort): (&str, &str),
    limit: usize,
    token: &Value,
) -> Result<(Vec<String>, Value)> {
    let body = format!(
        r#"{{"filter": {filter}, "sort": {sort}, "page": {{"limit": {limit}, "token": {token}}}}}"#
    );
    let response =
        node.send("POST", &format!("/v1.0-alpha1/state/{store}/query"), &[], body.as_bytes())?;
    if response.status == 204 {
        return Ok((Vec::new(), Value::Null));
    }
    ensure!(response.status == 200, "{store}: {body}: {}", response.text());
    let json = response.json();
    let keys =
        json["results"].as_array().into_iter().flatten().filter_map(|item| item["key"].as_str());
    Ok((keys.map(str::to_owned).collect(), json["token"].clone()))
}

fn all_pages(
    node: &Node,
    store: &str,
    query: (&str, &str),
    limit: usize,
    mut token: Value,
) -> Result<Vec<String>> {
    let mut all = Vec::new();
    loop {
        let (keys, next) = page(node, store, query, limit, &token)?;
        if keys.is_empty() {
            return Ok(all);
        }
        all.extend(keys);
        token = next;
    }
}

fn metrics(node: &Node) -> String {
    outrigger_tests::http::send(node.ports.metrics, "GET", "/metrics", &[], b"").unwrap().text()
}

#[test]
fn indexed_queries_have_the_results_of_a_scan() -> Result<()> {
    let server = Postgres::shared()?;
    let postgres = |name: &str, version: &str| -> Result<String> {
        let (_, url) = server.database()?;
        Ok(file(
            name,
            "state.postgresql",
            version,
            &[("connectionString", &url), ("indexes", INDEXES)],
        ))
    };
    let files = [
        file("scanned", "state.outrigger", "v1", &[]),
        file("embedded", "state.outrigger", "v1", &[("indexes", INDEXES)]),
        postgres("pg1", "v1")?,
        postgres("pg2", "v2")?,
    ];
    let clock = Clock::ahead(0)?;
    let node = clock
        .times(Start::sidecar("shop"))
        .resource("stores.yaml", &files.join("\n---\n"))
        .ready()?;
    let mut draw = Draw(1);
    let change = |draw: &mut Draw, count: usize| {
        let operations: Vec<_> = (0..count).map(|_| draw.operation()).collect();
        INDEXED.iter().chain(&["scanned"]).try_for_each(|store| transact(&node, store, &operations))
    };
    change(&mut draw, 120)?;

    // These pages begin before the index is ready, and go on after that.
    let queries = [(r#"{"EQ": {"a": 100}}"#, "[]"), ("{}", r#"[{"key": "c"}]"#)];
    let begun = queries.map(|query| page(&node, "embedded", query, 5, &Value::Null));
    // The build waits for the leases of writers.
    clock.set(16)?;
    within(Duration::from_secs(60), "all indexes are ready", || {
        let text = metrics(&node);
        let ready = text
            .lines()
            .filter(|line| line.starts_with("outrigger_state_index_ready") && line.contains("} 1"));
        (ready.count() == 9).then_some(())
    });
    for (query, begun) in queries.into_iter().zip(begun) {
        let (first, token) = begun?;
        let all = [first, all_pages(&node, "embedded", query, 20, token)?].concat();
        assert_eq!(all, all_pages(&node, "scanned", query, 1_000, Value::Null)?);
    }

    let scans = || {
        Vec::from_iter(
            metrics(&node)
                .lines()
                .filter(|line| line.contains(r#"access="scan""#) && !line.contains("scanned"))
                .map(str::to_owned),
        )
    };
    let scans_before = scans();
    let mut found = 0;
    for _ in 0..20 {
        change(&mut draw, 5)?;
        let (filter, sort) = draw.query();
        let limit = draw.pick(&[9, 30]);
        let expected = all_pages(&node, "scanned", (&filter, &sort), 1_000, Value::Null)?;
        found += expected.len();
        for store in INDEXED {
            assert_eq!(
                all_pages(&node, store, (&filter, &sort), limit, Value::Null)?,
                expected,
                "{store}: {filter} {sort}"
            );
            let mut unsorted = all_pages(&node, store, (&filter, "[]"), limit, Value::Null)?;
            unsorted.sort();
            assert!(unsorted.iter().eq(BTreeSet::from_iter(&expected)), "{store}: {filter}");
        }
    }
    assert!(found > 200, "the filters match {found} documents");
    assert_eq!(scans(), scans_before);

    // A loop that deletes what it has got misses nothing, and a number is still an offset.
    let query = ("{}", r#"[{"key": "a", "order": "DESC"}]"#);
    let expected = all_pages(&node, "scanned", query, 1_000, Value::Null)?;
    for store in INDEXED {
        assert_eq!(page(&node, store, query, 2, &json!("3"))?.0, expected[3..5]);
        let (first, token) = page(&node, store, query, 10, &Value::Null)?;
        let deletes = first
            .iter()
            .map(|key| json!({"operation": "delete", "request": {"key": key}}).to_string());
        transact(&node, store, &Vec::from_iter(deletes))?;
        assert_eq!(all_pages(&node, store, query, 50, token)?, expected[10..], "{store}");
    }
    Ok(())
}

/// Takes steps until `is_done` with the statuses.
async fn keep(
    store: &StateStore,
    declared: &Declaration,
    is_done: impl Fn(&[IndexStatus]) -> bool,
) {
    let limit = WaitLimit::of(SOON);
    while !is_done(&store.keep_indexes(declared).await.unwrap().statuses) {
        assert!(!limit.is_over(), "the indexes do not change");
        component::world().sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_builds_uses_repairs_and_drops_its_index() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let sql = |text: &str| server.sql(&database, text).unwrap().trim().to_owned();
    let store =
        component::component("state.postgresql", &[("connectionString", &url)], StateStore::open)
            .unwrap();
    outrigger_state::ExternalStore::get_many(&store, &[]).await?;
    sql(
        "INSERT INTO state (key, value, isbinary) SELECT 'it''s||' || n, jsonb_build_object('status', n % 2), false FROM generate_series(1, 5000) n",
    );

    let indexes = Index::parse_list("status")?;
    let declared =
        Declaration { app: "shop".to_owned(), runtime: 1, prefix: "it's||".to_owned(), indexes };
    let is_ready = |statuses: &[IndexStatus]| statuses == [IndexStatus::Ready];
    keep(&store, &declared, is_ready).await;
    let index = &declared.indexes[0];

    // In the middle of the entries with the status 0, and from the end.
    let mut scan = IndexScan {
        after: IndexPosition { term: vec![5], key: "it's||3".to_owned() },
        before: Index::UNORDERED.to_vec(),
        is_backward: false,
        limit: 10,
    };
    for is_backward in [false, true] {
        scan.is_backward = is_backward;
        let plan = store.explain(&declared.prefix, index, &scan).await?.join("\n");
        let index_scan = plan
            .lines()
            .find(|line| line.contains("Index Scan") && line.contains("using outrigger_"));
        assert!(index_scan.is_some_and(|line| line.contains("rows=10 loops=1")), "{plan}");
        assert!(!plan.contains("Sort") && !plan.contains("Rows Removed"), "{plan}");
    }

    // What an interrupted build leaves.
    let end_turn = "DELETE FROM dapr_metadata WHERE key LIKE 'outrigger-index-turn%'";
    sql(
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid::regclass::text LIKE 'outrigger%'",
    );
    assert!(store.open_index(&declared.prefix, index).await?.is_none());
    sql(end_turn);
    keep(&store, &declared, is_ready).await;

    // No write moves an entry while a query reads the index.
    let mut view = store.open_index(&declared.prefix, index).await?.unwrap();
    let page = view.scan(&scan).await?;
    assert_eq!(page.entries.len(), 10);
    sql("UPDATE state SET value = '{}' WHERE key LIKE '%99'");
    assert_eq!(view.scan(&scan).await?, page);
    view.close().await;

    // The index outlasts a runtime with an older file, and the runtimes of other apps.
    let count = || sql("SELECT count(*) FROM pg_indexes WHERE indexname LIKE 'outrigger%'");
    let without = Declaration { indexes: Vec::new(), ..declared.clone() };
    sql(end_turn);
    assert_eq!(store.keep_indexes(&without).await?.pause, Some(Declaration::CLAIM_RENEWAL));
    sql("UPDATE dapr_metadata SET value = '0' WHERE key LIKE '%:shop'");
    assert_eq!(
        store.keep_indexes(&Declaration { app: "till".to_owned(), ..without.clone() }).await?.pause,
        None
    );
    assert_eq!(count(), "1");
    keep(&store, &without, |_| count() == "0").await;
    Ok(())
}

#[test]
fn indexes_that_could_not_work_are_refused() -> Result<()> {
    let key = "a".repeat(64);
    let unused = format!("127.0.0.1:{}", outrigger_tests::ports::free());
    for (kind, entry, expected) in [
        (
            "state.outrigger",
            ("primaryEncryptionKey", key.as_str()),
            "would hold its fields unencrypted",
        ),
        (
            "state.redis",
            ("redisHost", unused.as_str()),
            "only the embedded store and state.postgresql",
        ),
        ("state.cached", ("store", "statestore"), "the store behind the cache"),
    ] {
        let text = file("orders", kind, "v1", &[entry, ("indexes", "city")]);
        // The embedded store has indexes, also in the place of Redis.
        let mut node = Start::sidecar("shop")
            .flag("--components", "real")
            .resource("behind.yaml", &file("statestore", "state.outrigger", "v1", &[]))
            .resource("store.yaml", &text)
            .launch()?;
        assert!(!node.wait(SOON)?.success());
        assert!(node.log().contains(expected), "{}", node.log());
    }
    Ok(())
}
