//! Parsers for durations, sizes, booleans and other values, the same in files, on command lines, in requests and in
//! variables.
//!
//! | value | read |
//! |---|---|
//! | duration | `500ms`, `500 ms`, `5S`, `1h30m`, `7d`, `PT5S` |
//! | size | `4Mi`, `4 MB`, `65536` |
//! | switch | `true`, `yes`, `on`, `y`, `t`, `1` and their opposites, in any case |
//! | schedule | `*/15 * * * *`, `@every 5m`, `@daily` |
//! | glob | `order-*`, `v[1-3]` |
//! | share | `25`, `25%` |
//! | base64 | on one line or several |
//! | text | UTF-8 with or without a byte order mark, UTF-16 with one |

mod duration;
mod encoding;
mod glob;
mod schedule;
mod size;
mod typo;
pub mod url;

use base64::{Engine, prelude::BASE64_STANDARD};
pub use duration::{duration, duration_or};
pub use encoding::{NotText, text};
pub use glob::Glob;
pub use schedule::{Schedule, ScheduleError};
pub use size::size;
pub(crate) use typo::fold;
pub use typo::{is_slip, nearest};

/// Text that cannot be parsed as the expected value, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not {wanted}: {reason}")]
pub struct Misspelt {
    /// The invalid text.
    pub text: String,
    /// The expected kind of value: `a duration`.
    pub wanted: &'static str,
    /// Why the text is invalid.
    pub reason: &'static str,
}

impl Misspelt {
    fn new(text: &str, wanted: &'static str, reason: &'static str) -> Self {
        Self { text: text.into(), wanted, reason }
    }
}

/// Decodes base64. Line breaks are skipped, as in Go: the usual encoders wrap their output and end it with one.
#[must_use]
pub fn base64(text: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    let text = text.as_ref();
    let joined = || text.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect::<Vec<_>>();
    let decoded = BASE64_STANDARD.decode(text).ok();
    decoded.or_else(|| BASE64_STANDARD.decode(text.contains(&b'\n').then(joined)?).ok())
}

/// Reads `true` or `false` in the spellings that people use for them.
///
/// # Errors
/// [`Misspelt`] for anything else.
pub fn switch(text: &str) -> Result<bool, Misspelt> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "t" | "1" => Ok(true),
        "false" | "no" | "off" | "n" | "f" | "0" => Ok(false),
        _ => Err(Misspelt::new(text, "a switch", "write true or false")),
    }
}

/// Reads a whole number; underscores between digits are left out.
///
/// # Errors
/// [`Misspelt`] for anything else.
pub fn whole(text: &str) -> Result<i64, Misspelt> {
    let digits = text.trim().replace('_', "");
    digits.parse().map_err(|_| Misspelt::new(text, "a whole number", "write digits alone"))
}

/// Reads a share in percent, with or without its sign: `25%` and `25` are 25.
///
/// # Errors
/// [`Misspelt`] for anything else.
pub fn percent(text: &str) -> Result<f64, Misspelt> {
    let number = text.trim().trim_end_matches('%').trim_end();
    let number = number.parse::<f64>().ok().filter(|number| number.is_finite());
    number.ok_or_else(|| Misspelt::new(text, "a share", "write a number such as 25 or 25%"))
}

#[cfg(test)]
mod tests {
    use super::{percent, switch, whole};

    #[test]
    fn plain_values() {
        assert_eq!((switch("Yes"), switch(" OFF "), switch("t")), (Ok(true), Ok(false), Ok(true)));
        assert_eq!((whole(" 1_000 "), whole("-3")), (Ok(1000), Ok(-3)));
        assert_eq!((percent("25%"), percent("2.5 %"), percent("7")), (Ok(25.0), Ok(2.5), Ok(7.0)));
        assert!(switch("maybe").is_err() && whole("1.5").is_err() && percent("inf").is_err());
        assert_eq!(
            switch("maybe").unwrap_err().to_string(),
            "\"maybe\" is not a switch: write true or false"
        );
    }
}
