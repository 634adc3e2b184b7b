//! `outrigger explain CODE`: the page of an error code, of the program or of its API, offline. With a component type,
//! the metadata keys of that type. With `api-errors` or `metrics`, the table of those.

use crate::error_pages;
use outrigger_command::{
    Outcome,
    failure::{Exit, Failure},
    output,
};
use outrigger_connectors::metadata;
use outrigger_identity::Refused;
use outrigger_node::BLOCKS;
use outrigger_server::{errors::Entry, metrics::Declared};
use std::{collections::BTreeSet, process::ExitCode};

/// Explain an error code, or the metadata of a component type.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ExplainArgs {
    /// The code, such as OUTR-0004 or ERR_DIRECT_INVOKE; a type, such as state.redis; or `metadata`, `api-errors` or
    /// `metrics` for a table of all those. All codes of the program when left out.
    code: Option<String>,
}

pub(super) fn run(args: &ExplainArgs) -> Outcome {
    let Some(requested) = &args.code else {
        for page in error_pages::all() {
            output::line(&format!("{}  {}", page.id, page.title));
        }
        return Ok(ExitCode::SUCCESS);
    };
    if let Some(page) =
        table(requested).or_else(|| metadata::page((requested != "metadata").then_some(requested)))
    {
        output::line(page.trim_end());
        return Ok(ExitCode::SUCCESS);
    }

    let code = requested.to_ascii_uppercase();
    if let Some(page) = api_page(&code).or_else(|| identity_page(&code)) {
        output::line(&page);
        return Ok(ExitCode::SUCCESS);
    }

    let number = requested.to_ascii_uppercase();
    let number = number.strip_prefix("OUTR-").unwrap_or(&number);
    let code = format!("OUTR-{number:0>4}");
    let page = error_pages::all().into_iter().find(|page| page.id == code).ok_or_else(|| {
        Failure::new("OUTR-0022", Exit::NotFound, format!("there is no code {requested}"))
            .help("`outrigger explain` lists the program's error codes; the API's codes begin with ERR_ or DAPR_")
    })?;
    output::line(&format!(
        "{}: {}\n\nCause\n  {}\n\nRemedy\n  {}",
        page.id, page.title, page.cause, page.remedy
    ));
    Ok(ExitCode::SUCCESS)
}

/// The table of the blocks' error codes or metrics, in Markdown.
fn table(name: &str) -> Option<String> {
    let blocks = BLOCKS.descriptions();
    let (head, rows): (_, BTreeSet<String>) = match name {
        "state-features" => return Some(outrigger_node::state_features::table()),
        "api-errors" => {
            let row = |entry: &&Entry| {
                format!(
                    "| `{}` | {} | {:?} | {} |\n",
                    entry.code, entry.http, entry.grpc, entry.remedy
                )
            };
            (
                "code | HTTP | gRPC | what to do",
                blocks.flat_map(|block| block.errors).map(row).collect(),
            )
        }
        "metrics" => {
            let row = |metric: &Declared| {
                format!(
                    "| `{}` | {} | {} | {} |\n",
                    metric.name,
                    metric.kind,
                    metric.labels.join(", "),
                    metric.help
                )
            };
            (
                "metric | type | labels | what",
                blocks
                    .flat_map(|block| block.metrics.iter().chain(block.gauges))
                    .map(row)
                    .collect(),
            )
        }
        _ => return None,
    };
    Some(format!("| {head} |\n|---|---|---|---|\n{}", String::from_iter(rows)))
}

/// The page for an error code or reason of the API. A code may have several causes, each with its own status.
fn api_page(code: &str) -> Option<String> {
    let matching = BLOCKS
        .descriptions()
        .flat_map(|block| block.errors)
        .filter(|entry| entry.code == code || entry.reason == code);
    let mut lines: Vec<String> = Vec::new();
    for entry in matching {
        let remedy = if entry.remedy.is_empty() { "See the message." } else { entry.remedy };
        let line = format!("  {} over HTTP, {:?} over gRPC: {remedy}", entry.http, entry.grpc);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    let what = "an error code of the API";
    (!lines.is_empty()).then(|| format!("{code}: {what}\n\nRemedy\n{}", lines.join("\n")))
}

/// The page for a code with which another host, or its certificate, is rejected.
fn identity_page(code: &str) -> Option<String> {
    let remedy = match code {
        "ERR_IDENTITY_NO_AUTHORITY" => {
            "name the host that has the authority: `outrigger ca init` made it there"
        }
        "ERR_IDENTITY_UNAVAILABLE" => {
            "try again; the log of the host with the authority has the reason"
        }
        _ => Refused::remedy_of(code)?,
    };
    Some(format!(
        "{code}: an error code for a host that failed to authenticate\n\nRemedy\n  {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use super::{BLOCKS, api_page, identity_page};

    #[test]
    fn every_documented_code_of_identities_has_a_page() {
        let page = include_str!("../../../../docs/reference/identity.md");
        let (_, codes) = page.split_once("## Codes").unwrap();
        let words = codes.split('`').filter(|word| word.contains('_'));
        let codes: Vec<String> = words
            .map(|word| word.replace("ERR_IDENTITY", ""))
            .map(|rest| format!("ERR_IDENTITY{rest}"))
            .collect();
        assert!(codes.len() > 20, "{codes:?}");
        for code in codes {
            assert!(identity_page(&code).is_some(), "{code}");
        }
    }

    #[test]
    fn every_code_of_the_api_has_a_page() {
        for entry in BLOCKS.descriptions().flat_map(|block| block.errors) {
            for code in [entry.code, entry.reason].into_iter().filter(|code| !code.is_empty()) {
                assert!(api_page(code).is_some_and(|page| page.contains(entry.remedy)), "{code}");
            }
        }
        assert_eq!(api_page("ERR_NONE"), None);
    }
}
