//! Reads the setting that limits topics: `orders: maxEvents=1000, whenFull=wait; clicks: maxAge=1h`.

use crate::{
    error::IllegalName,
    names::check_name,
    tables::limits::{TopicLimit, WhenFull},
};
use outrigger_kernel::whole_millis;
use outrigger_resources::spellings;
use std::{collections::BTreeSet, time::Duration};

const WAIT_DEFAULT: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(5 * 60);
/// Most topics of one setting. Each has a task, and watches in the store.
const TOPICS_MAX: usize = 1_000;

/// Why the setting cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitsError {
    #[error("{0:?} is not of the form `orders: maxEvents=1000, whenFull=wait`")]
    Form(String),
    #[error(transparent)]
    Name(#[from] IllegalName),
    #[error("{0:?} is not the name of one topic: give each topic a line of its own")]
    SeveralTopics(String),
    #[error("{0} is given twice")]
    Twice(String),
    #[error("{0:?} is none of maxEvents, maxSize, maxAge, whenFull and maxWait")]
    UnknownSetting(String),
    #[error("{name} needs {wanted}, not {value:?}")]
    Value { name: String, wanted: &'static str, value: String },
    #[error("the topic {0} needs at least one of maxEvents, maxSize and maxAge")]
    NoLimit(String),
    #[error("it has more than {TOPICS_MAX} topics")]
    TooMany,
}

/// The limits in `text`, which has a topic on each line or between semicolons.
pub(crate) fn parse(text: &str) -> Result<Vec<TopicLimit>, LimitsError> {
    let mut limits = Vec::<TopicLimit>::new();
    for line in text.split(['\n', ';']).map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let limit = parse_line(line)?;
        if limits.iter().any(|earlier| earlier.topic == limit.topic) {
            return Err(LimitsError::Twice(format!("the topic {}", limit.topic)));
        }
        if limits.len() == TOPICS_MAX {
            return Err(LimitsError::TooMany);
        }
        limits.push(limit);
    }
    Ok(limits)
}

fn parse_line(line: &str) -> Result<TopicLimit, LimitsError> {
    let malformed = || LimitsError::Form(line.to_owned());

    // The name of a topic may have colons too.
    let (head, _) = line.split_once('=').ok_or_else(malformed)?;
    let (topic, settings) = line.split_at(head.rfind(':').ok_or_else(malformed)?);
    let topic = topic.trim().trim_matches(['"', '\'']);
    check_name("topic", topic)?;
    if topic.contains(['*', ',']) || topic.contains(": ") || topic.starts_with("- ") {
        return Err(LimitsError::SeveralTopics(topic.to_owned()));
    }

    let mut limit = TopicLimit {
        topic: topic.to_owned(),
        wait_ms_max: whole_millis(WAIT_DEFAULT),
        ..TopicLimit::default()
    };
    let mut given = BTreeSet::new();
    let settings = settings.trim_start_matches(':').split(',');
    for setting in settings.filter(|setting| !setting.trim().is_empty()) {
        let (name, value) = setting.split_once('=').ok_or_else(malformed)?;
        let name = name.trim();
        if !given.insert(name.to_ascii_lowercase()) {
            return Err(LimitsError::Twice(format!("{name} of the topic {topic}")));
        }
        set(&mut limit, name, value.trim())?;
    }

    if limit.events_max.or(limit.bytes_max).or(limit.age_ms_max).is_none() {
        return Err(LimitsError::NoLimit(limit.topic));
    }
    Ok(limit)
}

fn set(limit: &mut TopicLimit, name: &str, value: &str) -> Result<(), LimitsError> {
    let wrong =
        |wanted| LimitsError::Value { name: name.to_owned(), wanted, value: value.to_owned() };
    // Zero is often meant as "no limit", and would refuse or drop everything.
    let positive = |number: Option<u64>, wanted| {
        number.filter(|number| *number > 0).ok_or_else(|| wrong(wanted))
    };
    let duration = spellings::duration(value).ok();

    match &*name.to_ascii_lowercase() {
        "maxevents" => {
            let events = value.replace('_', "").parse().ok();
            limit.events_max = Some(positive(events, "a whole number above zero")?);
        }
        "maxsize" => {
            let bytes = spellings::size(value).ok();
            limit.bytes_max = Some(positive(bytes, "a size above zero, such as 1Gi")?);
        }
        "maxage" => {
            let age_ms = duration.map(whole_millis);
            limit.age_ms_max = Some(positive(age_ms, "a duration above zero, such as 1h")?);
        }
        "maxwait" => {
            let wait_ms = duration.filter(|wait| *wait <= WAIT_MAX).map(whole_millis);
            limit.wait_ms_max = positive(wait_ms, "a duration above zero and up to 5m")?;
        }
        "whenfull" => limit.set_when_full(match &*value.to_ascii_lowercase() {
            "refuse" => WhenFull::Refuse,
            "wait" => WhenFull::Wait,
            "dropoldest" => WhenFull::DropOldest,
            _ => return Err(wrong("refuse, wait or dropOldest")),
        }),
        _ => return Err(LimitsError::UnknownSetting(name.to_owned())),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{WhenFull, parse};

    #[test]
    fn topics_are_on_lines_or_between_semicolons() {
        let text = "# busy\n eu:orders : maxEvents = 100_000, MaxSize=1Ki,\r\n\
                    b: maxAge=1m, whenFull=dropOldest; c:maxEvents=1,whenFull=wait,maxWait=2s;";
        let limits = parse(text).unwrap();
        let [a, b, c] = &limits[..] else { panic!("{limits:?}") };
        assert_eq!(
            (&*a.topic, a.events_max, a.bytes_max),
            ("eu:orders", Some(100_000), Some(1024))
        );
        assert_eq!((a.when_full(), a.wait_ms_max), (WhenFull::Refuse, 10_000));
        assert_eq!((b.age_ms_max, b.when_full()), (Some(60_000), WhenFull::DropOldest));
        assert_eq!((c.when_full(), c.wait_ms_max), (WhenFull::Wait, 2_000));
    }

    #[test]
    fn every_mistake_is_refused_with_its_cause() {
        for (text, cause) in [
            ("orders", "is not of the form"),
            ("orders=1000", "is not of the form"),
            ("orders: maxEvents=100,000", "is not of the form"),
            ("orders: maxEvent=5", "\"maxEvent\" is none of"),
            ("orders: maxEvents=0", "above zero"),
            ("orders: maxSize=much", "such as 1Gi"),
            ("orders: maxAge=5", "such as 1h"),
            ("orders: maxEvents=5, maxWait=1h", "up to 5m"),
            ("orders: maxEvents=5, whenFull=drop", "refuse, wait or dropOldest"),
            ("orders: maxEvents=5 carts: maxEvents=5", "a whole number"),
            ("orders: whenFull=wait", "needs at least one of"),
            ("orders: maxEvents=5, maxEvents=6", "given twice"),
            ("orders: maxEvents=5; orders: maxAge=1h", "given twice"),
            ("orders.*: maxEvents=5", "one topic"),
            ("orders, carts: maxEvents=5", "one topic"),
            ("orders: maxAge: 1h, maxEvents=5", "one topic"),
            (": maxEvents=5", "is empty"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
