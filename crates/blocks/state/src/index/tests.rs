//! Terms, plans and the indexes of the embedded store, over the memory engine and a simulated world.

mod contended;

use super::{Cursor, Plan, RangeReader, rows::Rows, term::Term};
use crate::{
    Change, Declaration, Delete, Index, IndexPosition, IndexScan, IndexStatus, IndexView, Indexed,
    Set, StateBlock, Store, Ttl,
    query::{Comparable, Query},
    tables::{INDEX_BUILDS, INDEX_DEFINITIONS, INDEX_ROWS},
};
use bytes::Bytes;
use outrigger_coordination::{Instance, Registry};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{Direction, Entry, KeyRange, Level, Space, Write, limits, memory::Memory};
use outrigger_server::{ownership::StoredRow, roles::Storage};
use outrigger_sim::{SimWorld, Stream};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::task::JoinSet;

const PREFIX: &str = "shop||";
/// In their order. `LONG` stands for more bytes than a term has.
const VALUES: &[&str] = &[
    "null",
    "false",
    "true",
    "-1e99999999999999999999",
    "-2e40000",
    "-1e40000",
    "-10",
    "-1.55",
    "-1.5",
    "-0.01",
    "-1e-40000",
    "0",
    "1e-40000",
    "0.1",
    "0.11",
    "1",
    "1e2",
    "9007199254740992",
    "9007199254740993",
    "1e40000",
    r#""""#,
    r#""\u0000""#,
    r#""100""#,
    r#""B""#,
    r#""LONGa""#,
    r#""LONGb""#,
    r#""a""#,
    r#""a\u0000""#,
    r#""\u00e9""#,
    "[]",
    "[1, 2]",
    r#"{"z": 1}"#,
];

fn written(value: &str) -> String {
    value.replace("LONG", &"L".repeat(Index::TERM_BYTES_MAX))
}

fn fresh() -> Store {
    let world: Arc<dyn World> = SimWorld::new(1);
    Store::new(Space::new(Memory::new(Arc::clone(&world)), world), "test")
}

/// The same store in another process.
fn other_handle(store: &Store) -> Store {
    Store::new(store.space().clone(), "test")
}

fn declare(app: &str, indexes: &str) -> Declaration {
    let indexes = Index::parse_list(indexes).unwrap();
    Declaration { app: app.to_owned(), runtime: 1, prefix: PREFIX.to_owned(), indexes }
}

async fn apply(store: &Store, changes: Vec<Change>) {
    let deadline = Deadline::after(&**store.space().world(), Duration::from_secs(30));
    store.apply(changes, deadline).await.unwrap();
}

async fn put(store: &Store, key: &str, value: &str) {
    apply(store, vec![Change::Set(Set::new(format!("{PREFIX}{key}"), value.to_owned()))]).await;
}

/// Takes one step and waits for the next. Returns whether all indexes are ready.
async fn step(store: &Store, declared: &Declaration) -> bool {
    let upkeep = store.keep_indexes(declared).await.unwrap();
    let is_ready = upkeep.statuses.iter().all(|status| *status == IndexStatus::Ready);
    if !is_ready {
        store.space().world().sleep(upkeep.pause.unwrap()).await;
    }
    is_ready
}

async fn build(store: &Store, declared: &Declaration) {
    for _ in 0..100 {
        if step(store, declared).await {
            return;
        }
    }
    panic!("the build does not end");
}

async fn stored(store: &Store, range: KeyRange) -> Vec<Entry> {
    let snapshot = store.space().snapshot(Level::Linearizable).await.unwrap();
    snapshot.scan(&range, limits::PAGE_ENTRIES_MAX, Direction::Forward).await.unwrap().entries
}

/// Each entry has one row in each index, which expires with it, and there are no other rows.
async fn assert_rows_match(store: &Store, declared: &Declaration) {
    // Keys expire in the next commit.
    apply(store, vec![Change::Delete(Delete::new("other"))]).await;
    let entries = stored(store, store.region().range(PREFIX)).await;
    let mut expected = BTreeSet::new();
    for index in &declared.indexes {
        let rows = Rows::new(store, PREFIX, index.clone());
        for Entry { key, value } in &entries {
            if let Some(key) = store.indexed_key(PREFIX, key) {
                expected.insert((rows.row(key, &value.bytes).key, value.expires_at));
            }
        }
    }
    let rows = stored(store, INDEX_ROWS.range(&())).await;
    assert_eq!(
        BTreeSet::from_iter(rows.into_iter().map(|row| (row.key, row.value.expires_at))),
        expected
    );
}

