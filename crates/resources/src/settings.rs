//! Typed reading of a component's resolved settings, with errors that point at their line.

use crate::{
    codes::{self, Code},
    component::Component,
    issue::Issue,
    spellings,
    topic_scopes::{TopicScopes, parse_scopes, parse_topics},
    value::ValueSource,
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

/// A component's resolved settings. Names are compared ignoring case, as in Dapr. The names that were read are
/// remembered, so that tests can compare them with the [keys](crate::MetadataKeys) of the type.
#[derive(Debug)]
pub struct Settings<'a> {
    component: &'a Component,
    values: &'a BTreeMap<String, String>,
    asked: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Settings<'a> {
    /// The settings `values` of `component`, as [`crate::resolve()`] gave them.
    #[must_use]
    pub fn new(component: &'a Component, values: &'a BTreeMap<String, String>) -> Self {
        Self { component, values, asked: RefCell::default() }
    }

    /// The component's type, version and settings as one string, secrets included: everything its connector depends on.
    #[must_use]
    pub fn whole(&self) -> String {
        let Component { type_name, version, .. } = self.component;
        format!("{type_name} {version} {:?}", self.values)
    }

    /// The names that readers have asked for.
    #[must_use]
    pub fn asked(&self) -> Vec<&'static str> {
        self.asked.borrow().iter().copied().collect()
    }

    pub(crate) fn component(&self) -> &'a Component {
        self.component
    }

    /// The text of a setting; `None` when absent or empty.
    #[must_use]
    pub fn text(&self, name: &'static str) -> Option<&'a str> {
        self.asked.borrow_mut().insert(name);
        self.value(name)
    }

    pub(crate) fn value(&self, name: &str) -> Option<&'a str> {
        let entry = self.values.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        entry.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Whether a setting has a placeholder that gives each instance of the app another value.
    #[must_use]
    pub fn differs_by_instance(&self, name: &str) -> bool {
        let written = self.component.literal(name);
        written.is_some_and(|text| text.contains("{uuid}") || text.contains("{podName}"))
    }

    /// The text of a required setting.
    ///
    /// # Errors
    /// When the setting is absent or empty.
    pub fn required(&self, name: &'static str) -> Result<&'a str, Issue> {
        self.text(name).ok_or_else(|| {
            let component = self.component;
            let component_name = &component.head.name;
            let kind = &component.type_name;
            let message = format!("the component {component_name} ({kind}) needs the entry {name}");
            Issue::error(codes::MISSING_SETTING, component.origin.clone(), message)
        })
    }

    /// A boolean setting, as [`spellings::switch`] reads it.
    ///
    /// # Errors
    /// When the value is not a boolean.
    pub fn switch(&self, name: &'static str) -> Result<Option<bool>, Issue> {
        let Some(text) = self.text(name) else { return Ok(None) };
        spellings::switch(text).map(Some).map_err(|_| self.malformed(name, "true or false"))
    }

    /// A whole number within `range`.
    ///
    /// # Errors
    /// When the value is not an integer within `range`.
    pub fn integer(
        &self,
        name: &'static str,
        range: RangeInclusive<i64>,
    ) -> Result<Option<i64>, Issue> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let parsed = spellings::whole(text).ok().filter(|number| range.contains(number));
        let from = range.start();
        let to = range.end();
        let wanted = format!("a whole number between {from} and {to}");
        parsed.map(Some).ok_or_else(|| self.malformed(name, &wanted))
    }

    /// An issue about the setting `name`, for readers of settings that only a component's driver understands.
    #[must_use]
    pub fn malformed(&self, name: &str, wanted: &str) -> Issue {
        self.issue(codes::BAD_SETTING, name, &format!("needs {wanted}"))
    }

    /// An issue about a setting that may hold a secret, such as a connection string: its value is not shown.
    #[must_use]
    pub fn unusable(&self, name: &str, why: &str) -> Issue {
        let entry = self.component.entry(name);
        let origin = entry.map_or(&self.component.origin, |entry| &entry.origin).clone();
        let component_name = &self.component.head.name;
        let message = format!("{name} of the component {component_name} cannot be used: {why}");
        Issue::error(codes::BAD_SETTING, origin, message)
    }

    fn issue(&self, code: &'static Code, name: &str, what: &str) -> Issue {
        let entry = self.component.entry(name);
        let origin = entry.map_or(&self.component.origin, |entry| &entry.origin).clone();
        let shown = match entry.map(|entry| &entry.value) {
            Some(ValueSource::Literal(text)) => format!(", not \"{text}\""),
            // Values from a secret store or the environment stay out of messages.
            _ => String::new(),
        };
        let component_name = &self.component.head.name;
        Issue::error(
            code,
            origin,
            format!("{name} of the component {component_name} {what}{shown}"),
        )
    }

    /// A broker's topic scopes: which apps may publish and subscribe to which topics.
    ///
    /// # Errors
    /// When they are malformed.
    pub fn topic_scopes(&self) -> Result<TopicScopes, Issue> {
        let text = |name| self.text(name).unwrap_or_default();
        let malformed = |name, why| {
            self.issue(codes::BAD_TOPIC_SCOPES, name, &format!("is malformed: it {why}"))
        };
        let scopes = |name| parse_scopes(text(name)).map_err(|why| malformed(name, why));
        let topics =
            |name, denies| parse_topics(text(name), denies).map_err(|why| malformed(name, why));
        Ok(TopicScopes {
            publishing: scopes("publishingScopes")?,
            subscription: scopes("subscriptionScopes")?,
            allowed: topics("allowedTopics", false)?,
            protected: topics("protectedTopics", true)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Settings;
    use crate::{Body, Component, Issue, load::parse, resolve};
    use std::path::Path;

    fn component(entries: &[(&str, &str)]) -> Component {
        let mut source = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: c}\n\
                          spec:\n  type: pubsub.redis\n  metadata:\n"
            .to_owned();
        for (name, value) in entries {
            source.push_str(&format!("  - {{name: {name}, value: '{value}'}}\n"));
        }
        let (mut resources, _) = parse(Path::new("c.yaml"), source.as_bytes());
        let Body::Component(component) = resources.remove(0).body else { panic!("{source}") };
        *component
    }

    fn with<T>(entries: &[(&str, &str)], read: impl Fn(Settings<'_>) -> T) -> T {
        let component = component(entries);
        let (values, _) = resolve(&component, &|_, _, _| Err(String::new()), &|_| None);
        read(Settings::new(&component, &values))
    }

    fn describe_issue(issue: &Issue) -> String {
        format!("{}:{} {}", issue.origin.line, issue.origin.column, issue.message)
    }

    #[test]
    fn typed_values_and_their_errors() {
        let entries = [("Size", "12"), ("wait", "250"), ("on", "Yes"), ("bad", "x"), ("empty", "")];
        with(&entries, |settings| {
            assert_eq!(settings.integer("size", 0..=20), Ok(Some(12)));
            assert_eq!(settings.integer("none", 0..=20), Ok(None));
            assert_eq!(settings.text("WAIT"), Some("250"));
            assert_eq!(settings.switch("on"), Ok(Some(true)));
            assert_eq!(settings.switch("empty"), Ok(None));

            for issue in [
                settings.integer("size", 0..=11).unwrap_err(),
                settings.switch("bad").unwrap_err(),
                settings.required("empty").unwrap_err(),
            ] {
                assert!(issue.message.contains("component c"), "{issue}");
            }
            assert_eq!(
                describe_issue(&settings.integer("bad", 0..=1).unwrap_err()),
                "10:5 bad of the component c needs a whole number between 0 and 1, not \"x\""
            );
        });
    }

    #[test]
    fn brokers() {
        let scopes = with(&[("publishingScopes", "a=t")], |s| s.topic_scopes()).unwrap();
        assert!(scopes.can_publish("a", "t") && !scopes.can_publish("a", "u"));
        // A value from a secret store is seen only now.
        let component = component(&[("subscriptionScopes", "a=t")]);
        let values = [("subscriptionScopes".to_owned(), "a".to_owned())].into();
        let issue = Settings::new(&component, &values).topic_scopes().unwrap_err();
        assert_eq!((issue.code, issue.origin.line), ("OUTR-0131", 7));
    }
}
