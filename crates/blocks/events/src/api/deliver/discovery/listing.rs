//! Parses the JSON list of subscriptions that an app returns.
//!
//! Client libraries differ in letter case and in whether numbers and booleans are quoted, so neither matters here. An
//! invalid entry is reported with its index and skipped.

use super::SUBSCRIPTIONS_MAX;
use crate::{
    Batch,
    api::deliver::{
        http_app::field,
        subscription::{Kind, Rule, Subscription, batch},
    },
};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, time::Duration};

/// What an app has answered in place of a list. It continues a sentence that ends in "answered".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotAList {
    #[error("something that is not a list")]
    OtherJson,
    #[error("something that is not JSON: {0}")]
    NotJson(String),
    #[error("{0} subscriptions, more than {SUBSCRIPTIONS_MAX}")]
    TooMany(usize),
}

/// Why one entry of an app's list cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::api::deliver) enum InvalidEntry {
    #[error("{0} is not an object")]
    NotAnObject(&'static str),
    #[error("{0} is not a string")]
    NotAString(&'static str),
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("routes.rules is not a list")]
    RulesNotAList,
    #[error("a rule has no path")]
    RuleWithoutPath,
    /// An entry of a gRPC response, which has empty strings for what is missing.
    #[error("it names no broker or no topic")]
    NoBrokerOrTopic,
}

/// Parses the list, each entry by itself.
pub(super) fn read(content: &[u8]) -> Result<Vec<Result<Subscription, InvalidEntry>>, NotAList> {
    if content.iter().all(u8::is_ascii_whitespace) {
        return Ok(Vec::new());
    }

    let entries = match serde_json::from_slice(content) {
        Ok(Value::Array(entries)) => entries,
        Ok(Value::Null) => return Ok(Vec::new()),
        Ok(_) => return Err(NotAList::OtherJson),
        Err(error) => return Err(NotAList::NotJson(error.to_string())),
    };
    if entries.len() > SUBSCRIPTIONS_MAX {
        return Err(NotAList::TooMany(entries.len()));
    }
    Ok(entries.iter().map(subscription).collect())
}

/// Whether a response that [`read`] has refused is about subscriptions, unlike the page that some apps return for every path.
pub(super) fn is_meant_as_list(content: &[u8]) -> bool {
    const MARK: &[u8] = b"pubsubname";
    let is_page = content.trim_ascii_start().starts_with(b"<");
    !is_page && content.windows(MARK.len()).any(|part| part.eq_ignore_ascii_case(MARK))
}

fn subscription(entry: &Value) -> Result<Subscription, InvalidEntry> {
    let entry = entry.as_object().ok_or(InvalidEntry::NotAnObject("it"))?;
    let required = |name: &'static str| {
        text(entry, name)?.filter(|text| !text.is_empty()).ok_or(InvalidEntry::Missing(name))
    };
    let pubsub = required("pubsubname")?;
    let topic = required("topic")?;
    let mut subscription = Subscription::new(Kind::Programmatic, &pubsub, &topic, "");
    subscription.default = None;
    if let Some(routes) = field(entry, "routes").filter(|routes| !routes.is_null()) {
        let routes = routes.as_object().ok_or(InvalidEntry::NotAnObject("routes"))?;
        rules(&mut subscription, routes)?;
    }

    let route = text(entry, "route")?.filter(|path| !path.is_empty());
    subscription.default = subscription.default.or(route);
    subscription.dead_letter_topic =
        text(entry, "deadLetterTopic")?.filter(|topic| !topic.is_empty());
    subscription.metadata = match field(entry, "metadata") {
        None | Some(Value::Null) => BTreeMap::new(),
        Some(Value::Object(members)) => {
            members.iter().filter_map(|(name, value)| Some((name.clone(), plain(value)?))).collect()
        }
        Some(_) => return Err(InvalidEntry::NotAnObject("metadata")),
    };
    subscription.bulk = field(entry, "bulkSubscribe").and_then(Value::as_object).and_then(bulk);
    Ok(subscription)
}