/// The keys in the first index; `None` if it cannot be used.
async fn indexed_keys(store: &Store, declared: &Declaration) -> Option<Vec<String>> {
    let mut view = store.open_index(PREFIX, &declared.indexes[0]).await.unwrap()?;
    Some(keys_in(&mut *view).await)
}

async fn keys_in(view: &mut dyn IndexView) -> Vec<String> {
    let scan = IndexScan {
        after: IndexPosition::default(),
        before: [Index::UNORDERED, &[0]].concat(),
        is_backward: false,
        limit: 100,
    };
    let page = view.scan(&scan).await.unwrap();
    page.entries.into_iter().map(|(_, entry)| entry.key[PREFIX.len()..].to_owned()).collect()
}

type Results = Vec<(Vec<Comparable>, String)>;

fn sorted(query: &Query, mut results: Results) -> Results {
    results
        .sort_by(|left, right| query.compare(&left.0, &right.0).then_with(|| left.1.cmp(&right.1)));
    results.dedup();
    results
}

fn follows(
    query: &Query,
    (rank, key): &(Vec<Comparable>, String),
    cursor: Option<&Cursor>,
) -> bool {
    cursor.is_none_or(|cursor| {
        query.compare(rank, &cursor.rank).then_with(|| key.cmp(&cursor.key)).is_gt()
    })
}

/// A page of `limit` results, and how many entries were read for it.
async fn page_by_index(
    store: &Store,
    plan: &Plan<'_>,
    query: &Query,
    cursor: Option<&Cursor>,
    limit: usize,
) -> (Results, usize) {
    let ordered = plan.ranges.iter().map(|values| RangeReader::new(plan, PREFIX, values, cursor));
    let mut all = Vec::new();
    let mut read = 0;
    let mut view = store.open_index(PREFIX, plan.index).await.unwrap().unwrap();
    for mut reader in ordered.chain([RangeReader::unordered(plan, PREFIX)]) {
        let mut best = Vec::new();
        while let Some(scan) = reader.next_scan(limit + 1) {
            let page = view.scan(&scan).await.unwrap();
            read += page.entries.len();
            for entry in reader.advance(page) {
                let key = entry.key[PREFIX.len()..].to_owned();
                best.extend(query.rank(&entry.item.data).map(|rank| (rank, key)));
            }
            best.retain(|result| follows(query, result, cursor));
            best = sorted(query, best);
            if best.get(limit - 1).is_some_and(|(rank, _)| reader.has_passed(rank)) {
                break;
            }
        }
        all.extend(best);
    }
    (sorted(query, all).into_iter().take(limit).collect(), read)
}

async fn page_by_scan(
    store: &Store,
    query: &Query,
    cursor: Option<&Cursor>,
    limit: usize,
) -> Results {
    let mut results = Vec::new();
    for entry in store.list(PREFIX, None, limits::PAGE_ENTRIES_MAX).await.unwrap().entries {
        let key = entry.key[PREFIX.len()..].to_owned();
        results.extend(query.rank(&entry.item.data).map(|rank| (rank, key)));
    }
    results.retain(|result| !result.1.contains("||") && follows(query, result, cursor));
    sorted(query, results).into_iter().take(limit).collect()
}

/// Draws documents, changes and queries.
struct Draw(Stream);

