//! Starts a batch for a command that names several instances or a filter, once the user has agreed.

use super::{
    batch::{follow, how_to_follow, note_each},
    conventions::{operator, usage},
    filter::Search,
};
use crate::{
    api::{
        batches::{
            BatchQuery, CountWorkflowBatch, StartWorkflowBatch,
            messages::{BatchBody, BatchCount},
        },
        search::Filtered,
    },
    batch::{BatchError, Verb},
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
    signals::Signals,
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use std::{
    io::{IsTerminal, Write, stderr, stdin},
    process::ExitCode,
};

// The flags with which a command acts on many instances. A doc comment here would replace the help of the commands that flatten it.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Many {
    #[command(flatten)]
    pub(super) search: Search,
    /// All instances to which the action applies. Without a terminal, this also stands for --yes.
    #[arg(long)]
    pub(super) all: bool,
    /// Do not ask before acting on the instances that match.
    #[arg(long, short = 'y')]
    yes: bool,
    /// Only count the instances.
    #[arg(long)]
    dry_run: bool,
    /// Instances per second [default: as many as leave room for other work].
    #[arg(long, value_name = "COUNT")]
    rate: Option<f64>,
    /// Print the id of the batch, and do not wait for its end.
    #[arg(long)]
    no_wait: bool,
}

/// What a batch does with each instance.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) query: BatchQuery,
    pub(super) body: BatchBody,
}

impl Many {
    /// Whether a filter or `--all` selects the instances.
    pub(super) fn selects(&self) -> bool {
        self.all || !self.search.is_empty()
    }

    /// Whether a flag other than `--all` is given.
    pub(super) fn needs_batch(&self) -> bool {
        !self.search.is_empty() || self.yes || self.dry_run || self.rate.is_some() || self.no_wait
    }

    /// The id, if the command is about one instance and needs no batch.
    pub(super) fn single<'a>(&self, ids: &'a [String]) -> Option<&'a str> {
        match ids {
            [id] if !self.selects() && !self.dry_run && !self.no_wait => Some(id),
            _ => None,
        }
    }

    /// Applies `verb` to `ids`, or to the instances that the flags select.
    pub(super) async fn run(
        self,
        verb: Verb,
        ids: Vec<String>,
        options: Options,
        client_args: &ClientArgs,
        context: &Context,
    ) -> Outcome {
        self.check(&ids)?;
        let Options { query: mut rest, mut body } = options;
        let is_filtered = ids.is_empty();
        body.ids = (!is_filtered).then_some(ids);
        rest.all = self.all.then_some(true).into();
        rest.rate = self.rate.into();
        rest.by = operator(context).into();
        let mut query = Filtered::new(self.search.conditions()?, rest);
        let client = client_args.runtime.client(context)?;
        let format = client_args.output.format();
        let what = format!("workflow {}", verb.name());

        let has_terminal = stdin().is_terminal() && stderr().is_terminal();
        let has_agreed = !is_filtered || self.yes || self.all && !has_terminal;
        if self.dry_run || !has_agreed {
            let call = CountWorkflowBatch::call(&client, [verb.name()]).query(&query).json(&body);
            let count = call.send(&what).await?;
            let matches = matching(count.count, count.is_complete);
            if self.dry_run {
                note_each(&count.left_out);
                output::done(format, &matches, "count", &count);
                return Ok(ExitCode::SUCCESS);
            }
            if !is_confirmed(verb, &count, has_terminal)? {
                output::note("Nothing was changed.");
                return Ok(Exit::Failed.into());
            }
            // The question may have stood for long, and the answer is about the instances that were counted.
            query.rest.as_of = Some(count.as_of).into();
        }

        // From here on, Ctrl-C must not end the command before it has said which batch goes on.
        let signals = Signals::install()?;
        let client = client.within(client_args.runtime.port.timeout);
        let call = StartWorkflowBatch::call(&client, [verb.name()]).query(&query).json(&body);
        let batch = call.send(&what).await.map_err(|failure| match failure.exit() {
            Exit::Timeout => {
                failure.help("`outrigger workflow batch list` shows whether it has started")
            }
            _ => failure,
        })?;

        if is_filtered {
            output::note(&format!(
                "Batch {}: {}.",
                batch.id,
                matching(batch.total, batch.is_total_complete)
            ));
        }

        if self.no_wait {
            output::done(format, &batch.id, "batchID", &batch);
            output::note(&how_to_follow(&batch.id, client_args));
            return Ok(ExitCode::SUCCESS);
        }
        follow(&client, &batch.id, signals, client_args, context).await
    }

    /// Refuses a command line that does not say clearly which instances it means.
    pub(super) fn check(&self, ids: &[String]) -> Result<(), Failure> {
        if ids.is_empty() && !self.selects() {
            let advice = "give ids, a filter such as --status or --name, or --all";
            return Err(usage("no instance is named").help(advice));
        }
        if !ids.is_empty() && self.selects() {
            return Err(usage("give either ids, or a filter or --all"));
        }
        Ok(())
    }
}

fn matching(count: u64, is_complete: bool) -> String {
    let bound = if is_complete { "" } else { "at least " };
    match count {
        1 => format!("{bound}1 instance matches"),
        _ => format!("{bound}{count} instances match"),
    }
}

/// Asks the user. It is an error if there is nothing to ask about, or nobody to ask.
fn is_confirmed(verb: Verb, count: &BatchCount, has_terminal: bool) -> Result<bool, Failure> {
    if count.count == 0 && count.is_complete {
        let what = BatchError::NoMatch(verb).to_string();
        let advice = "`outrigger workflow list` shows the instances that the filter finds";
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what).help(advice));
    }

    let matches = matching(count.count, count.is_complete);
    if !has_terminal {
        let what = format!("{matches}, and nothing was changed: there is no terminal to ask on");
        return Err(usage(&what).help("confirm with --yes"));
    }
    drop(write!(stderr(), "{matches}. Apply {} to them? [y/N] ", verb.name()));
    let mut answer = String::new();
    // What cannot be read is no consent.
    drop(stdin().read_line(&mut answer));
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
