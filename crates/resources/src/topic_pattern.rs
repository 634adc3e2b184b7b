//! Patterns of topic names, in the spellings of NATS, RabbitMQ and MQTT.

/// Whether a topic is meant as a pattern: `orders/#`, `orders/+/new`, `orders.*`.
#[must_use]
pub fn is_topic_pattern(topic: &str) -> bool {
    topic.ends_with('*') || topic.split(['/', '.']).any(is_wildcard)
}

fn is_wildcard(level: &str) -> bool {
    matches!(level, "*" | "#" | "+" | ">")
}

/// A valid pattern of topic names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPattern {
    text: String,
    separator: char,
}

/// Why a text is no pattern. The messages follow the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTopicPattern {
    /// `>` or `#` is followed by another level.
    #[error("is no valid pattern: > and # must be its last level")]
    LevelAfterRest,
    /// A wildcard shares its level with other characters.
    #[error(
        "is no valid pattern: a wildcard is a whole level or a * at the end, and in a pattern with / only / separates levels"
    )]
    PartOfLevel,
}

impl TopicPattern {
    /// Reads a text for which [`is_topic_pattern`] is true.
    ///
    /// # Errors
    /// If a wildcard is misplaced.
    pub fn parse(text: &str) -> Result<Self, InvalidTopicPattern> {
        let separator = if text.contains('/') { '/' } else { '.' };
        let mut levels = text.split(separator).peekable();
        while let Some(level) = levels.next() {
            let is_last = levels.peek().is_none();
            if matches!(level, ">" | "#") && !is_last {
                return Err(InvalidTopicPattern::LevelAfterRest);
            }
            if is_wildcard(level) {
                continue;
            }

            let literal = if is_last { level.strip_suffix('*').unwrap_or(level) } else { level };
            if literal.contains('*') || literal.split('.').any(is_wildcard) {
                return Err(InvalidTopicPattern::PartOfLevel);
            }
        }
        Ok(Self { text: text.to_owned(), separator })
    }

    /// The pattern as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// A text with which every matching name begins.
    #[must_use]
    pub fn prefix(&self) -> &str {
        let end = self.text.find(['*', '+', '>', '#']).unwrap_or(self.text.len());
        let (prefix, rest) = self.text.split_at(end);
        // `orders.#` also matches `orders`.
        if rest == "#" { prefix.trim_end_matches(self.separator) } else { prefix }
    }

    /// Whether `topic` is one of its topics.
    #[must_use]
    pub fn matches(&self, topic: &str) -> bool {
        // Such names are a broker's own, as Kafka's `__consumer_offsets` and the `$KV` subjects of NATS are.
        let is_internal = topic.starts_with(['_', '$']);
        if (is_internal && self.prefix().is_empty()) || is_topic_pattern(topic) {
            return false;
        }

        let mut levels = topic.split(self.separator);
        for wanted in self.text.split(self.separator) {
            match (wanted, levels.next()) {
                ("#", _) | (">", Some(_)) => return true,
                (_, None) => return false,
                ("*" | "+", Some(_)) => {}
                (_, Some(level)) => match wanted.strip_suffix('*') {
                    Some(start) => {
                        let has_more = level.len() > start.len() || levels.next().is_some();
                        return level.starts_with(start) && has_more;
                    }
                    None if level == wanted => {}
                    None => return false,
                },
            }
        }
        levels.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{InvalidTopicPattern, TopicPattern, is_topic_pattern};

    #[test]
    fn what_each_wildcard_matches() {
        for (text, matching, others) in [
            ("orders.*", "orders.eu orders.e/u", "orders orders.eu.paid orders/eu orders.*"),
            ("orders/+/paid", "orders/eu/paid orders/1.5/paid", "orders/paid orders/eu/paid/x"),
            ("orders.>", "orders.eu orders.eu.paid", "orders ordersx.eu"),
            ("orders/#", "orders orders/eu orders/eu/paid", "orders-eu"),
            ("orders-*", "orders-eu orders-eu.paid", "orders- orders x.orders-eu"),
            ("*.paid", "orders.paid", "_orders.paid paid"),
            (">", "a a.b", "__consumer_offsets $KV.bucket.key"),
            ("_own.*", "_own.a", "own.a"),
        ] {
            let pattern = TopicPattern::parse(text).unwrap();
            for topic in matching.split(' ') {
                assert!(pattern.matches(topic), "{text} {topic}");
                assert!(topic.starts_with(pattern.prefix()), "{text} {topic}");
            }
            for topic in others.split(' ') {
                assert!(!pattern.matches(topic), "{text} {topic}");
            }
        }
    }

    #[test]
    fn misplaced_wildcards_are_refused() {
        for (text, error) in [
            ("orders.#.paid", InvalidTopicPattern::LevelAfterRest),
            ("orders.>.paid", InvalidTopicPattern::LevelAfterRest),
            ("ord*.*", InvalidTopicPattern::PartOfLevel),
            ("orders.**", InvalidTopicPattern::PartOfLevel),
            ("shop/orders.>", InvalidTopicPattern::PartOfLevel),
        ] {
            assert_eq!(TopicPattern::parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn a_name_may_contain_the_characters_of_wildcards() {
        for name in ["orders", "orders/eu.v1", "c#", "a+b", "a*b"] {
            assert!(!is_topic_pattern(name), "{name}");
        }
    }
}
