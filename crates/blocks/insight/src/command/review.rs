//! `outrigger review`: mistakes of architecture in the observed traffic.

use crate::{api::http::GetReview, messages::RangeQuery, review::RULES};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_kernel::StorageName;
use outrigger_server::http::Operation;
use std::{process::ExitCode, time::Duration};

/// How long counts take at most to reach the store, with up to ten processes.
const COUNTS_DELAY: Duration = Duration::from_millis(2_600);

/// Find deep chains, chatty calls, shared stores, stacked retries and missing timeouts in the observed traffic.
///
/// Exits with 10 if there are findings, so that it can follow integration tests.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ReviewArgs {
    /// Use the traffic since this time, or of this long.
    #[arg(long, value_name = "TIME", default_value = "1h")]
    since: String,
    /// Accept the findings of a rule, for one app or for all.
    #[arg(long, value_name = "RULE[:APP]", value_parser = allowed, value_delimiter = ',')]
    allow: Vec<Allowance>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// One value of `--allow`.
#[derive(Clone, Debug)]
struct Allowance {
    rule: String,
    /// `None` for all apps.
    app: Option<StorageName>,
}

#[derive(Debug, thiserror::Error)]
#[error("the rules are {}", RULES.map(|(name, _)| name).join(", "))]
struct UnknownRule;

fn allowed(text: &str) -> Result<Allowance, UnknownRule> {
    let (rule, app) =
        text.trim().split_once(':').map_or((text.trim(), None), |(rule, app)| (rule, Some(app)));
    if RULES.iter().any(|(name, _)| *name == rule) {
        let app =
            app.map(|app| StorageName::from_text(app.strip_prefix("default/").unwrap_or(app)));
        return Ok(Allowance { rule: rule.to_owned(), app });
    }
    Err(UnknownRule)
}

pub(super) async fn run(args: ReviewArgs, context: Context) -> Outcome {
    let client = args.client_args.runtime.client(&context)?;
    let format = args.client_args.output.format();
    // The last requests of a test run must be in it.
    outrigger_kernel::World::sleep(&*context.world, COUNTS_DELAY).await;

    let query = RangeQuery { since: Some(args.since.clone()).into(), ..RangeQuery::default() };
    let mut review = GetReview::call(&client, []).query(&query).send("review").await?;
    if review.operations == 0 {
        let failure = Failure::new(
            "OUTR-0021",
            Exit::NotFound,
            format!("there is no traffic to review (--since {})", args.since),
        );
        return Err(failure
            .help("run the apps' usual work or their tests first, with a --history-size above 0"));
    }

    review.findings.retain(|finding| {
        !args.allow.iter().any(|Allowance { rule, app }| {
            *rule == finding.rule && app.as_ref().is_none_or(|app| app.as_str() == finding.app)
        })
    });
    if format == OutputFormat::Table {
        for same_rule in review.findings.chunk_by(|a, b| a.rule == b.rule) {
            for finding in same_rule {
                output::text(&format!("{}:{}  {}", finding.rule, finding.app, finding.evidence));
                finding
                    .trace_id
                    .iter()
                    .for_each(|id| output::line(&format!("    outrigger trace {id}")));
            }
            output::text(&format!("    {}", same_rule[0].remedy));
            output::line("");
        }

        let findings = review.findings.len();
        let operations = review.operations;
        let traces = review.traces;
        output::line(&format!(
            "Findings: {findings}, in {operations} operations and {traces} traces."
        ));
    } else {
        output::rows(format, &[Column("RULE", "rule")], &review.findings);
    }
    super::note_missing(&review.missing);
    Ok(if review.findings.is_empty() { ExitCode::SUCCESS } else { Exit::Problems.into() })
}
