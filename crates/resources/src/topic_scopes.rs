//! Which app may publish and subscribe to which topics of a broker.

use crate::{
    mention::Noun,
    protective::{
        items::Item,
        lists::{self, BadItem},
    },
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The four scoping settings of a broker.
///
/// `allowedTopics`, when given, are the only topics there are. An app named in `publishingScopes` or
/// `subscriptionScopes` (`app1=t1,t2;app2=`) has only the topics listed for it; an app not named has all, except the
/// `protectedTopics`, which need to be granted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicScopes {
    /// `publishingScopes`, by app id.
    pub publishing: BTreeMap<String, BTreeSet<String>>,
    /// `subscriptionScopes`, by app id.
    pub subscription: BTreeMap<String, BTreeSet<String>>,
    /// `allowedTopics`; empty means all.
    pub allowed: BTreeSet<String>,
    /// `protectedTopics`.
    pub protected: BTreeSet<String>,
}

impl TopicScopes {
    /// Whether the app may publish to `topic`.
    #[must_use]
    pub fn can_publish(&self, app_id: &str, topic: &str) -> bool {
        self.permits(self.publishing.get(app_id), topic)
    }

    /// Whether the app may subscribe to `topic`.
    #[must_use]
    pub fn can_subscribe(&self, app_id: &str, topic: &str) -> bool {
        self.permits(self.subscription.get(app_id), topic)
    }

    /// Whether the app may receive an event of `topic` through the MQTT topic filter `filter`.
    ///
    /// As in Dapr, a list may name the filter, which then stands for its topics. A protected topic must still be granted by its name.
    #[must_use]
    pub fn can_receive(&self, app_id: &str, filter: &str, topic: &str) -> bool {
        let covers = |list: &BTreeSet<String>| list.contains(topic) || list.contains(filter);
        if !self.allowed.is_empty() && !covers(&self.allowed) {
            return false;
        }
        match self.subscription.get(app_id) {
            Some(granted) if self.protected.contains(topic) => granted.contains(topic),
            Some(granted) => covers(granted),
            None => !covers(&self.protected),
        }
    }

    fn permits(&self, granted: Option<&BTreeSet<String>>, topic: &str) -> bool {
        if !self.allowed.is_empty() && !self.allowed.contains(topic) {
            return false;
        }
        granted.map_or_else(|| !self.protected.contains(topic), |topics| topics.contains(topic))
    }
}

const TOPIC: Item = Item::Name(Noun::Topic);

/// Why topic scopes cannot be read. The messages follow "it".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadScopes {
    #[error("has no equals sign in \"{0}\"")]
    NoEqualsSign(String),
    /// Dapr would count only one of the two.
    #[error("names the app {0} twice")]
    Twice(String),
    #[error(transparent)]
    Item(#[from] BadItem),
}

/// Reads `app1=t1,t2;app2=t3`, or the same as a list, a mapping or lines. An app without topics may use none.
pub(crate) fn parse_scopes(text: &str) -> Result<BTreeMap<String, BTreeSet<String>>, BadScopes> {
    let mut scopes = BTreeMap::<String, BTreeSet<String>>::new();
    for part in flattened(text).split([';', '\n']) {
        // A bare word after a semicolon is refused: it could be an app or a topic. After a comma it is a topic.
        let mut app_id = None;
        for piece in lists::pieces(part) {
            let topic = match piece.split_once('=') {
                Some((name, topic)) => {
                    let name = lists::checked(name.trim(), Item::Name(Noun::App))?;
                    if scopes.insert(name.clone(), BTreeSet::new()).is_some() {
                        return Err(BadScopes::Twice(name));
                    }
                    app_id = Some(name);
                    topic
                }
                None => &piece,
            };

            let topics = app_id.as_ref().and_then(|app_id| scopes.get_mut(app_id));
            topics
                .ok_or_else(|| BadScopes::NoEqualsSign(piece.clone()))?
                .extend(lists::split(topic, TOPIC, false)?);
        }
    }
    Ok(scopes)
}

