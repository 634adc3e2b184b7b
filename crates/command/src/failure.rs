//! Error reports of commands: what, where, why, what to do, a stable code and an exit code.
//!
//! Every failure that a user can cause has a code `OUTR-nnnn` with a page in the binary (`outrigger explain`). Codes are
//! never reused for another meaning.

use outrigger_resources::{Issue, Origin, Severity, excerpt, spellings};
use std::{fmt, fs, process::ExitCode};

/// Exit codes, one for each way in which a caller may react; scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The operation failed.
    Failed,
    /// The command line or the settings are wrong.
    Usage,
    /// The named resource does not exist.
    NotFound,
    /// A condition did not hold: etag, exists already, held by another.
    Conflict,
    /// Not allowed.
    Forbidden,
    /// The runtime or store is unreachable.
    Unavailable,
    /// A timeout expired.
    Timeout,
    /// `doctor` or `check` found problems.
    Problems,
    /// A bug in this program.
    Internal,
    /// The store failed at run time: a broken or full disk.
    StoreFailed,
    /// Ended by SIGINT.
    Interrupted,
    /// Ended by SIGTERM before it was ready to drain.
    Terminated,
    /// The code of the app that `run -- command` ran.
    App(u8),
}

impl Exit {
    /// The number.
    pub fn code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Conflict => 4,
            Self::Forbidden => 5,
            Self::Unavailable => 6,
            Self::Timeout => 7,
            Self::Problems => 10,
            Self::Internal => 70,
            Self::StoreFailed => 74,
            Self::Interrupted => 130,
            Self::Terminated => 143,
            Self::App(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// A failure as the user sees it. Boxed inside, so that results stay small.
#[derive(Debug)]
pub struct Failure(Box<Report>);

#[derive(Debug)]
struct Report {
    code: &'static str,
    exit: Exit,
    what: String,
    location: Option<String>,
    /// The place in a file whose line is shown, and the index of that line among the reasons.
    shown: Option<(Origin, usize)>,
    why: Vec<String>,
    help: Vec<String>,
}

impl Failure {
    /// A failure with its stable code, its exit code and a one-sentence message.
    pub fn new(code: &'static str, exit: Exit, what: impl Into<String>) -> Self {
        Self(Box::new(Report {
            code,
            exit,
            what: what.into(),
            location: None,
            shown: None,
            why: Vec::new(),
            help: Vec::new(),
        }))
    }

    /// An internal error: a bug in this program.
    pub fn internal(what: impl Into<String>) -> Self {
        Self::new("OUTR-0070", Exit::Internal, what)
    }

    /// Sets the location: a file and line, a flag, or a variable.
    pub fn at(mut self, location: impl fmt::Display) -> Self {
        self.0.location = Some(location.to_string());
        self
    }

    /// Adds a cause, outermost first.
    pub fn why(mut self, reason: impl fmt::Display) -> Self {
        self.0.why.push(reason.to_string());
        self
    }

    /// Adds a remedy.
    pub fn help(mut self, advice: impl Into<String>) -> Self {
        self.0.help.push(advice.into());
        self
    }

    /// Adds the source line of `origin`, with a caret below it.
    pub fn shown(mut self, origin: &Origin) -> Self {
        let Some(lines) = excerpt(origin, &source(origin)) else { return self };
        self.0.shown = Some((origin.clone(), self.0.why.len()));
        self.why(lines)
    }

    /// The same as an error about a file: at the line that is [shown](Self::shown), or else at `otherwise`.
    pub fn into_issue(self, otherwise: &Origin) -> Issue {
        let Report { code, what, shown, mut why, help, .. } = *self.0;
        let mut origin = otherwise.clone();
        if let Some((shown, index)) = shown {
            origin = shown;
            why.remove(index);
        }

        why.insert(0, what);
        Issue {
            severity: Severity::Error,
            code,
            origin,
            message: why.join(": "),
            remedy: help.join("; "),
        }
    }

    /// The stable code.
    pub fn code(&self) -> &'static str {
        self.0.code
    }

    /// The exit code for the process.
    pub fn exit(&self) -> Exit {
        self.0.exit
    }

    /// The location, if it has one.
    pub fn location(&self) -> Option<&str> {
        self.0.location.as_deref()
    }

    /// The one-sentence message.
    pub fn what(&self) -> &str {
        &self.0.what
    }
}

impl From<&Issue> for Failure {
    fn from(issue: &Issue) -> Self {
        let failure = Self::new(issue.code, Exit::Usage, issue.message.clone()).at(&issue.origin);
        let failure = failure.shown(&issue.origin);
        if issue.remedy.is_empty() { failure } else { failure.help(issue.remedy.clone()) }
    }
}

impl From<Issue> for Failure {
    fn from(issue: Issue) -> Self {
        Self::from(&issue)
    }
}

/// The text of the file of `origin`, decoded lossily; empty if it cannot be read.
#[must_use]
pub fn source(origin: &Origin) -> String {
    let bytes = fs::read(&origin.file).unwrap_or_default();
    let text = spellings::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    text.into_owned()
}

impl fmt::Display for Failure {
    /// The report, over several lines.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { code, what, location, why, help, .. } = &*self.0;
        write!(f, "error[{code}]: {what}")?;
        if let Some(location) = location {
            write!(f, "\n  where: {location}")?;
        }
        for reason in why {
            write!(f, "\n  why:   {}", reason.replace('\n', "\n         "))?;
        }
        for advice in help {
            write!(f, "\n  help:  {}", advice.replace('\n', "\n         "))?;
        }
        write!(f, "\n  more:  outrigger explain {code}")
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::{Exit, Failure};

    #[test]
    fn a_report_has_message_location_cause_and_help_in_order() {
        let failure = Failure::new("OUTR-0004", Exit::Failed, "port 3500 is in use")
            .at("--dapr-http-port")
            .why("process 17 (python3) listens there")
            .help("choose another with --dapr-http-port");
        let expected = "error[OUTR-0004]: port 3500 is in use\n  where: --dapr-http-port\n  why:   process 17 \
                        (python3) listens there\n  help:  choose another with --dapr-http-port\n  more:  outrigger \
                        explain OUTR-0004";
        assert_eq!(failure.to_string(), expected);
    }
}