impl Draw {
    /// Most are among a few, so that many entries have equal values.
    fn value(&mut self) -> String {
        written(if self.0.chance(600) {
            self.0.pick(&["0", "1", "1.0", r#""a""#])
        } else {
            self.0.pick(VALUES)
        })
    }

    fn document(&mut self) -> String {
        let [a, b, c] = [(); 3].map(|()| self.value());
        match self.0.below(12) {
            0 => a,
            1 => "no JSON".to_owned(),
            2 => format!(r#"{{"odd": "\ud83d", "\ud83d": 1, "a": {a}, "b": [{b}]}}"#),
            3 => format!("\u{feff} {{\"a\": {b}, \"\\u0061\": {a}, \"b\": {{\"0\": {b}}}}}"),
            _ => format!(r#"{{"a": {a}, "b": [{b}], "c": {c}}}"#),
        }
    }

    fn change(&mut self) -> Change {
        let number = self.0.below(60);
        let key = match number {
            0 => format!("{PREFIX}{}", "k".repeat(4_000)),
            1 => format!("{PREFIX}Cart||7||total"),
            2 => "till||k".to_owned(),
            _ => format!("{PREFIX}k{number}"),
        };
        match self.0.below(6) {
            0 => Change::Delete(Delete::new(key)),
            1 => Change::Set(
                Set::new(key, self.document()).expiring(Ttl::from_seconds(self.0.pick(&[1, 30]))),
            ),
            _ => Change::Set(Set::new(key, self.document())),
        }
    }

    fn changes(&mut self) -> Vec<Change> {
        (0..=self.0.below(4)).map(|_| self.change()).collect()
    }

    fn condition(&mut self, field: &str) -> String {
        let [one, other] = [(); 2].map(|()| self.value());
        let is_bound =
            one.starts_with(|first: char| first.is_ascii_digit() || "-\"".contains(first));
        match self.0.pick(&["EQ", "EQ", "IN", "OR", "NEQ", "GT", "GTE", "LT", "LTE"]) {
            "IN" => format!(r#"{{"IN": {{"{field}": [{one}, {other}]}}}}"#),
            "OR" => {
                let second = self.0.pick(&[field, field, "c"]);
                format!(
                    r#"{{"OR": [{{"EQ": {{"{field}": {one}}}}}, {{"EQ": {{"{second}": {other}}}}}]}}"#
                )
            }
            operator if is_bound => format!(r#"{{"{operator}": {{"{field}": {one}}}}}"#),
            _ => format!(r#"{{"EQ": {{"{field}": {one}}}}}"#),
        }
    }

    fn query(&mut self) -> String {
        let mut conditions = vec![r#"{"NEQ": {"none": 1}}"#.to_owned()];
        let mut sort = Vec::new();
        for _ in 0..self.0.below(3) {
            let field = self.0.pick(&["a", "a", "b.0", "c"]);
            conditions.push(self.condition(field));
        }
        for _ in 0..self.0.below(4) {
            let field = self.0.pick(&["a", "b.0", "b.0", "c"]);
            sort.push(format!(
                r#"{{"key": "{field}", "order": "{}"}}"#,
                self.0.pick(&["ASC", "DESC"])
            ));
        }
        format!(
            r#"{{"filter": {{"AND": [{}]}}, "sort": [{}]}}"#,
            conditions.join(","),
            sort.join(",")
        )
    }
}

#[test]
fn terms_have_the_order_of_their_values() {
    let index = Index::parse_list("a").unwrap().remove(0);
    let term = |value: &str| Term::of(&index, format!(r#"{{"a": {}}}"#, written(value)).as_bytes());
    for pair in VALUES.windows(2) {
        let [left, right] = [term(pair[0]), term(pair[1])];
        let is_one_cut_term = left.is_cut && right.is_cut && left.bytes == right.bytes;
        assert!(is_one_cut_term || left.end() <= right.bytes, "{pair:?}");
    }
    // Stored indexes have these bytes.
    assert_eq!(term("12.50").bytes, b"\x06\x80\x02125\0");
    assert_eq!(term("-0.012").bytes, b"\x04\x80\x0087\xff");
    assert_eq!(term(r#""a""#).bytes, b"\x07a\0\x01");
}

#[tokio::test(start_paused = true)]
async fn every_page_of_every_index_is_that_of_a_scan_while_entries_change() {
    let mut compared_results = 0;
    for seed in 0..3 {
        let mut draw = Draw(Stream::named(seed, "indexes"));
        let store = fresh();
        let writer = other_handle(&store);
        let declared = declare("shop", "a, b.0, a+b.0, a+b.0+c");
        for _ in 0..30 {
            apply(&writer, draw.changes()).await;
        }
        while !step(&store, &declared).await {
            apply(&writer, draw.changes()).await;
        }
        assert_rows_match(&store, &declared).await;

        for _ in 0..40 {
            let text = draw.query();
            let limit = draw.0.pick(&[2, 5, 11]);
            for plan in Plan::all(&declared.indexes, &Query::parse(text.as_bytes()).unwrap()) {
                let mut query = Query::parse(text.as_bytes()).unwrap();
                if !query.is_sorted() {
                    query.sort_by(plan.index.fields());
                }

                let mut cursor = None;
                loop {
                    let (mut page, _) =
                        page_by_index(&store, &plan, &query, cursor.as_ref(), limit).await;
                    let expected = page_by_scan(&store, &query, cursor.as_ref(), limit).await;
                    assert_eq!(page, expected, "seed {seed}: {text} by {plan:?} after {cursor:?}");
                    compared_results += page.len();
                    let Some((rank, key)) = page.pop() else { break };
                    cursor = Some(Cursor { order: Vec::new(), rank, key });
                    apply(&writer, draw.changes()).await;
                    store.space().world().sleep(Duration::from_millis(200)).await;
                }
            }
        }
        assert_rows_match(&store, &declared).await;
    }
    assert!(compared_results > 1_000, "{compared_results}");
}

#[tokio::test(start_paused = true)]
async fn a_page_reads_about_its_own_entries_wherever_it_is() {
    let store = fresh();
    let change = |number: usize| {
        let value = format!(r#"{{"status": {}, "day": {number}}}"#, number % 2);
        Change::Set(Set::new(format!("{PREFIX}k{number:04}"), value))
    };
    apply(&store, (0..2_500).map(change).collect()).await;
    let declared = declare("shop", "status, status+day");
    build(&store, &declared).await;
    assert_rows_match(&store, &declared).await;

    for text in [
        r#"{"filter": {"EQ": {"status": 1}}}"#,
        r#"{"filter": {"GT": {"status": 0}}}"#,
        r#"{"sort": [{"key": "status", "order": "DESC"}]}"#,
        r#"{"filter": {"IN": {"status": [0, 1]}}, "sort": [{"key": "day", "order": "DESC"}]}"#,
        r#"{"filter": {"AND": [{"EQ": {"status": 0}}, {"GTE": {"day": 2000}}]}}"#,
    ] {
        let mut query = Query::parse(text.as_bytes()).unwrap();
        let plan = Plan::all(&declared.indexes, &query).remove(0);
        if !query.is_sorted() {
            query.sort_by(plan.index.fields());
        }
        let (rank, key) = page_by_scan(&store, &query, None, 200).await.pop().unwrap();
        for cursor in [None, Some(&Cursor { order: Vec::new(), rank, key })] {
            let (page, read) = page_by_index(&store, &plan, &query, cursor, 10).await;
            assert!(page.len() == 10 && read <= 24, "{text} reads {read} entries after {cursor:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_moves_an_entry_while_a_query_reads_the_index() {
    let store = fresh();
    let declared = declare("shop", "a");
    put(&store, "still", r#"{"a": 2}"#).await;
    put(&store, "moved", r#"{"a": 3}"#).await;
    build(&store, &declared).await;

    let mut view = store.open_index(PREFIX, &declared.indexes[0]).await.unwrap().unwrap();
    put(&store, "moved", r#"{"a": 1}"#).await;
    assert_eq!(keys_in(&mut *view).await, ["still", "moved"]);
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["moved", "still"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_writers_of_one_key_all_succeed_during_a_build() {
    let world = SimWorld::new(1);
    let store = Store::new(Space::new(Memory::new(world.clone()), world.clone()), "test");
    let declared = declare("shop", "a");
    // The index is defined, and begins to wait.
    for _ in 0..2 {
        store.keep_indexes(&declared).await.unwrap();
    }
    world.jump_wall(16_000);

    let mut writers = JoinSet::new();
    for writer in 0..64 {
        let store = other_handle(&store);
        writers.spawn(async move {
            for round in 0..20 {
                put(&store, "hot", &format!(r#"{{"a": {}}}"#, writer * round % 7)).await;
            }
        });
    }
    build(&store, &declared).await;
    writers.join_all().await;
    // The key has become quiet.
    world.jump_wall(2_000);
    step(&store, &declared).await;
    assert_rows_match(&store, &declared).await;
}

#[tokio::test(start_paused = true)]
async fn an_encrypted_entry_has_no_term_and_is_examined_by_every_query() {
    let store = fresh();
    let declared = declare("shop", "a");
    put(&store, "k", r#"{"a": "secret"}"#).await;
    build(&store, &declared).await;

    let content_type = Some("application/vnd.outrigger.encrypted;".to_owned());
    apply(&store, vec![Change::Set(Set { content_type, ..Set::new("shop||k", "c2VhbGVk||key") })])
        .await;
    let rows = stored(&store, INDEX_ROWS.range(&())).await;
    let terms: Vec<_> = rows.iter().map(|row| INDEX_ROWS.decode_key(&row.key).unwrap().3).collect();
    assert_eq!(terms, [Index::UNORDERED]);
}

#[tokio::test(start_paused = true)]
async fn an_index_is_dropped_only_when_all_its_apps_run_without_it() {
    let store = fresh();
    let declared = declare("shop", "a");
    let old_file = declare("shop", "");
    put(&store, "k", r#"{"a": "secret"}"#).await;
    build(&store, &declared).await;

    // The app does not run for a day, while another with the same keys does.
    store.space().world().sleep(Duration::from_secs(86_400)).await;
    assert_eq!(store.keep_indexes(&declare("till", "")).await.unwrap().pause, None);
    assert!(step(&store, &declared).await);

    for _ in 0..10 {
        store.space().world().sleep(Declaration::CLAIM_RENEWAL).await;
        store.keep_indexes(&old_file).await.unwrap();
        assert!(step(&store, &declared).await);
    }

    assert!(step(&store, &declare("till", "a")).await);
    while let Some(pause) = store.keep_indexes(&old_file).await.unwrap().pause {
        store.space().world().sleep(pause).await;
    }
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["k"]);

    store.keep_indexes(&declare("till", "")).await.unwrap();
    assert_eq!(indexed_keys(&store, &declared).await, None);
    put(&store, "k", r#"{"a": 1}"#).await;
    for range in [INDEX_DEFINITIONS.range(&()), INDEX_BUILDS.range(&()), INDEX_ROWS.range(&())] {
        assert_eq!(stored(&store, range).await, []);
    }
}

/// Writes an entry as a release does that has no indexes.
async fn put_without_rows(store: &Store, key: &str, value: &'static str) {
    use outrigger_keyspace::Record;
    let value =
        crate::tables::Entry { data: Bytes::from(value), ..Default::default() }.encode_record();
    let key = store.region().key(&format!("{PREFIX}{key}"));
    store.space().write(vec![Write::Put { key, value, expires_at: None }]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_index_is_unused_beside_an_earlier_release_and_built_again_after_it() {
    let store = fresh();
    let declared = declare("shop", "a");
    put(&store, "one", r#"{"a": 1}"#).await;
    build(&store, &declared).await;

    let registry = Registry::new(store.space().clone());
    registry
        .announce(&Instance { id: "old".to_owned(), ..Instance::default() }, &[])
        .await
        .unwrap();
    // Its count of the starts, which lacks the field that it does not know.
    let key = Bytes::from_static(b"\x03\x02\0\x01");
    let count =
        Write::Put { key, value: Bytes::from_static(b"\x08\x01\x10\x01"), expires_at: None };
    store.space().write(vec![count]).await.unwrap();
    put_without_rows(&store, "one", r#"{"a": 3}"#).await;
    put_without_rows(&store, "two", r#"{"a": 2}"#).await;
    assert_eq!(indexed_keys(&store, &declared).await, None);

    for _ in 0..5 {
        assert!(!step(&store, &declared).await);
    }
    assert!(matches!(
        store.keep_indexes(&declared).await.unwrap().statuses[..],
        [IndexStatus::Blocked(_)]
    ));

    registry.withdraw("old").await.unwrap();
    build(&store, &declared).await;
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["two", "one"]);
    assert_rows_match(&store, &declared).await;
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_exceeds_its_lease_restarts_the_build() {
    let store = fresh();
    let declared = declare("shop", "a");
    put(&store, "one", r#"{"a": 1}"#).await;
    let lease = store.indexed_prefixes().lease(store.space().now()).unwrap();
    build(&store, &declared).await;
    assert!(lease.is_exceeded_at(store.space().now()));

    put_without_rows(&store, "late", r#"{"a": 2}"#).await;
    store.restart_builds_unknown_to(lease);
    store.space().world().sleep(Duration::from_secs(1)).await;
    assert_eq!(indexed_keys(&store, &declared).await, None);
    build(&store, &declared).await;
    assert_eq!(indexed_keys(&store, &declared).await.unwrap(), ["one", "late"]);
}

#[tokio::test(start_paused = true)]
async fn an_index_belongs_to_the_dataset_of_its_entries_and_a_copy_is_built_again() {
    let store = fresh();
    let declared = declare("shop", "a");
    put(&store, "k", r#"{"a": 1}"#).await;
    build(&store, &declared).await;

    let all = stored(&store, KeyRange::all()).await;
    let mut datasets = BTreeSet::new();
    for Entry { key, value } in &all {
        let row = || StoredRow::new(key, &value.bytes).unwrap();
        datasets.insert(StateBlock.ownership(row()).unwrap().dataset);
        if let Some(value) = StateBlock.pin_revision(row(), value.revision).unwrap() {
            store
                .space()
                .write(vec![Write::Put { key: key.clone(), value, expires_at: None }])
                .await
                .unwrap();
        }
    }
    assert_eq!((all.len(), datasets.len()), (4, 1));
    assert_eq!(indexed_keys(&store, &declared).await, None);
}