/// Scopes that were written as a YAML list or mapping, which arrive as JSON, in the form with semicolons.
fn flattened(text: &str) -> String {
    let grant = |(app_id, topics): (&String, &Value)| {
        format!("{app_id}={}", lists::pieces(&lists::plain(topics)).join(","))
    };
    let parts: Vec<String> = match serde_json::from_str(text) {
        Ok(Value::Array(items)) => {
            items.iter().map(|item| flattened(&lists::plain(item))).collect()
        }
        Ok(Value::Object(apps)) => apps.iter().map(grant).collect(),
        _ => return text.to_owned(),
    };
    parts.join(";")
}

/// Reads a list of topics. `denies` is as for [`lists::split`].
pub(crate) fn parse_topics(text: &str, denies: bool) -> Result<BTreeSet<String>, BadScopes> {
    Ok(lists::split(text, TOPIC, denies)?.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::{TopicScopes, parse_scopes, parse_topics};

    #[test]
    fn scopes_restrict_publishing_and_subscribing() {
        let scopes = TopicScopes {
            publishing: parse_scopes("app1=t1, t2 ; app2=").unwrap(),
            subscription: parse_scopes("app1=t1").unwrap(),
            allowed: parse_topics("t1,t2,secret", false).unwrap(),
            protected: parse_topics("secret", true).unwrap(),
        };
        assert!(scopes.can_publish("app1", "t1"));
        assert!(scopes.can_publish("app1", "t2"));
        assert!(!scopes.can_publish("app1", "secret"));
        assert!(!scopes.can_publish("app2", "t1"));
        assert!(scopes.can_publish("app3", "t1"));
        assert!(!scopes.can_publish("app3", "secret"));
        assert!(!scopes.can_publish("app3", "unlisted"));
        assert!(scopes.can_subscribe("app1", "t1"));
        assert!(!scopes.can_subscribe("app1", "t2"));
        assert!(scopes.can_subscribe("app2", "t2"));
        assert!(TopicScopes::default().can_publish("any", "thing"));
    }

    #[test]
    fn every_spelling_is_the_same_scopes() {
        for text in [
            "a=t,u,b=",
            "a = t, u\nb =\n",
            "- a=t,u\n- b=",
            r#"["a=t,u","b="]"#,
            r#"{"a":["t","u"],"b":null}"#,
        ] {
            assert_eq!(parse_scopes(text).unwrap(), parse_scopes("a=t,u;b=").unwrap(), "{text}");
        }
    }

    #[test]
    fn refusals() {
        for (text, why) in [
            ("app1", "no equals sign in \"app1\""),
            ("a=t;u,b=v", "no equals sign in \"u\""),
            ("=t", "it is empty"),
            ("a=t;a=u", "the app a twice"),
            ("a=t b=u", "'=' cannot be a part"),
            ("*=", "wildcard"),
        ] {
            let message = parse_scopes(text).unwrap_err().to_string();
            assert!(message.contains(why), "{text}: {message}");
        }
        assert!(parse_scopes("").unwrap().is_empty());
    }
}

#[cfg(test)]
#[test]
fn a_filter_in_a_list_stands_for_its_topics_except_protected_ones() {
    let list = |names: &str| BTreeSet::from_iter(names.split_whitespace().map(str::to_owned));
    for (allowed, granted, protected, expected) in [
        ("", None, "", "a/1 a/2"),
        ("", None, "a/2", "a/1"),
        ("", None, "a/+", ""),
        ("a/1", None, "", "a/1"),
        ("a/+", None, "a/2", "a/1"),
        ("", Some("a/2"), "", "a/2"),
        ("", Some("a/+"), "a/2", "a/1"),
        ("", Some("a/+ a/2"), "a/2", "a/1 a/2"),
        ("", Some("a/+"), "a/+", "a/1 a/2"),
        ("a/1", Some("a/+"), "", "a/1"),
    ] {
        let scopes = TopicScopes {
            publishing: BTreeMap::new(),
            subscription: granted
                .map(|names| ("app".to_owned(), list(names)))
                .into_iter()
                .collect(),
            allowed: list(allowed),
            protected: list(protected),
        };
        let mut received = list("a/1 a/2");
        received.retain(|topic| scopes.can_receive("app", "a/+", topic));
        assert_eq!(received, list(expected), "{scopes:?}");
    }
}
