//! Tests how the runtime evaluates flags after commands have changed them.

use super::{new_flag_notice, read_steps, roll_out, switch_on};
use crate::flags::{Document, Flag, Target};
use outrigger_kernel::Wall;
use serde_json::{Value, json};

#[test]
fn steps_are_percentages_and_times() {
    let steps = read_steps("5%:10m, 25%:1h,100%").unwrap();
    let expected = [(5.0, 600), (25.0, 3600), (100.0, 0)];
    let expected = expected.map(|(p, s)| json!({ "percent": p, "seconds": s }));
    assert_eq!(steps, expected);
    for wrong in ["", "5", "5%:x", "5%,", "%"] {
        assert!(read_steps(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn a_likely_typo_in_a_new_name_is_reported() {
    let all = ["new-checkout", "new-chekout", "search"];
    assert!(new_flag_notice("new-chekout", all.into_iter()).contains("did you mean new-checkout?"));
    assert_eq!(new_flag_notice("dark", all.into_iter()), "dark is a new flag");
}

#[test]
fn on_changes_the_default_of_a_plain_switch_only() {
    let on = |mut flag| {
        switch_on(&mut flag);
        flag
    };
    assert_eq!(on(json!({})), json!({ "enabled": true, "default": "on" }));
    let split = json!({ "enabled": true, "default": { "on": 5, "off": 95 } });
    assert_eq!(on(json!({ "enabled": false, "default": { "on": 5, "off": 95 } })), split);
}

/// How many of 1,000 keys get `on` in the first step of the flag's roll-out.
fn served(flag: &Value) -> usize {
    let mut document = Document::parse(&flag.to_string()).unwrap();
    if let Some(rollout) = &mut document.rollout {
        rollout.started = Some(1);
    }
    let flag = Flag::compile("f", 1, document).unwrap();
    let on = |key: &usize| {
        let about = json!({ "targetingKey": key.to_string() });
        flag.resolve(&Target::new(&about).unwrap(), Wall(2)).unwrap().variant == Some("on")
    };
    (0..1_000).filter(on).count()
}

#[test]
fn each_command_takes_effect_after_any_other() {
    let steps = || read_steps("5%:10m,25%:1h,100%").unwrap();
    let few = 20..100;
    let mut flag = json!({});
    switch_on(&mut flag);
    assert_eq!(served(&flag), 1_000);
    roll_out(&mut flag, "on", steps());
    assert!(few.contains(&served(&flag)), "{flag}");

    flag["enabled"] = false.into();
    assert_eq!(served(&flag), 0);
    roll_out(&mut flag, "on", steps());
    assert!(few.contains(&served(&flag)), "{flag}");
    flag["rollout"]["stopped"] = json!({ "at": 1, "why": "it fails" });
    assert_eq!(served(&flag), 0);
    switch_on(&mut flag);
    assert_eq!(served(&flag), 1_000);
}

#[test]
fn a_roll_out_makes_another_variant_the_default() {
    let default = |mut flag: Value, variant| {
        roll_out(&mut flag, variant, Vec::new());
        flag["default"].clone()
    };
    assert_eq!(default(json!({}), "off"), "on");
    let two = json!({ "variants": { "dark": 1, "light": 2 }, "default": "dark" });
    assert_eq!(default(two.clone(), "dark"), "light");
    assert_eq!(default(two, "light"), "dark");
    let mut three = json!({ "variants": { "a": 1, "b": 2, "c": 3 }, "default": "a" });
    assert_eq!(default(three.clone(), "a"), "a", "the runtime refuses it and says why");
    three["off"] = "c".into();
    assert_eq!(default(three, "a"), "c");
}
