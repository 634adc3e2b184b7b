//! NATS errors as messages.

use std::error::Error;

/// An error with its causes.
pub(super) fn error_text(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let next_text = next.to_string();
        if !text.contains(&next_text) {
            text = format!("{text}: {next_text}");
        }
        cause = next.source();
    }
    // The client prints the description of a status as an `Option`.
    if let Some((before, rest)) = text.split_once("Some(\"") {
        text = format!("{before}{}", rest.replacen("\")", "", 1));
    }
    format!("NATS: {text}")
}

pub(super) fn no_stream(topic: &str) -> String {
    format!(
        "no stream keeps the subject {topic}: make one, for example with `nats stream add NAME --subjects {topic}`"
    )
}