fn rules(subscription: &mut Subscription, routes: &Map<String, Value>) -> Result<(), InvalidEntry> {
    let list = match field(routes, "rules") {
        None | Some(Value::Null) => &[],
        Some(Value::Array(list)) => list.as_slice(),
        Some(_) => return Err(InvalidEntry::RulesNotAList),
    };
    for rule in list {
        let rule = rule.as_object().ok_or(InvalidEntry::NotAnObject("an entry of routes.rules"))?;
        let path = text(rule, "path")?.filter(|path| !path.is_empty());
        let path = path.ok_or(InvalidEntry::RuleWithoutPath)?;
        let condition = text(rule, "match")?.unwrap_or_default();
        subscription.rules.push(Rule { condition, path });
    }
    subscription.default = text(routes, "default")?.filter(|path| !path.is_empty());
    Ok(())
}

fn bulk(members: &Map<String, Value>) -> Option<Batch> {
    let enabled = field(members, "enabled").and_then(plain).is_some_and(|switch| switch == "true");
    let number = |name: &str| -> u32 {
        let number = field(members, name).and_then(plain).and_then(|text| text.parse().ok());
        number.unwrap_or_default()
    };
    let wait = Duration::from_millis(u64::from(number("maxAwaitDurationMs")));
    enabled.then(|| batch(number("maxMessagesCount"), wait))
}

/// An optional string member; null counts as absent.
fn text(object: &Map<String, Value>, name: &'static str) -> Result<Option<String>, InvalidEntry> {
    match field(object, name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(InvalidEntry::NotAString(name)),
    }
}

/// A string, number or boolean as text.
fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(switch) => Some(switch.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{SUBSCRIPTIONS_MAX, read};
    use std::time::Duration;

    #[test]
    fn every_form_that_clients_send() {
        let list = read(
            br#"[
            {"pubsubname":"p","topic":"a","route":"a","metadata":{"rawPayload":true,"n":1,"x":null}},
            {"pubsubName":"p","Topic":"b","deadLetterTopic":"dead",
             "routes":{"rules":[{"match":"event.type == 'x'","path":"/x"}],"default":"/b"}},
            {"pubsubname":"p","topic":"c","route":"/c","routes":{"rules":[]},"deadLetterTopic":"",
             "bulkSubscribe":{"enabled":true,"maxMessagesCount":5,"maxAwaitDurationMs":40}},
            {"pubsubname":"p","topic":"d","route":"/d","bulkSubscribe":{"enabled":false}},
            {"pubsubname":"p","topic":"e","route":"/e","bulkSubscribe":{"enabled":"true","maxMessagesCount":-3}}
            ]"#,
        )
        .unwrap();

        let list: Vec<_> = list.into_iter().flatten().collect();
        assert_eq!(list.len(), 5);
        assert_eq!(list[0].default.as_deref(), Some("a"));
        assert!(list[0].is_raw() && list[0].metadata.len() == 2);
        assert_eq!((list[1].rules.len(), list[1].default.as_deref()), (1, Some("/b")));
        assert_eq!(list[1].dead_letter_topic.as_deref(), Some("dead"));
        assert_eq!(
            (list[2].default.as_deref(), list[2].dead_letter_topic.as_deref()),
            (Some("/c"), None)
        );

        let bulk = list[2].bulk.unwrap();
        assert_eq!((bulk.max_messages, bulk.max_wait), (5, Duration::from_millis(40)));
        assert_eq!((list[3].bulk, list[4].bulk.unwrap().max_messages), (None, 100));
    }

    #[test]
    fn invalid_entries_are_skipped() {
        let list = read(
            br#"[7, null, {"topic":"t","route":"/"}, {"pubsubname":"p","route":"/"}, {"pubsubname":"p","topic":3},
            {"pubsubname":"p","topic":"t","routes":[]}, {"pubsubname":"p","topic":"t","routes":{"rules":[{"match":"1"}]}},
            {"pubsubname":"p","topic":"t","metadata":[]}, {"pubsubname":"p","topic":"good","route":"/"}]"#,
        );
        let topics: Vec<_> =
            list.unwrap().iter().flatten().map(|one| one.topic.to_string()).collect();
        assert_eq!(topics, ["good"]);
    }

    #[test]
    fn responses_that_are_not_a_list() {
        for none in ["", "  \n", "null", "[]"] {
            assert_eq!(read(none.as_bytes()), Ok(Vec::new()), "{none}");
        }
        assert!(read(b"{}").unwrap_err().to_string().contains("not a list"));
        assert!(read(b"<html>").unwrap_err().to_string().contains("not JSON"));
        let many = format!("[{}0]", "0,".repeat(SUBSCRIPTIONS_MAX));
        assert!(read(many.as_bytes()).unwrap_err().to_string().contains("more than"));
    }
}
