//! From objects to what sidecars get, and from their reports to a status.

use super::{
    Check,
    packed::pack,
    summary::Summary,
    tally::{Sidecars, Tally},
    tracked::{Secrets, Standing, TrackedResource, Unresolved},
    view::{Entry, Subscriber, View, Views},
    writer::Record,
};
use crate::{
    definitions::{COMPONENT, KINDS},
    document::document,
    last_good::ANNOTATION,
};
use outrigger_kernel::Wall;
use outrigger_kubernetes::feed::{Assembler, Frame, Offer, Report, Version};
use outrigger_resources::Body;
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc};

const CHECK: Check = Check {
    unsupported_type: |it| (it.type_name == "state.mine").then(|| "it is unknown".to_owned()),
    written_settings: |_| Vec::new(),
};
const KEY: &str = "Component/store";
const INVALID: &str = "nonsense.redis";

fn component(generation: i64, type_name: &str, scopes: &[&str]) -> Value {
    json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "Component",
        "metadata": { "name": "store", "namespace": "shop", "uid": "u1", "generation": generation },
        "spec": { "type": type_name, "version": "v1" },
        "scopes": scopes,
    })
}

fn with_password(mut object: Value) -> Value {
    object["spec"]["metadata"] = json!([{ "name": "redisPassword", "secretKeyRef": { "name": "redis", "key": "password" } }]);
    object
}

fn with_last_good(mut object: Value, good: &Value) -> Value {
    object["metadata"]["annotations"][ANNOTATION] = json!(document(good).to_string());
    object
}

/// The standing after a controller has seen `objects` in turn, with this knowledge of the Secret `redis`.
fn after(objects: &[Value], secret: Result<Option<Value>, Unresolved>) -> Arc<Standing> {
    let kind = KINDS.into_iter().find(|it| objects[0]["kind"] == it.name).unwrap_or(COMPONENT);
    let secrets = Secrets::from([("redis".to_owned(), secret.map(|it| it.map(Arc::new)))]);
    let mut tracked = TrackedResource::new(kind);
    for object in objects {
        let mut object = object.clone();
        pack(&mut object);
        tracked.update(&Arc::new(object), CHECK);
        tracked.standing(secrets.clone());
    }
    tracked.standing(secrets)
}

fn views_after(views: &Views, entry: &Arc<Entry>) -> Views {
    views.next([("shop".to_owned(), vec![Arc::clone(entry)])].into(), BTreeSet::new()).unwrap()
}

fn app(id: &str) -> Subscriber {
    Subscriber {
        namespace: "shop".to_owned(),
        pod: format!("{id}-0"),
        app_id: id.to_owned(),
        ..Subscriber::default()
    }
}

/// What `subscriber` has after a stream has gone through these states of one resource.
fn received(entries: &[&Arc<Entry>], subscriber: &Subscriber) -> Option<Offer> {
    let mut assembler = Assembler::default();
    let mut views = Views::default();
    let mut sent = Arc::<View>::default();
    for entry in entries {
        views = views_after(&views, entry);
        let view = views.of(&subscriber.namespace).unwrap();
        for line in
            view.changes_since(&sent).into_iter().flat_map(|key| view.lines(key, &sent, subscriber))
        {
            assembler.push(serde_json::from_slice(&line).unwrap()).unwrap();
        }
        sent = view;
    }
    let set = assembler.push(Frame::Complete { revision: 0, defaults: Vec::new() }).unwrap();
    set.unwrap().offers.into_values().next()
}

fn generations(standing: &Standing, id: &str) -> Option<Vec<i64>> {
    Some(received(&[&standing.entry], &app(id))?.versions.iter().map(|it| it.generation).collect())
}

fn load(version: &Version) -> Body {
    let (file, content) = version.files.first_key_value().unwrap();
    let (mut resources, issues) = outrigger_resources::parse(file.as_ref(), &content.0);
    assert!(issues.is_empty(), "{issues:?}");
    resources.remove(0).body
}

#[test]
fn only_the_scopes_in_the_namespace_get_a_resource_and_only_the_keys_that_it_names() {
    let secret = json!({ "data": { "password": "aHVudGVyMg==", "other": "eA==" } });
    let standing =
        after(&[with_password(component(1, "state.redis", &["cart"]))], Ok(Some(secret)));
    let offer = received(&[&standing.entry], &app("cart")).unwrap();
    assert_eq!(
        json!(offer.versions[0].secrets),
        json!({ "redis": { "password": "aHVudGVyMg==" } })
    );
    assert!(received(&[&standing.entry], &app("mail")).is_none());
    assert!(
        received(&[&standing.entry], &Subscriber { namespace: "other".to_owned(), ..app("cart") })
            .is_none()
    );
}

#[test]
fn the_files_of_a_gateway_reach_only_its_pods() {
    let entry =
        Arc::new(Entry::of_gateway("edge", &[("tls/a/tls.key".to_owned(), vec![0xff])].into()));
    let gateway = |id| Subscriber { is_gateway: true, ..app(id) };
    assert!(received(&[&entry], &gateway("edge")).is_some());
    assert!(received(&[&entry], &gateway("other")).is_none());
    assert!(received(&[&entry], &app("edge")).is_none());
}

