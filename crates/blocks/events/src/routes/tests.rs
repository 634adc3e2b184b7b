//! Rules over events.

use super::Routes;
use serde_json::{Value, json};

fn event() -> Value {
    json!({ "id": "1", "type": "order.created", "data": { "amount": 150 } })
}

#[test]
fn the_first_match_wins_and_the_default_is_last() {
    let rules = [
        ("event.data.missing == 1", "broken"),
        ("event.type == 'order.deleted'", "deleted"),
        ("event.data.amount > 100", "large"),
        ("event.type == 'order.created'", "created"),
    ];
    let routes = Routes::compile(rules, Some("other".to_owned())).unwrap();
    assert_eq!(routes.pick(&event()), Some("large"));
    assert_eq!(routes.pick(&json!({"type": "order.created"})), Some("created"));
    assert_eq!(routes.pick(&json!({})), Some("other"));
    assert_eq!(routes.pick(&json!("no object")), Some("other"));
    let routes = Routes::compile(rules, None).unwrap();
    assert_eq!(routes.pick(&json!({})), None);
    let plain = Routes::compile([], Some("path".to_owned())).unwrap();
    assert_eq!(plain.pick(&json!({})), Some("path"));
    let always = Routes::compile([("", "all"), ("true", "never")], None).unwrap();
    assert_eq!(always.pick(&json!({})), Some("all"));
}
