//! The lines that Dapr's CLI prints, word for word and on the streams where tutorials and scripts look for them.
//!
//! Printed only when the binary is called `dapr`; other messages for the user go to standard error.

use std::io::Write;

/// The kind of a line, shown as a symbol before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Something worked.
    Success,
    /// Information.
    Info,
    /// A warning.
    Warning,
    /// A failure: the only kind that goes to standard error.
    Failure,
}

/// Prints a line.
pub fn print(mark: Mark, text: &str) {
    let line = line(mark, text);
    drop(match mark {
        Mark::Failure => std::io::stderr().lock().write_all(line.as_bytes()),
        _ => std::io::stdout().lock().write_all(line.as_bytes()),
    });
}

fn line(mark: Mark, text: &str) -> String {
    let mark = match mark {
        Mark::Success => "\u{2705}",
        Mark::Info => "\u{2139}\u{fe0f}",
        Mark::Warning => "\u{26a0}",
        Mark::Failure => "\u{274c}",
    };
    format!("{mark}  {text}\n")
}

/// Reports that an app's sidecar has exited, and the app too unless it had already `ended` by itself.
pub fn exited(ended: bool) {
    print(Mark::Success, "Exited Dapr successfully");
    if !ended {
        print(Mark::Success, "Exited App successfully");
    }
}

#[cfg(test)]
mod tests {
    use super::{Mark, line};

    #[test]
    fn lines_match_the_output_that_tutorials_expect() {
        let exited = line(Mark::Success, "Exited Dapr successfully");
        assert_eq!(exited, "\u{2705}  Exited Dapr successfully\n");
        assert_eq!(line(Mark::Info, "x"), "\u{2139}\u{fe0f}  x\n");
        assert_eq!(line(Mark::Warning, "x"), "\u{26a0}  x\n");
    }
}
