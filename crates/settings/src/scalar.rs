//! Validation and parsing of setting values. They are spelt as everywhere else: [`spellings`].

use crate::catalogue::{Setting, ValueType};
use outrigger_resources::spellings;
use std::time::Duration;

/// Words for log levels, and the level that each means here.
const LEVELS: [(&str, &str); 9] = [
    ("trace", "trace"),
    ("debug", "debug"),
    ("info", "info"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("error", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("off", "off"),
];

/// The value of `limits.body-size` that lifts the limit.
const NO_LIMIT: &str = "-1";

/// What a setting would have accepted in place of a wrong value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Expected {
    #[error("it must be true or false")]
    Switch,
    #[error("it must be a whole number")]
    Number,
    #[error("it must be a size such as 4Mi, 64Ki or 65536")]
    Size,
    #[error("a port is at most 65535")]
    Port,
    #[error("{reason}; write 5, 500ms or 1m30s")]
    Duration { reason: &'static str },
    #[error("it must be between {least} and {most}")]
    Between { least: &'static str, most: &'static str },
    #[error("it must be debug, info, warn or error")]
    Level,
    #[error("it must be one of {}", .0.join(", "))]
    OneOf(&'static [&'static str]),
}

impl Setting {
    /// What `text` stands for, if it is one of the zero or negative values to which Dapr gives a meaning of its own.
    pub(crate) fn special(&self, text: &str) -> Option<&'static str> {
        let magnitude = text.trim().strip_prefix('-');
        let is_negative = magnitude.is_some();
        let magnitude = magnitude.unwrap_or(text);
        let is_zero = match self.value_type {
            ValueType::Bytes => spellings::size(magnitude).ok()? == 0,
            ValueType::Seconds | ValueType::Millis => self.duration(magnitude).ok()?.is_zero(),
            _ => return None,
        };
        match self.key {
            "limits.body-size" if is_negative || is_zero => Some(NO_LIMIT),
            "limits.header-size" | "shutdown.grace" if is_negative => self.default,
            "app.health.interval" | "app.health.timeout" | "reload.interval"
                if is_negative || is_zero =>
            {
                self.default
            }
            "shutdown.block" | "bindings.options-timeout" if is_negative => Some("0"),
            _ => None,
        }
    }

    /// Validates `text`. Empty text is always valid, and unsets the setting.
    pub(crate) fn check(&self, text: &str) -> Result<(), Expected> {
        if text.is_empty() {
            return Ok(());
        }
        match self.value_type {
            ValueType::Text | ValueType::Path | ValueType::List => Ok(()),
            ValueType::Switch => spellings::switch(text).map(drop).map_err(|_| Expected::Switch),
            ValueType::Number => {
                let value = number(text)?;
                let Some((least, most)) = self.bounds else { return Ok(()) };
                let within = number(least)? <= value && value <= number(most)?;
                if within { Ok(()) } else { Err(Expected::Between { least, most }) }
            }
            ValueType::Bytes if text.trim().starts_with('-') => Err(Expected::Size),
            ValueType::Bytes => spellings::size(text).map(drop).map_err(|_| Expected::Size),
            ValueType::Port => match number(text)? {
                ..=65_535 => Ok(()),
                _ => Err(Expected::Port),
            },
            ValueType::Seconds | ValueType::Millis => {
                let time = self.duration(text)?;
                let bounds = self.bounds;
                let Some((least, most)) = bounds else { return Ok(()) };
                let within = self.duration(least)? <= time && time <= self.duration(most)?;
                if within { Ok(()) } else { Err(Expected::Between { least, most }) }
            }
            // A filter by module.
            ValueType::Level if text.contains([',', '=']) => Ok(()),
            ValueType::Level | ValueType::OneOf(_) if self.word(text).is_some() => Ok(()),
            ValueType::Level => Err(Expected::Level),
            ValueType::OneOf(words) => Err(Expected::OneOf(words)),
        }
    }

    /// The canonical form of `text`, for settings with a fixed set of words. Case is ignored.
    pub(crate) fn word(&self, text: &str) -> Option<&'static str> {
        let is_meant = |word: &str| word.eq_ignore_ascii_case(text.trim());
        match self.value_type {
            ValueType::OneOf(words) => words.iter().copied().find(|word| is_meant(word)),
            ValueType::Level => {
                LEVELS.iter().find(|(word, _)| is_meant(word)).map(|(_, level)| *level)
            }
            _ => None,
        }
    }

    /// Parses a duration; a plain number is in the setting's unit.
    pub(crate) fn duration(&self, text: &str) -> Result<Duration, Expected> {
        let millis = self.value_type == ValueType::Millis;
        let unit = if millis { Duration::from_millis(1) } else { Duration::from_secs(1) };
        spellings::duration_or(text, unit).map_err(|bad| Expected::Duration { reason: bad.reason })
    }
}

