//! [`Fault`]: what is to go wrong, and with which interaction. It has a one-word form for `simulate --replay`.

use crate::{
    fault_kind::FaultKind,
    interaction::{INVOKE, Interaction, Kind},
};
use clap::ValueEnum;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use std::{fmt, num::NonZeroUsize, str::FromStr};

/// In the message of every error that is injected.
pub(crate) const INJECTED: &str = "ERR_TEST_FAULT";
/// What the one-word form escapes, so that a shell needs no quotes for it. A star becomes `@`.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b':').remove(b'*');

/// A fault for one interaction. An empty field matches any value, and `*` in a field any text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    #[serde(rename = "fault")]
    pub(crate) kind: FaultKind,
    #[serde(default)]
    pub(crate) from: String,
    #[serde(default)]
    pub(crate) to: String,
    #[serde(default)]
    pub(crate) operation: String,
    #[serde(default)]
    pub(crate) subject: String,
    #[serde(default)]
    pub(crate) cause: String,
    /// Which of the matching interactions gets it.
    #[serde(default = "first")]
    pub(crate) occurrence: NonZeroUsize,
}

fn first() -> NonZeroUsize {
    NonZeroUsize::MIN
}

impl Fault {
    pub(crate) fn matches(&self, interaction: &Interaction) -> bool {
        // A call passes two proxies. Unless it says otherwise, a fault is for the second, where the runtime's retries apply.
        let is_other_leg = interaction.kind == Kind::Invoke && self.operation != INVOKE;
        let lacks_process = self.kind.kills() && interaction.process.is_none();
        interaction.takes_faults()
            && !is_other_leg
            && !lacks_process
            && fits(&self.from, &interaction.from)
            && fits(&self.to, &interaction.to)
            && fits(&self.operation, &interaction.operation)
            && fits(&self.subject, &interaction.subject)
            && fits(&self.cause, &interaction.cause)
    }
}

/// Whether `text` fits `pattern`, which is empty for any text and has `*` for any part. No other character is special, since
/// patterns are made from users' keys.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern.is_empty() || pattern == text;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(inner) = text.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)) else {
        return false;
    };
    middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [&self.from, &self.to, &self.operation, &self.subject, &self.cause];
        let fields =
            fields.map(|field| utf8_percent_encode(field, ESCAPED).to_string().replace('*', "@"));
        write!(f, "{},{},{}", self.kind, fields.join(","), self.occurrence)
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "copy the word after --replay from a report; it is FAULT,FROM,TO,OPERATION,SUBJECT,CAUSE,OCCURRENCE"
)]
pub(crate) struct NotAFault;

impl FromStr for Fault {
    type Err = NotAFault;

    fn from_str(word: &str) -> Result<Self, NotAFault> {
        let decode = |field: &str| {
            percent_decode_str(&field.replace('@', "*")).decode_utf8_lossy().into_owned()
        };
        let fields = Vec::from_iter(word.trim().split(',').map(decode));
        let [kind, from, to, operation, subject, cause, occurrence] =
            <[String; 7]>::try_from(fields).map_err(|_| NotAFault)?;
        let kind = ValueEnum::from_str(&kind, true).map_err(|_| NotAFault)?;
        let occurrence = occurrence.parse().map_err(|_| NotAFault)?;
        Ok(Self { kind, from, to, operation, subject, cause, occurrence })
    }
}

#[cfg(test)]
mod tests {
    use super::{Fault, fits};

    #[test]
    fn only_a_star_is_special() {
        for (pattern, text) in
            [("", "a"), ("*", ""), ("a*", "a/b"), ("*b*d", "abcd"), ("[a]?", "[a]?")]
        {
            assert!(fits(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in [("a", "ab"), ("a*a", "a"), ("*c*b*", "abc"), ("?", "a")] {
            assert!(!fits(pattern, text), "{pattern} {text}");
        }
    }

    #[test]
    fn the_word_of_a_fault_needs_no_quotes_and_is_read_back() {
        let mut fault: Fault = "kill-after,pay,store,save,,/charge,2".parse().unwrap();
        fault.subject = "a b,c+d@e/*'$(x)\u{fc}".to_owned();
        let word = fault.to_string();
        assert!(
            word.chars().all(|it| it.is_ascii_alphanumeric() || "-,/%@".contains(it)),
            "{word}"
        );
        assert_eq!(word.parse::<Fault>().unwrap(), fault);
        assert!("7c1e".parse::<Fault>().is_err());
    }
}