#[test]
fn an_invalid_change_leaves_the_earlier_versions_on_offer() {
    let good = component(1, "state.redis", &["cart"]);
    let unproven = with_last_good(component(2, "state.outrigger", &["cart"]), &good);
    let invalid = with_last_good(component(3, INVALID, &["mail"]), &good);
    let running = after(&[good, unproven, invalid.clone()], Ok(None));
    assert_eq!(generations(&running, "cart"), Some(vec![2, 1]));
    assert_eq!(generations(&running, "mail"), None);
    let restarted = after(std::slice::from_ref(&invalid), Ok(None));
    assert_eq!(generations(&restarted, "cart"), Some(vec![1]));
    let mut copy = invalid;
    copy["metadata"]["uid"] = json!("u2");
    assert_eq!(generations(&after(&[copy], Ok(None)), "mail"), Some(vec![]));
}

#[test]
fn a_change_that_lacks_its_secret_narrows_the_scopes_and_does_not_widen_them() {
    let good = component(1, "state.redis", &["cart", "mail"]);
    let changed =
        [with_last_good(with_password(component(2, "state.redis", &["cart", "new"])), &good)];
    let before = after(&[good], Ok(None));
    let standing = after(&changed, Ok(None));
    assert_eq!(generations(&standing, "cart"), Some(vec![1]));
    assert_eq!(generations(&standing, "new"), Some(vec![]));
    let revoked = received(&[&before.entry, &standing.entry], &app("mail")).unwrap();
    assert!(!load(&revoked.versions[0]).head().applies_to("mail", None));
    let unread = after(&changed, Err(Unresolved::Pending("redis".to_owned())));
    assert_eq!(generations(&unread, "cart"), Some(vec![]));
}

#[test]
fn invalid_protections_open_nothing() {
    let mut misspelt = component(1, "state.redis", &[]);
    misspelt.as_object_mut().unwrap().remove("scopes");
    misspelt["scope"] = json!(["cart"]);
    assert_eq!(generations(&after(&[misspelt], Ok(None)), "mail"), Some(vec![]));

    let mut policy = component(1, "", &["cart"]);
    policy["kind"] = json!("WorkflowAccessPolicy");
    policy["spec"] = json!({ "rules": [{ "callers": [{ "appID": "mail" }] }] });
    let offer = received(&[&after(&[policy], Ok(None)).entry], &app("cart")).unwrap();
    assert!(
        matches!(load(&offer.versions[0]), Body::WorkflowAccessPolicy(it) if it.rules.is_empty())
    );
}

#[test]
fn a_report_counts_for_its_own_version_and_stream() {
    let version = |generation| after(&[component(generation, "state.redis", &["cart"])], Ok(None));
    let first = views_after(&Views::default(), &version(1).entry);
    let second = views_after(&first, &version(2).entry);
    let sidecars = Sidecars::default();
    let counts = |views: &Views| {
        let tally = sidecars.tallies(views)["shop"][KEY].clone();
        (tally.loaded, tally.total)
    };
    let [former, present, other] = ["cart", "cart", "mail"].map(|id| Arc::new(app(id)));
    let replaced = sidecars.join(&former);
    sidecars.join(&present);
    sidecars.join(&other);
    assert!(replaced.is_cancelled());

    sidecars.leave(&former);
    assert_eq!(counts(&first), (0, 1));
    sidecars.report(&present, Report { revision: first.revision, ..Report::default() });
    assert_eq!(counts(&first), (1, 1));
    assert_eq!(counts(&second), (0, 1));

    let mut sum = sidecars.tallies(&second)["shop"][KEY].clone();
    sum.add(&sidecars.tallies(&first)["shop"][KEY]);
    assert_eq!((sum.loaded, sum.total), (0, 2), "a replica that lags");
}

#[test]
fn the_status_gives_the_first_reason() {
    let all = Tally { total: 3, loaded: 3, ..Tally::default() };
    let refused = Tally { loaded: 2, refusal: Some("pod a: no".to_owned()), ..all.clone() };
    let good = component(1, "state.redis", &["cart"]);
    let changed = |type_name| with_last_good(component(2, type_name, &["cart"]), &good);
    for (object, tally, reason, loaded, error) in [
        (changed("state.redis"), &all, "Loaded", "3/3", ""),
        (changed("state.redis"), &refused, "NotLoaded", "2/3", "pod a: no"),
        (changed(INVALID), &all, "Invalid", "0/3", INVALID),
        (with_password(changed("state.redis")), &all, "SecretNotResolved", "0/3", "Secret redis"),
        (changed("state.mine"), &Tally::default(), "UnsupportedType", "0/0", "state.mine"),
        (changed("state.mine"), &all, "Loaded", "3/3", ""),
    ] {
        let standing = after(&[object], Ok(None));
        let status = Summary::new(&standing, tally.clone(), |_| true).status(&standing, Wall(0));
        assert_eq!(status["conditions"][2]["reason"], reason, "{status}");
        assert_eq!(status["loaded"], loaded, "{status}");
        assert!(
            status["error"].as_str().map_or(error.is_empty(), |it| it.contains(error)),
            "{status}"
        );
    }
}

#[test]
fn a_refused_version_does_not_become_good_when_its_pods_end() {
    let good = component(1, "state.redis", &["cart"]);
    let standing =
        after(&[with_last_good(component(2, "state.redis", &["cart"]), &good)], Ok(None));
    let mut record = Record::default();
    let mut kept = |tally: Tally, sees_all| {
        record.good_version(&standing, &tally, sees_all).unwrap().generation
    };
    assert_eq!(kept(Tally::default(), false), 1);
    assert_eq!(kept(Tally::default(), true), 2);
    assert_eq!(
        kept(Tally { total: 2, loaded: 1, refusal: Some(String::new()), ..Tally::default() }, true),
        1
    );
    assert_eq!(kept(Tally::default(), true), 1);
    assert_eq!(kept(Tally { total: 2, loaded: 2, ..Tally::default() }, true), 2);
}