fn number(text: &str) -> Result<i64, Expected> {
    spellings::whole(text).map_err(|_| Expected::Number)
}

#[cfg(test)]
mod tests {
    use crate::{Layers, Origin, row};
    use std::time::Duration;

    #[test]
    fn sizes_and_words() {
        let size = row("limits.body-size");
        assert!(size.check("4 MB").is_ok() && size.check("65536").is_ok());
        for bad in ["Mi", "4 parsecs", "-1", "99999999999999999999"] {
            assert!(size.check(bad).is_err(), "{bad}");
        }

        let mut layers = Layers::default();
        for (key, given, expected) in [
            ("log.level", "Warning", "warn"),
            ("log.level", "info,h2=debug", "info,h2=debug"),
            ("app.protocol", "GRPC", "grpc"),
        ] {
            layers.set(row(key), vec![given.to_owned()], Origin::Flag("x".into())).unwrap();
            assert_eq!(layers.text(key), Some(expected));
        }
        assert!(row("log.level").check("loud").is_err());
    }

    #[test]
    fn zero_and_negative_values_mean_what_they_mean_to_dapr() {
        let with = |key, value: &str| {
            let mut layers = Layers::default();
            layers.set(row(key), vec![value.to_owned()], Origin::Flag("x".into())).map(|()| layers)
        };
        for value in ["-1", "0", "0Mi"] {
            assert_eq!(
                with("limits.body-size", value).unwrap().bytes("limits.body-size"),
                Some(u64::MAX)
            );
        }

        assert_eq!(
            with("limits.header-size", "-1").unwrap().bytes("limits.header-size"),
            Some(4096)
        );

        for (key, value, millis) in [
            ("shutdown.grace", "-1", 5_000),
            ("shutdown.grace", "0", 0),
            ("shutdown.block", "-1s", 0),
            ("app.health.interval", "0", 5_000),
            ("app.health.timeout", "0", 500),
            ("app.health.timeout", "-1", 500),
            ("reload.interval", "0s", 60_000),
        ] {
            let time = with(key, value).unwrap().duration(key);
            assert_eq!(time, Some(Duration::from_millis(millis)), "{key}={value}");
        }
        for (key, value) in
            [("limits.body-memory", "-1"), ("limits.body-size", "-x"), ("calls.timeout", "-1")]
        {
            assert!(with(key, value).is_err(), "{key}={value}");
        }
    }

    #[test]
    fn durations() {
        let seconds = row("shutdown.grace");
        let millis = row("app.health.timeout");
        assert_eq!(seconds.duration("5"), Ok(Duration::from_secs(5)));
        assert_eq!(millis.duration("5"), Ok(Duration::from_millis(5)));
        assert_eq!(millis.duration("1m30s"), Ok(Duration::from_secs(90)));
        assert!(seconds.duration("soon").is_err());
        assert!(
            row("calls.timeout").check("0").is_err() && row("calls.timeout").check("1ms").is_ok()
        );
    }

    #[test]
    fn ports_may_be_negative_for_none_but_not_too_large() {
        let port = row("http.port");
        assert!(port.check("-1").is_ok() && port.check("0").is_ok());
        assert!(port.check("65536").is_err());
    }
}
