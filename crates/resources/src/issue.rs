//! Diagnostics: what is wrong with a file, where, and what to do about it.
//!
//! Reading never stops at the first mistake: every reader takes what it can and reports the rest as [`Issue`]s, so that
//! one run shows everything there is to fix. An issue of [`Severity::Error`] means that its document was dropped;
//! anything milder means that the document is in use.

use crate::codes::Code;
use std::{fmt, path::Path, sync::Arc};

/// The severity of an [`Issue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Worth knowing; nothing is lost.
    Note,
    /// Something written in the file has no effect, or not the one its author may expect.
    Warning,
    /// The document cannot be used.
    Error,
}

/// A position in a file. Lines and columns count from 1; line 0 means the file as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The file as it was named to the loader.
    pub file: Arc<Path>,
    /// Line, from 1; 0 for the whole file.
    pub line: u32,
    /// Column in characters, from 1; 0 for the whole file.
    pub column: u32,
}

impl Origin {
    /// The file as a whole.
    #[must_use]
    pub fn file(file: &Path) -> Self {
        Self { file: file.into(), line: 0, column: 0 }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file.display())?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        Ok(())
    }
}

/// One diagnostic about a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// The severity.
    pub severity: Severity,
    /// Stable code, `OUTR-nnnn`; [`crate::codes::ALL`] explains it.
    pub code: &'static str,
    /// The position in the file.
    pub origin: Origin,
    /// A description of the problem that names the field or value.
    pub message: String,
    /// How to fix the problem.
    pub remedy: String,
}

impl Issue {
    /// An issue that carries the remedy of its code.
    pub(crate) fn new(
        severity: Severity,
        code: &'static Code,
        origin: Origin,
        message: impl Into<String>,
    ) -> Self {
        let remedy = code.remedy.into();
        let code = code.id;
        Self { severity, code, origin, message: printable(message.into()), remedy }
    }

    /// Sets the remedy to "Did you mean ...?", if there is a similar known name.
    #[must_use]
    pub(crate) fn did_you_mean(self, near: Option<&str>) -> Self {
        match near {
            Some(near) => self.remedy(format!("Did you mean {near}?")),
            None => self,
        }
    }

    /// An issue that drops its document.
    pub(crate) fn error(code: &'static Code, origin: Origin, message: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, origin, message)
    }

    /// The same issue with a remedy that fits the case better than the code's general one.
    #[must_use]
    pub(crate) fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }
}

/// Makes a message that quotes a file safe to print: hides passwords and keys, replaces control characters with blanks and truncates long text.
pub(crate) fn printable(message: String) -> String {
    const CHARACTERS_MAX: usize = 400;
    let message = masked(&message);
    if message.len() <= CHARACTERS_MAX && !message.contains(char::is_control) {
        return message;
    }
    let clean = message.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut short: String = clean.take(CHARACTERS_MAX).collect();
    if short.len() < message.len() {
        short.push_str("...");
    }
    short
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        })
    }
}

impl fmt::Display for Issue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} {}: {}", self.origin, self.severity, self.code, self.message)
    }
}

impl std::error::Error for Issue {}

/// `text` with stars in place of the logins in URLs, the passwords in connection strings and hexadecimal keys. Every character stays in its column.
pub(crate) fn masked(text: &str) -> String {
    /// The digits of the shortest encryption key, less a few for one that was cut off.
    const KEY_DIGITS_MIN: usize = 28;
    const PASSWORD: &str = "password=";
    let logins = text.split("://").skip(1).filter_map(|rest| {
        let url = rest.split([' ', '"']).next()?;
        Some(url.rsplit_once('@')?.0).filter(|login| login.contains(':'))
    });
    let keys = text
        .split(|c: char| !c.is_ascii_hexdigit())
        .filter(|digits| digits.len() >= KEY_DIGITS_MIN);
    let stars = |secret: &str| "*".repeat(secret.chars().count());
    let mut shown = logins
        .chain(keys)
        .fold(text.to_owned(), |text, secret| text.replace(secret, &stars(secret)));

    // A password may be an ordinary word, so it is replaced only where it stands.
    for rest in text.split(PASSWORD).skip(1) {
        let (quote, password) = match rest.strip_prefix('\'') {
            Some(quoted) => ("'", quoted.split('\'').next()),
            None => ("", rest.split([' ', '"', '\'']).next()),
        };
        let password = password.unwrap_or_default();
        let written = |password: &str| format!("{PASSWORD}{quote}{password}");
        shown = shown.replacen(&written(password), &written(&stars(password)), 1);
    }
    shown
}

#[cfg(test)]
#[test]
fn the_password_of_a_connection_string_is_masked() {
    for (text, shown) in [
        ("'user=shop password=shop'", "'user=shop password=****'"),
        ("password='p w' host=db", "password='***' host=db"),
    ] {
        assert_eq!(masked(text), shown);
    }
}
