//! The result of a simulation as JUnit XML, with a test case for each run that had faults.

use super::{
    report,
    results::{Results, Verdict},
};
use outrigger_command::failure::Failure;
use std::{
    fs::{self, File},
    io,
    path::Path,
};

/// Creates the file, and its folder.
pub(super) fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create(path)
}

/// `error` is why the simulation has not run to its end.
pub(super) fn xml(results: &Results, error: Option<&Failure>) -> String {
    let mut cases = Vec::new();
    let mut add = |name: &str, seconds: f64, inner: String| {
        cases.push(format!(r#"    <testcase classname="simulate" name="{}" time="{seconds:.3}">{inner}</testcase>"#, escaped(name)));
    };
    let mut failures = 0;
    let mut skipped = results.untried.len();
    for trial in &results.trials {
        let inner = match trial.verdict {
            Verdict::Passed => String::new(),
            Verdict::NotReached => {
                skipped += 1;
                element("skipped", "the interaction was not reached")
            }
            Verdict::Failed(finding) => {
                failures += 1;
                element("failure", &report::describe(&results.findings[finding]))
            }
        };

        let name = if trial.faults.is_empty() {
            "without faults".to_owned()
        } else {
            report::replay_word(&trial.faults)
        };
        add(&name, trial.took.as_secs_f64(), inner);
    }

    for fault in &results.untried {
        add(&fault.to_string(), 0.0, element("skipped", "the search ended before this fault"));
    }
    if let Some(error) = error {
        add("the simulation", 0.0, element("error", &error.to_string()));
    }

    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites>
  <testsuite name="outrigger simulate" tests="{}" failures="{failures}" errors="{}" skipped="{skipped}" time="{:.3}">
{}
  </testsuite>
</testsuites>
"#,
        cases.len(),
        usize::from(error.is_some()),
        results.took.as_secs_f64(),
        cases.join("\n"),
    )
}

fn element(name: &str, text: &str) -> String {
    format!(
        r#"<{name} message="{}">{}</{name}>"#,
        escaped(text.lines().next().unwrap_or_default()),
        escaped(text)
    )
}

/// Also leaves out what XML cannot hold, such as the escape character of a coloured output.
fn escaped(text: &str) -> String {
    let is_legal =
        |character: &char| matches!(character, '\t' | '\n' | ' '..='\u{fffd}' | '\u{10000}'..);
    let text: String = text.chars().filter(is_legal).collect();
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
#[test]
fn the_output_of_a_check_stays_text() {
    assert_eq!(
        element("failure", "\"a\" <b>\n&\x1b\0]]>"),
        "<failure message=\"&quot;a&quot; &lt;b&gt;\">&quot;a&quot; &lt;b&gt;\n&amp;]]&gt;</failure>"
    );
}
