//! Flags over the memory engine and a simulated world.

use super::{
    BadDocument, Document, FLAGS_BYTES_MAX, Flag, FlagError, Flags, Outcomes, Reason, Target,
    TargetingKeyMissing, rollout::Tally,
};
use crate::{ApplyError, Signature, Store};
use outrigger_kernel::{Deadline, Wall, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

fn flag(document: &Value) -> Flag {
    Flag::compile("f", 1, Document::parse(&document.to_string()).unwrap()).unwrap()
}

fn evaluate_for(flag: &Flag, context: &Value) -> (Option<String>, Reason) {
    let answer = flag.resolve(&Target::new(context).unwrap(), Wall(5_000)).unwrap();
    (answer.variant.map(str::to_owned), answer.reason)
}

#[test]
fn a_rule_that_is_too_much_work_is_an_error() {
    let flag = flag(&json!({"rules": [{"if": "context.a.all(x, 1 in context.a)", "serve": "on"}]}));
    let large = json!({"a": vec![1; 10_000]});
    let error = flag.resolve(&Target::new(&large).unwrap(), Wall(0)).unwrap_err();
    assert!(matches!(error, super::EvaluationError::Undecided(_)), "{error}");
}

#[test]
fn rules_come_first_and_the_kill_switch_before_them() {
    let mut document = json!({
        "variants": { "small": 1, "large": { "n": 2 }, "none": null },
        "rules": [
            { "if": "context.missing.deep == 1", "serve": "none" },
            { "if": "context.country in ['NL', 'BE']", "serve": "large" },
            { "if": "context.plan == 'pro'", "serve": { "small": 1, "large": 0 } },
        ],
        "default": "small",
    });

    let rules = flag(&document);
    let some = |name: &str| Some(name.to_owned());
    assert_eq!(
        evaluate_for(&rules, &json!({ "country": "BE" })),
        (some("large"), Reason::TargetingMatch)
    );
    assert_eq!(evaluate_for(&rules, &json!({})), (some("small"), Reason::Default));
    assert_eq!(evaluate_for(&rules, &Value::Null), (some("small"), Reason::Default));

    let pro = json!({ "plan": "pro", "targetingKey": "ann" });
    assert_eq!(evaluate_for(&rules, &pro), (some("small"), Reason::Split));
    let anonymous = json!({ "plan": "pro" });
    let missing = rules.resolve(&Target::new(&anonymous).unwrap(), Wall(0));
    assert_eq!(missing.unwrap_err(), TargetingKeyMissing.into());
    document["enabled"] = false.into();
    assert_eq!(
        evaluate_for(&flag(&document), &json!({ "country": "BE" })),
        (None, Reason::Disabled)
    );

    document["off"] = "none".into();
    assert_eq!(evaluate_for(&flag(&document), &json!({})), (some("none"), Reason::Disabled));
    assert_eq!(evaluate_for(&flag(&json!({})), &json!({})), (some("off"), Reason::Static));
    assert_eq!(
        evaluate_for(&flag(&json!({ "enabled": false })), &json!({})),
        (some("off"), Reason::Disabled)
    );
}

#[test]
fn invalid_documents_and_targets_are_rejected() {
    let error_of = |document: Value| {
        let parsed = Document::parse(&document.to_string());
        parsed.and_then(|document| Flag::compile("f", 1, document)).unwrap_err()
    };
    assert!(matches!(error_of(json!([])), BadDocument::Shape(_)));
    assert!(matches!(error_of(json!({ "colour": 1 })), BadDocument::Shape(_)));
    let message = Document::parse("{\n  \"defualt\": \"on\"\n}").unwrap_err().to_string();
    assert!(message.contains("`defualt`") && message.contains("at line 2"), "{message}");
    assert_eq!(error_of(json!({ "default": "red" })), BadDocument::NoVariant("red".to_owned()));
    assert_eq!(error_of(json!({ "variants": {} })), BadDocument::Variants);
    assert_eq!(error_of(json!({ "default": { "on": 0 } })), BadDocument::Shares);
    assert_eq!(error_of(json!({ "default": { "on": -1, "off": 2 } })), BadDocument::Shares);

    let rule = json!({ "if": "user.x", "serve": "on" });
    assert!(
        error_of(json!({ "rules": [rule] })).to_string().contains("the only variable is `context`")
    );
    let rollout = json!({ "variant": "on", "steps": [] });
    assert_eq!(error_of(json!({ "rollout": rollout })), BadDocument::Steps);
    for wrong in [json!([]), json!("x"), json!({ "targetingKey": 5 })] {
        assert!(Target::new(&wrong).is_err(), "{wrong}");
    }
}

proptest! {
    /// A share that grows keeps the variant for the keys that have it, and has the configured size.
    #[test]
    fn shares_are_sticky_and_fair(one in 1..99_u32, other in 1..99_u32, seed in 0..1_000_u32, staged: bool) {
        let less = one.min(other);
        let more = one.max(other);
        let share = |percent: u32| {
            flag(&if staged {
                let steps = json!([{ "percent": percent }]);
                json!({ "rollout": { "variant": "on", "steps": steps, "started": 1 } })
            } else {
                json!({ "default": { "on": percent, "off": 100 - percent } })
            })
        };
        let before = share(less);
        let after = share(more);
        let mut count = 0;
        for n in 0..2_000 {
            let user = json!({ "targetingKey": format!("user-{seed}-{n}") });
            let had = evaluate_for(&before, &user).0.unwrap() == "on";
            let has = evaluate_for(&after, &user).0.unwrap() == "on";
            prop_assert!(has || !had, "{user} lost it");
            prop_assert_eq!(evaluate_for(&after, &user).0.unwrap() == "on", has);
            count += u32::from(has);
        }
        // Five standard deviations of 2,000 draws are at most 112.
        prop_assert!(count.abs_diff(more * 20) <= 115, "{count} of 2000 for {more} %");
    }
}

#[test]
fn splits_of_two_flags_are_independent() {
    let half = || Document::parse(r#"{"default":{"on":50,"off":50}}"#).unwrap();
    let one = Flag::compile("one", 1, half()).unwrap();
    let other = Flag::compile("other", 1, half()).unwrap();
    let same = (0..2_000).filter(|n| {
        let user = json!({ "targetingKey": n.to_string() });
        evaluate_for(&one, &user) == evaluate_for(&other, &user)
    });
    assert!((880..1_120).contains(&same.count()));
}

fn fresh() -> (Arc<SimWorld>, Store) {
    let world = SimWorld::new(1);
    let dyn_world: Arc<dyn World> = world.clone();
    (world, Store::new(Space::new(Memory::new(Arc::clone(&dyn_world)), dyn_world), "test"))
}

async fn put(flags: &Flags, document: Value, expected: Option<u64>) -> Result<u64, FlagError> {
    let document = Document::parse(&document.to_string())?;
    let soon = Deadline::after(&**flags.store.space().world(), Duration::from_secs(5));
    let put = flags.put("f", document, expected, &Signature::default(), soon).await?;
    Ok(put.number)
}

fn store_world(flags: &Flags) -> &dyn World {
    &**flags.store.space().world()
}

/// The variant that the flag serves, once the cache has `version`.
async fn served(flags: &Flags, version: u64) -> Option<String> {
    loop {
        let set = flags.current().await.unwrap();
        let flag = set.get("f").filter(|flag| flag.version >= version);
        if let Some(flag) = flag {
            return evaluate_for(flag, &json!({ "targetingKey": "x" })).0;
        }
        store_world(flags).sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_reaches_every_process_that_has_the_flags() {
    let (_world, store) = fresh();
    let here = Flags::of(&store);
    let there = Flags::of(&store);
    assert!(there.current().await.unwrap().get("f").is_none());
    let version = put(&here, json!({}), Some(0)).await.unwrap();
    assert_eq!(served(&there, version).await.as_deref(), Some("off"));
    let version = put(&here, json!({ "default": "on" }), Some(version)).await.unwrap();
    assert_eq!(served(&there, version).await.as_deref(), Some("on"));
    assert_eq!(served(&here, version).await.as_deref(), Some("on"));

    let late = put(&there, json!({}), Some(1)).await;
    assert!(matches!(late, Err(FlagError::Apply(ApplyError::Version { found: 2, .. }))));
    assert!(store.get(&[]).await.unwrap().is_empty(), "flags are no keys of the store");
    let soon = Deadline::after(&**store.space().world(), Duration::from_secs(5));
    here.delete("f", None, &Signature::default(), soon).await.unwrap();
    while there.current().await.unwrap().get("f").is_some() {
        store_world(&there).sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(here.history("f", 9).await.unwrap().len(), 3);
}

/// Starts a roll-out of `on` with `steps`.
async fn roll_out(flags: &Flags, steps: Value) {
    let rollout = json!({ "rollout": { "variant": "on", "steps": steps } });
    put(flags, rollout, None).await.unwrap();
}

/// Reports the successes and failures of `on` and `off`.
async fn report(flags: &Flags, on: (u64, u64), off: (u64, u64)) -> Outcomes {
    let tally = |(succeeded, failed)| Tally { succeeded, failed };
    let reported = BTreeMap::from([("on".to_owned(), tally(on)), ("off".to_owned(), tally(off))]);
    let soon = Deadline::after(store_world(flags), Duration::from_secs(5));
    flags.report("f", &reported, soon).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn roll_out_pauses_while_its_flag_is_off() {
    for (seconds_on, resumed, next) in [(30, 5.0, 50.0), (90, 50.0, 100.0), (150, 100.0, 100.0)] {
        let (_world, store) = fresh();
        let flags = Flags::of(&store);
        let wait = |seconds| store_world(&flags).sleep(Duration::from_secs(seconds));
        let edit = async |field: &str, value: Value| {
            let mut document = json!(flags.read("f").await.unwrap().0);
            document[field] = value;
            put(&flags, document, None).await.unwrap();
        };
        let delete_history = async || {
            let soon = Deadline::after(store_world(&flags), Duration::from_secs(5));
            flags.delete_history("f", soon).await.unwrap()
        };
        let assert_percent = async |expected: f64| {
            let rollout = flags.read("f").await.unwrap().0.rollout.unwrap();
            let percent = rollout.percent(store.space().now());
            assert!((percent - expected).abs() < 1e-9, "{percent} %, not {expected} %");
        };
        let steps = json!([{ "percent": 5, "seconds": 60 }, { "percent": 50, "seconds": 60 }, { "percent": 100 }]);
        roll_out(&flags, steps).await;
        wait(seconds_on).await;
        for owner in ["web", "payments"] {
            edit("enabled", json!(false)).await;
            assert!(delete_history().await);
            assert_eq!(flags.history("f", 9).await.unwrap().len(), 1);
            wait(300).await;
            // An edit during the pause does not move its beginning.
            edit("owner", json!(owner)).await;
            assert!(!delete_history().await, "the history has the beginning of the pause");
            wait(300).await;
            edit("enabled", json!(true)).await;
            assert_percent(resumed).await;
            wait(59).await;
            assert_percent(resumed).await;
        }

        // An edit of an enabled flag does not repeat the step.
        edit("owner", json!("search")).await;
        wait(2).await;
        assert_percent(next).await;
    }
}

#[tokio::test(start_paused = true)]
async fn general_outage_does_not_stop_a_roll_out() {
    let (_world, store) = fresh();
    let flags = Flags::of(&store);
    let steps = json!([{ "percent": 5, "seconds": 60 }, { "percent": 50, "seconds": 60 }, { "percent": 100 }]);
    roll_out(&flags, steps).await;
    assert_eq!(report(&flags, (50, 0), (950, 0)).await.others.count(), 950);
    store_world(&flags).sleep(Duration::from_secs(61)).await;
    let sums = report(&flags, (400, 100), (400, 100)).await;
    assert_eq!((sums.stopped, sums.treated.count(), sums.others.count()), (false, 500, 500));
    // From now on all keys have the variant, so there is nothing to compare with.
    store_world(&flags).sleep(Duration::from_secs(60)).await;
    assert_eq!(report(&flags, (0, 900), (900, 0)).await, Outcomes::default());
}

#[tokio::test(start_paused = true)]
async fn report_stops_a_roll_out_that_fails_more() {
    let (_world, store) = fresh();
    let flags = Flags::of(&store);
    roll_out(&flags, json!([{ "percent": 50, "seconds": 60 }, { "percent": 100 }])).await;
    let report = |on, off| report(&flags, on, off);
    assert!(!report((500, 5), (500, 5)).await.stopped);

    let sums = report((400, 100), (495, 5)).await;
    assert!(sums.stopped, "{sums:?}");
    assert_eq!((sums.treated.count(), sums.others.failed), (1_005, 10));
    let (document, version) = flags.read("f").await.unwrap();
    let why = document.rollout.clone().unwrap().stopped.unwrap().why;
    assert!(why.contains("failed for 10.4 % of 1005"), "{why}");
    assert_eq!((version.number, version.author.as_str()), (2, "roll-out"));
    assert_eq!(served(&flags, 2).await.as_deref(), Some("off"));

    // Late outcomes are not counted, and do not stop it again.
    assert_eq!(report((0, 9), (9, 0)).await, sums);
    assert_eq!(flags.read("f").await.unwrap().1.number, 2);
}

#[tokio::test(start_paused = true)]
async fn default_variant_cannot_be_rolled_out() {
    let (_world, store) = fresh();
    let flags = Flags::of(&store);
    let rollout = json!({ "variant": "on", "steps": [{ "percent": 5, "seconds": 60 }] });
    for default in [json!("on"), json!({ "on": 3, "off": 0 })] {
        let refused = put(&flags, json!({ "default": default, "rollout": rollout }), None).await;
        assert_eq!(refused, Err(BadDocument::NothingToRollOut("on".to_owned()).into()));
        // The kill switch works whatever else is wrong.
        let off = json!({ "enabled": false, "default": default, "rollout": rollout });
        put(&flags, off, None).await.unwrap();
    }
    let some = json!({ "default": { "on": 3, "off": 1 }, "rollout": rollout });
    put(&flags, some, None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn outcomes_of_an_unknown_variant_are_rejected() {
    let (_world, store) = fresh();
    let flags = Flags::of(&store);
    roll_out(&flags, json!([{ "percent": 50, "seconds": 60 }, { "percent": 100 }])).await;
    let tally = Tally { succeeded: 1, failed: 0 };
    let reported = ["on", "onn"].map(|name| (name.to_owned(), tally));
    let soon = Deadline::after(store_world(&flags), Duration::from_secs(5));
    let refused = flags.report("f", &BTreeMap::from(reported), soon).await;
    assert_eq!(refused, Err(FlagError::NoVariant("onn".to_owned())));
    assert_eq!(report(&flags, (0, 0), (0, 0)).await, Outcomes::default());
}

#[tokio::test(start_paused = true)]
async fn full_store_rejects_new_flags_but_can_switch_one_off() {
    let (_world, store) = fresh();
    let flags = Flags::of(&store);
    let soon = || Deadline::after(store_world(&flags), Duration::from_secs(5));
    let large = Document { description: "x".repeat(200 * 1024), ..Document::default() };
    let mut count = 0;
    loop {
        let name = format!("f{count:03}");
        let anonymous = Signature::default();
        match flags.put(&name, large.clone(), None, &anonymous, soon()).await {
            Ok(_) => count += 1,
            Err(error) => {
                assert_eq!(error, FlagError::TooLarge);
                break;
            }
        }
        while flags.current().await.unwrap().get(&name).is_none() {
            store_world(&flags).sleep(Duration::from_millis(1)).await;
        }
    }
    assert_eq!(count, FLAGS_BYTES_MAX / (200 * 1024 + 100));
    let off = Document { enabled: false, owner: "a team".to_owned(), ..large };
    flags.put("f000", off, None, &Signature::default(), soon()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn observed_outcomes_stop_a_roll_out() {
    let (_world, store) = fresh();
    let flags = Arc::new(Flags::of(&store));
    flags.observe("f=on", false);
    roll_out(&flags, json!([{ "percent": 50, "seconds": 60 }, { "percent": 100 }])).await;
    assert!(served(&flags, 1).await.is_some());

    // Unknown flags, unknown variants and malformed entries are not counted.
    flags.observe("f=purple, g=on, f, =, ,f==on", false);
    assert!(flags.observed.lock().tallies.is_empty());
    for _ in 0..40 {
        flags.observe("f=on,g=on", false);
        flags.observe(" g=off , f=off", true);
    }
    while flags.read("f").await.unwrap().0.rollout.unwrap().stopped.is_none() {
        store_world(&flags).sleep(Duration::from_millis(100)).await;
    }

    let sums = report(&flags, (0, 0), (0, 0)).await;
    assert_eq!((sums.treated.failed, sums.others.succeeded), (40, 40));
    // The reporting task has ended.
    store_world(&flags).sleep(Duration::from_secs(2)).await;
    assert!(!flags.observed.lock().reporting);
}

#[test]
fn what_is_served_may_be_a_boolean_or_quoted_shares() {
    let read = |default: Value| Document::parse(&json!({ "default": default }).to_string());
    assert_eq!(read(json!(true)), read(json!("on")));
    assert_eq!(read(json!(false)), Ok(Document::default()));
    let shares = read(json!({ "on": 12.5, "off": 80 })).unwrap();
    assert_eq!(read(json!({ "on": "12.5", "off": "80 %" })), Ok(shares));

    for (bad, cause) in [
        (json!({ "on": "half" }), r#"the share of "on" must be a number, not "half""#),
        (json!({ "on": "NaN" }), "must be a number"),
        (json!(7), "take the name of a variant"),
    ] {
        let refusal = read(bad).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
