//! MQTT's topic filters: the patterns that a broker matches itself. Section 4.7 of MQTT 3.1.1 has the rules.

/// A valid topic filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicFilter {
    text: String,
}

/// A pattern is not spelt as MQTT requires. The message follows the pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "is no pattern of MQTT: separate levels with /, and write + for one level or a final # for any number, as in orders/+/paid or orders/#"
)]
pub struct InvalidTopicFilter;

impl TopicFilter {
    /// Reads a text for which [`is_topic_pattern`](crate::is_topic_pattern) is true.
    ///
    /// # Errors
    /// If a wildcard is misplaced, or is that of another broker. MQTT would take the latter for a name, and deliver nothing.
    pub fn parse(text: &str) -> Result<Self, InvalidTopicFilter> {
        let mut levels = without_sharing(text).split('/').peekable();
        while let Some(level) = levels.next() {
            let is_valid = match level {
                "+" => true,
                "#" => levels.peek().is_none(),
                name => !name.contains(['+', '#']) && !crate::is_topic_pattern(name),
            };
            if !is_valid {
                return Err(InvalidTopicFilter);
            }
        }
        Ok(Self { text: text.to_owned() })
    }

    /// The filter as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the broker sends it the messages of `topic`.
    #[must_use]
    pub fn matches(&self, topic: &str) -> bool {
        let filter = without_sharing(&self.text);
        if topic.starts_with('$') && filter.starts_with(['+', '#']) {
            return false;
        }

        let mut levels = topic.split('/');
        for wanted in filter.split('/') {
            match (wanted, levels.next()) {
                ("#", _) => return true,
                ("+", Some(_)) => {}
                (name, Some(level)) if name == level => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }
}

/// The filter of a shared subscription, which begins with `$share/GROUP/`, or with `$queue/` in EMQX.
fn without_sharing(text: &str) -> &str {
    match text.strip_prefix("$share/").and_then(|rest| rest.split_once('/')) {
        Some((_group, filter)) => filter,
        None => text.strip_prefix("$queue/").unwrap_or(text),
    }
}

#[cfg(test)]
mod tests {
    use super::{InvalidTopicFilter, TopicFilter};

    #[test]
    fn what_each_wildcard_matches() {
        for (text, matching, others) in [
            ("a/+", "a/b a/ a/1.5", "a a/b/c b/b"),
            ("a/#", "a a/b a/b/c", "ab"),
            ("+", "a a.b _a", "a/b $SYS"),
            ("#", "a/b _a", "$SYS/uptime"),
            ("$SYS/#", "$SYS/uptime", "a"),
            ("$share/shop/a/+", "a/b", "shop/a/b"),
            ("$queue/a/+", "a/b", "a"),
        ] {
            let filter = TopicFilter::parse(text).unwrap();
            for topic in matching.split(' ') {
                assert!(filter.matches(topic), "{text} {topic}");
            }
            for topic in others.split(' ') {
                assert!(!filter.matches(topic), "{text} {topic}");
            }
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        for text in ["a.*", "a.#", "a.>", "a/*", "a/>", "a-*", "a/#/b", "c#/+", "a/*/#"] {
            assert_eq!(TopicFilter::parse(text), Err(InvalidTopicFilter), "{text}");
        }
    }
}
