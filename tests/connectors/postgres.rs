//! Tests specific to PostgreSQL. The conformance tests of state stores are in `state.rs`.

use crate::component::{component, due, unknown_host, world};
use outrigger_connectors::postgres::StateStore;
use outrigger_kernel::World;
use outrigger_state::{ApplyError, Change, Delete, ExternalStore, GetError, Item, Set, Ttl};
use outrigger_tests::servers::Postgres;
use std::{sync::Arc, time::Duration};

fn server() -> &'static Postgres {
    Postgres::shared().unwrap()
}

fn opened(version: &str, entries: &[(&str, &str)]) -> Result<StateStore, String> {
    let opened = component(&format!("state.postgresql/{version}"), entries, StateStore::open);
    opened.map_err(|issue| issue.to_string())
}

fn json(key: &str, text: &str) -> Set {
    Set { content_type: Some("application/json".to_owned()), ..Set::new(key, text.to_owned()) }
}

async fn set(store: &StateStore, set: Set) -> Result<(), ApplyError> {
    store.apply(vec![Change::Set(set)], due()).await
}

async fn get(store: &StateStore, key: &str) -> Option<Item> {
    store.get_many(&[key.to_owned()]).await.unwrap().remove(0)
}

/// The error message of a failed call.
async fn failure(store: &StateStore) -> String {
    let started = outrigger_tests::wait::Stopwatch::start();
    let error: GetError = store.get_many(&["a".to_owned()]).await.unwrap_err();
    assert!(started.elapsed() < outrigger_tests::wait::SOON, "{error}");
    error.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_of_expired_rows_is_deleted_in_parts() {
    let (database, url) = server().database().unwrap();
    let store = opened("v2", &[("connectionString", &url), ("cleanupInterval", "1s")]).unwrap();
    set(&store, Set::new("kept", "1")).await.unwrap();
    // The trigger stands for the timeout that a statement with too many rows meets.
    let backlog = "create function limited() returns trigger language plpgsql as $$
          begin assert (select count(*) from gone) <= 10000; return null; end $$;
        create trigger limited after delete on state referencing old table as gone execute function limited();
        insert into state (key, value, expires_at) select n, '', now() from generate_series(1, 10001) n";
    server().sql(&database, backlog).unwrap();
    outrigger_tests::eventually("the cleanup", || {
        server().sql(&database, "select count(*) from state").ok().filter(|count| count == "1")
    });
}

#[tokio::test]
async fn both_layouts_round_trip_values() {
    let (_, url) = server().database().unwrap();
    for version in ["v1", "v2"] {
        let prefix = format!("{version}_");
        let table = format!("{version}_state");
        let own = [("connectionString", &*url), ("tableName", &table), ("tablePrefix", &prefix)];
        let store = opened(version, &own).unwrap();
        assert_eq!(get(&store, "a").await, None);
        set(&store, json("a", r#"{"n": 1}"#)).await.unwrap();
        let first = get(&store, "a").await.unwrap();
        assert_eq!((&*first.data, first.expires_at), (&br#"{"n": 1}"#[..], None));
        set(&store, Set::new("b", vec![0, 255, 10]).expiring(Ttl::from_seconds(60))).await.unwrap();
        let bytes = get(&store, "b").await.unwrap();
        assert_eq!((&*bytes.data, bytes.content_type), (&[0, 255, 10][..], None));
        assert!(bytes.expires_at.is_some());

        // Etags: a stale etag fails the whole request, including its valid changes.
        set(&store, json("a", "2").if_match(&first.etag)).await.unwrap();
        let changes =
            vec![Change::Set(json("c", "1")), Change::Set(json("a", "3").if_match(&first.etag))];
        let refused = store.apply(changes, due()).await;
        assert_eq!(refused, Err(ApplyError::EtagMismatch { key: "a".to_owned() }));
        assert_eq!(get(&store, "c").await, None);
        assert_eq!(get(&store, "a").await.unwrap().data, "2");

        // The first write wins, and an expired key counts as absent.
        assert!(set(&store, json("a", "4").first_write()).await.is_err());
        set(&store, json("d", "1").expiring(Ttl::After(Duration::from_millis(1)))).await.unwrap();
        world().sleep(Duration::from_millis(20)).await;
        set(&store, json("d", "2").first_write()).await.unwrap();

        let many = vec![
            Change::Set(json("a", "5")),
            Change::Delete(Delete::new("b")),
            Change::Set(json("a", "6")),
            Change::Delete(Delete::new("nothing")),
        ];
        store.apply(many, due()).await.unwrap();
        let keys = ["a", "b", "d", "a"].map(str::to_owned);
        let found = store.get_many(&keys).await.unwrap();
        let found: Vec<_> = found.into_iter().map(|item| item.map(|item| item.data)).collect();
        assert_eq!(found, [Some("6".into()), None, Some("2".into()), Some("6".into())]);

        let page = store.list("", None, 1).await.unwrap();
        let rest = store.list("", page.next.as_deref(), 10).await.unwrap();
        let all = page.entries.iter().chain(&rest.entries).map(|entry| entry.key.as_str());
        assert_eq!((all.collect::<Vec<_>>(), rest.next), (vec!["a", "d"], None));
    }
}

#[tokio::test]
async fn a_value_that_the_server_cannot_store_is_the_fault_of_the_request() {
    let (_, url) = server().database().unwrap();
    let store = opened("v1", &[("connectionString", &url)]).unwrap();
    for value in [r#""\ud800""#, "1e999999"] {
        let refused = set(&store, json("a", value)).await.unwrap_err();
        assert!(matches!(&refused, ApplyError::Status(it) if it.http == 400), "{refused}");
    }
}

#[tokio::test]
async fn concurrent_writers_and_conflicting_transactions() {
    let (_, url) = server().database().unwrap();
    let store = Arc::new(opened("v2", &[("connectionString", &url)]).unwrap());
    let tasks = (0..16).map(|task| {
        let store = Arc::clone(&store);
        async move {
            for round in 0..10 {
                let keys = if task % 2 == 0 { ["x", "y"] } else { ["y", "x"] };
                let changes = keys.map(|key| Change::Set(json(key, &format!("{task}{round}"))));
                store.apply(changes.into(), due()).await.unwrap();
                let found = store.get_many(&["x".to_owned(), "y".to_owned()]).await.unwrap();
                let [x, y] = [0, 1].map(|at| found[at].as_ref().unwrap().data.clone());
                assert_eq!(x, y, "both or none");
            }
        }
    });
    let tasks: Vec<_> = tasks.map(Box::pin).collect();
    futures_util::future::join_all(tasks).await;
}

#[tokio::test]
async fn errors_name_cause_and_remedy() {
    let (name, url) = server().database().unwrap();
    let sql = |text: &str| server().sql(&name, text).unwrap();
    sql(&format!("create role ann{name} login password 's3cret'"));
    let port = server().port.to_string();
    let certificate = server().certificate().to_string_lossy().into_owned();
    let user = format!("ann{name}");
    let ann = [("host", "127.0.0.1"), ("port", &port), ("database", &name), ("user", &user)];
    let with = |more: &[(&'static str, &str)]| {
        let entries: Vec<_> = ann
            .iter()
            .copied()
            .filter(|(name, _)| !more.iter().any(|(own, _)| own == name))
            .collect();
        opened("v2", &[&entries, more].concat()).unwrap()
    };
    let closed = outrigger_tests::ports::free().to_string();
    let full = |ca: &str| format!("sslmode=verify-full sslrootcert={ca}");
    let right = ("password", "s3cret");
    for (store, words) in [
        (with(&[("password", "wrongpw")]), "check the password"),
        (with(&[]), "set password"),
        (with(&[right, ("database", "nowhere")]), "createdb nowhere"),
        (with(&[right, ("host", &unknown_host())]), "no host of that name"),
        (with(&[right, ("port", &closed)]), "nothing listens"),
        (with(&[right]), "permission denied for schema"),
        (with(&[right, ("connectionString", &full(&certificate))]), "certificate for another name"),
        (with(&[right, ("connectionString", &full("system"))]), "sslRootCert"),
        (with(&[right, ("sslRootCert", "system")]), "does not trust"),
    ] {
        let failure = failure(&store).await;
        assert!(failure.contains(words) && failure.contains("tried.yaml:1"), "{words}: {failure}");
        assert!(!failure.contains("wrongpw") && !failure.contains("s3cret"), "{failure}");
    }
    // The certificate is valid for the host name; and existing tables need no CREATE privilege.
    let owner = opened("v2", &[("connectionString", &url)]).unwrap();
    set(&owner, json("a", "1")).await.unwrap();
    sql(&format!("grant select on state, dapr_metadata to ann{name}"));
    let by_name = with(&[right, ("host", "localhost"), ("connectionString", &full(&certificate))]);
    assert_eq!(get(&by_name, "a").await.unwrap().data, "1");
    let refused = set(&by_name, json("a", "2")).await.unwrap_err().to_string();
    assert!(refused.contains("permission denied for table"), "{refused}");
    // The error of a full disk, without filling one.
    sql("create function no_space() returns trigger language plpgsql as $$ begin raise disk_full; end $$;
         create trigger no_space before insert on state for each row execute function no_space()");
    let full = set(&owner, json("b", "1")).await.unwrap_err().to_string();
    assert!(full.contains("free space") && full.contains("tried.yaml:1"), "{full}");
    sql(&format!("alter database {name} set default_transaction_read_only = on"));
    let replica = opened("v2", &[("connectionString", &url)]).unwrap();
    assert_eq!(get(&replica, "a").await.unwrap().data, "1");
    let refused = set(&replica, json("a", "2")).await.unwrap_err().to_string();
    assert!(refused.contains("read-only replica"), "{refused}");
}

#[tokio::test]
async fn a_certificate_of_version_1_serves_where_none_is_verified() {
    let server = Postgres::start().unwrap();
    let certificate = server.certificate();
    let request = server.certificate().with_extension("csr");
    let key = certificate.with_extension("key");
    let openssl = |words: &[&str], file| {
        let mut command = std::process::Command::new("openssl");
        assert!(
            command.args(words).arg(file).arg("-key").arg(&key).output().unwrap().status.success()
        );
    };
    openssl(&["req", "-new", "-subj", "/CN=localhost", "-out"], &request);
    openssl(&["x509", "-req", "-in", &request.to_string_lossy(), "-out"], &certificate);
    let with = |options: &str| {
        let url = format!("postgres://ann:s3cret@localhost:{}/postgres?{options}", server.port);
        opened("v2", &[("url", &url)]).unwrap()
    };
    server.sql("postgres", "create role ann superuser login password 's3cret'").unwrap();
    for version in ["TLSv1.3", "TLSv1.2"] {
        server
            .sql("postgres", &format!("alter system set ssl_max_protocol_version = '{version}'"))
            .unwrap();
        server.sql("postgres", "select pg_reload_conf(), pg_sleep(0.2)").unwrap();
        set(&with("sslmode=require&channel_binding=require"), json("a", "1")).await.unwrap();
    }
    let verified = with(&format!("sslmode=verify-ca&sslrootcert={}", certificate.display()));
    // OpenSSL 3.2 and later write version 3.
    if let Err(error) = set(&verified, json("a", "1")).await {
        assert!(error.to_string().contains("X.509 version 3"), "{error}");
    }
}

#[tokio::test]
async fn certificates_as_openssl_makes_them_by_default_are_accepted() {
    let server = Postgres::start().unwrap();
    let [own, key, request, client] =
        ["crt", "key", "csr", "client"].map(|end| server.certificate().with_extension(end));
    let [own, key, request, client] = [&own, &key, &request, &client].map(|it| it.display());
    for words in [
        format!(
            "req -x509 -subj /CN=localhost -addext subjectAltName=DNS:localhost -key {key} -out {own}"
        ),
        format!("req -new -subj /CN=ann -key {key} -out {request}"),
        format!("x509 -req -in {request} -CA {own} -CAkey {key} -out {client}"),
    ] {
        let output = std::process::Command::new("openssl").args(words.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let sql = |text: &str| server.sql("postgres", text).unwrap();
    sql("create role ann superuser login password 's3cret'");
    sql(&format!("alter system set ssl_ca_file = '{own}'"));
    sql("select pg_reload_conf(), pg_sleep(0.2)");
    let at = |host: &str| {
        let options = format!(
            "sslmode=verify-full&sslrootcert={own}&sslcert={client}&sslkey={key}&ssl_max_protocol_version=TLSv1.2"
        );
        let url = format!("postgres://ann:s3cret@{host}:{}/postgres?{options}", server.port);
        opened("v2", &[("url", &url)]).unwrap()
    };
    let store = at("localhost");
    set(&store, json("a", "1")).await.unwrap();
    assert!(sql("select version || client_dn from pg_stat_ssl").contains("TLSv1.2/CN=ann"));
    assert!(failure(&at("127.0.0.1")).await.contains("certificate for another name"));
}

#[tokio::test]
async fn a_login_that_is_refused_with_tls_is_tried_without_unless_tls_is_required() {
    let server = Postgres::shared().unwrap();
    server.sql("postgres", "create role no_tls superuser login password 's3cret'").unwrap();
    let database = server.database().unwrap().0;
    let with = |options: &str| {
        let url = format!("postgres://no_tls:s3cret@127.0.0.1:{}/{database}{options}", server.port);
        opened("v2", &[("url", &url)]).unwrap()
    };
    set(&with(""), json("a", "1")).await.unwrap();
    assert!(failure(&with("?sslmode=require")).await.contains("pg_hba.conf"));
}

#[test]
fn invalid_settings_are_rejected_on_open() {
    for (entries, words) in [
        (&[("connectionString", "localhost")][..], "connectionString of the component tried"),
        (&[("host", "a"), ("tablePrefix", "x; drop")], "letters, digits"),
        (&[("host", "a"), ("queryExecMode", "fast")], "cache_statement"),
        (&[("host", "a"), ("timeout", "10ms")], "a second or more"),
        (&[("host", "a"), ("port", "x")], "port"),
    ] {
        let refused = opened("v2", entries).err().unwrap();
        assert!(refused.contains(words), "{refused}");
    }
}

#[tokio::test]
async fn reads_go_on_after_the_type_of_a_column_has_changed() {
    let (database, url) = server().database().unwrap();
    let store = opened("v2", &[("connectionString", &url)]).unwrap();
    set(&store, json("a", "1")).await.unwrap();
    get(&store, "a").await.unwrap();
    server().sql(&database, "alter table state alter key type varchar(500)").unwrap();
    get(&store, "a").await.unwrap();
}

#[tokio::test]
async fn data_is_shared_with_dapr() {
    for (version, we_create_tables) in [("v1", true), ("v1", false), ("v2", true), ("v2", false)] {
        let (_, url) = server().database().unwrap();
        let store = opened(version, &[("connectionString", &url)]).unwrap();
        let theirs = |words: &[&str]| crate::state::dapr(&format!("{version}={url}"), words);
        if we_create_tables {
            assert_eq!(get(&store, "a").await, None);
        }
        theirs(&["set", "a", "[1]", "", "600"]).unwrap();
        let first = get(&store, "a").await.unwrap();
        assert_eq!((&*first.data, first.expires_at.is_some()), (&b"[1]"[..], true));
        for (ours, text) in [(json("a", "[2]"), "[2]"), (Set::new("a", "no JSON"), "no JSON")] {
            set(&store, ours).await.unwrap();
            let etag = get(&store, "a").await.unwrap().etag;
            assert_eq!(theirs(&["get", "a"]).unwrap(), format!("{etag}\n{text}\n"));
            theirs(&["set", "a", "[3]", &etag]).unwrap();
            set(&store, json("a", "[4]").if_match(&etag)).await.unwrap_err();
        }
        assert!(theirs(&["delete", "a", &first.etag]).unwrap_err().contains("etag"));
        theirs(&["delete", "a"]).unwrap();
        assert_eq!(get(&store, "a").await, None);
    }
}

#[tokio::test]
async fn statements_have_no_names_behind_a_pooler() {
    let (_pgbouncer, port) = server().pgbouncer().unwrap();
    for (port, has_names) in [(port, false), (server().port, true)] {
        let (database, url) = server().database().unwrap();
        let url = url.replace(&server().port.to_string(), &port.to_string());
        let store = opened("v2", &[("connectionString", &url)]).unwrap();
        get(&store, "a").await;
        // Each row notes how many named statements the session has that inserts it.
        let noting = "CREATE FUNCTION named() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM pg_prepared_statements'; ALTER TABLE state ADD named bigint DEFAULT named()";
        server().sql(&database, noting).unwrap();
        set(&store, json("a", "1")).await.unwrap();
        assert_eq!(server().sql(&database, "SELECT named FROM state").unwrap() != "0", has_names);
    }
}
