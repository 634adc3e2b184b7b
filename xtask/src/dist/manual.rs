//! The manual page, from the help of every command.

use crate::docs::{ask, commands};
use anyhow::Result;
use std::path::Path;

/// The page `outrigger(1)`, in roff.
pub(super) fn page(binary: &Path) -> Result<String> {
    let version = env!("CARGO_PKG_VERSION");
    let mut page = format!(
        ".TH OUTRIGGER 1 \"\" \"outrigger {version}\"\n.SH NAME\noutrigger \\- calls, state, events and workflows for services\n"
    );
    add(binary, &[], &mut page)?;
    page.push_str(".SH SEE ALSO\nThe manual in share/doc/outrigger, beside this page's folder.\n");
    Ok(page)
}

/// Adds the help of `command` and of its subcommands.
fn add(binary: &Path, command: &[&str], page: &mut String) -> Result<()> {
    let help = ask(binary, &[command, &["-h"]].concat())?;
    let heading = match command {
        [] => ".SH DESCRIPTION".to_owned(),
        _ => format!(".SS outrigger {}", command.join(" ")),
    };
    page.push_str(&format!("{heading}\n.nf\n{}.fi\n", escaped(&help)));
    if command.is_empty() {
        page.push_str(".SH COMMANDS\n");
    }
    commands(&help)
        .into_iter()
        .try_for_each(|below| add(binary, &[command, &[below]].concat(), page))
}

/// `text` as lines in which roff finds no request and no escape.
fn escaped(text: &str) -> String {
    let line = |line: &str| format!("\\&{}\n", line.replace('\\', "\\e").replace('-', "\\-"));
    text.trim().lines().map(line).collect()
}

#[cfg(test)]
#[test]
fn help_stays_text() {
    assert_eq!(escaped(".a \\n\n--b\n"), "\\&.a \\en\n\\&\\-\\-b\n");
}
