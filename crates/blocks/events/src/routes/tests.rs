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
    assert_eq!(routes.path_for(&event()).unwrap(), Some("large"));
    assert_eq!(routes.path_for(&json!({"type": "order.created"})).unwrap(), Some("created"));
    assert_eq!(routes.path_for(&json!({})).unwrap(), Some("other"));
    assert_eq!(routes.path_for(&json!("no object")).unwrap(), Some("other"));

    let routes = Routes::compile(rules, None).unwrap();
    assert_eq!(routes.path_for(&json!({})).unwrap(), None);
    let plain = Routes::compile([], Some("path".to_owned())).unwrap();
    assert_eq!(plain.path_for(&json!({})).unwrap(), Some("path"));
    let always = Routes::compile([("", "all"), ("true", "never")], None).unwrap();
    assert_eq!(always.path_for(&json!({})).unwrap(), Some("all"));
}
