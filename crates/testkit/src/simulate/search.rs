//! The order of the runs: two without faults, each single fault, and then pairs, of which those that hit a recovery come first.

use super::{
    SimulateArgs, cannot_run,
    child::last_lines,
    diagram,
    naming::Naming,
    progress::Progress,
    results::{Finding, Results, Trial, Verdict},
    run::{Defect, Manner, Run, Runner, thorough_quiet},
};
use crate::{
    fault::Fault,
    interaction::{Interaction, Kind},
};
use outrigger_command::{Context, failure::Failure, output};
use outrigger_kernel::Deadline;
use std::time::Duration;

/// Most runs are hasty: they wait little for the scenario, and for work that apps do in the background. A failure is confirmed
/// by thorough runs.
const HASTY_QUIET: Duration = Duration::from_millis(10);
const HASTY_SCENARIO_MARGIN: Duration = Duration::from_secs(5);
const CONFIRMATIONS_MAX: usize = 2;
/// Further failures mostly have the same causes.
const FAILING_RUNS_MAX: usize = 3;
/// Naming takes time in the square of this.
const INTERACTIONS_MAX: usize = 2_000;

pub(super) struct Search<'a> {
    runner: Runner<'a>,
    until: Deadline,
    progress: Progress,
    hasty: Manner,
    thorough: Manner,
    results: Results,
}

impl<'a> Search<'a> {
    pub(super) fn new(args: &'a SimulateArgs, context: &'a Context) -> Self {
        let thorough =
            Manner { scenario_timeout: args.sandbox.timeout, quiet: thorough_quiet(args) };
        Self {
            runner: Runner { args, context },
            until: Deadline::after(&*context.world, args.budget),
            progress: Progress::new(args.budget),
            hasty: Manner { quiet: args.idle.unwrap_or(HASTY_QUIET), ..thorough },
            thorough,
            results: Results::default(),
        }
    }

    pub(super) fn into_results(self) -> Results {
        self.results
    }

    pub(super) async fn run(&mut self) -> Result<(), Failure> {
        let args = self.runner.args;
        let Some(baselines) = self.baselines().await? else { return Ok(()) };
        if !args.replay.is_empty() {
            return self.replay(&args.replay).await;
        }

        let naming = Naming::new(baselines.clone());
        let faults_of = |run: &[Interaction], start| {
            let mut faults =
                naming.faults(&run[..run.len().min(INTERACTIONS_MAX)], start, args.harsh);
            faults.retain(|fault| args.faults.is_empty() || args.faults.contains(&fault.kind));
            faults
        };

        let singles = faults_of(&baselines[0], 0);
        if singles.is_empty() && self.results.interactions > 0 {
            return Err(cannot_run(
                "none of these faults is tried on the interactions of the scenario",
            )
            .at("--faults")
            .help(
                "name others, or add --harsh; docs/reference/testing.md says what gets which fault",
            ));
        } else if singles.is_empty() {
            return Err(cannot_run("the scenario has led to no interaction that can get a fault").help("let it reach the apps through the runtime, at the port in DAPR_HTTP_PORT or DAPR_GRPC_PORT"));
        }
        self.results.singles = singles.len();

        let mut passed = Vec::new();
        for (position, fault) in singles.iter().enumerate() {
            if self.is_over() {
                self.results.untried = singles[position..].to_vec();
                return Ok(());
            }
            passed.extend(self.trial(vec![fault.clone()]).await?);
        }

        if args.depth == 1 || !self.results.findings.is_empty() {
            return Ok(());
        }

        let mut pairs = Vec::new();
        for run in passed {
            let start = run
                .interactions
                .iter()
                .position(|interaction| interaction.fault.is_some())
                .unwrap_or_default();
            for (rank, second) in faults_of(&run.interactions, start).into_iter().enumerate() {
                pairs.push((
                    (!naming.is_recovery(&second), second.kind, rank),
                    vec![run.faults[0].clone(), second],
                ));
            }
        }

        pairs.sort_by_key(|(priority, _)| *priority);
        self.results.pairs = pairs.len();
        for (_, pair) in pairs {
            if self.is_over() || !self.results.findings.is_empty() {
                break;
            }
            self.trial(pair).await?;
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        let trials = &self.results.trials;
        let failing =
            trials.iter().filter(|trial| matches!(trial.verdict, Verdict::Failed(_))).count();
        // One fault is tried even if the runs without faults have used up the budget.
        failing >= FAILING_RUNS_MAX
            || !trials.is_empty() && self.until.expired(self.runner.world().mono())
    }

    async fn play(&mut self, faults: &[Fault], manner: Manner) -> Result<Run, Failure> {
        self.progress.show(&self.results);
        let run = Box::pin(self.runner.run(faults, &manner)).await?;
        if run.has_background_work {
            self.hasty.quiet = self.thorough.quiet;
        }
        self.results.runs += 1;
        self.results.took += run.took;
        Ok(run)
    }

    async fn play_without_faults(&mut self, manner: Manner) -> Result<Run, Failure> {
        let run = self.play(&[], manner).await?;
        if run.scenario.is_success() {
            return Ok(run);
        }
        let failure =
            cannot_run("the scenario fails without any fault").why(format!("It {}", run.scenario));
        let hangs = run.defect.iter().filter(|defect| !matches!(defect, Defect::Check(_)));
        Err(with_log(hangs.fold(failure, Failure::why), &run))
    }

    /// The interactions of two runs without faults. `None` if one of them has failed, which is a finding.
    async fn baselines(&mut self) -> Result<Option<[Vec<Interaction>; 2]>, Failure> {
        let first = self.play_without_faults(self.thorough).await?;
        self.results.interactions =
            first.interactions.iter().filter(|interaction| interaction.takes_faults()).count();
        if first.interactions.len() > INTERACTIONS_MAX {
            let what = format!(
                "the scenario has {} interactions, and at most {INTERACTIONS_MAX} can be simulated",
                first.interactions.len()
            );
            return Err(cannot_run(what).help(
                "each needs several runs, so make the scenario as small as one or two orders",
            ));
        }

        if let Some(defect @ (Defect::NeverEnds(_) | Defect::Hangs(_))) = &first.defect {
            return Err(wrong_without_faults(defect, &first));
        }

        let mut second = self.play_without_faults(self.hasty).await?;
        let changes = |run: &Run| {
            run.interactions.iter().filter(|interaction| interaction.kind != Kind::Read).count()
        };
        if first.defect.is_none() && (second.defect.is_some() || changes(&second) < changes(&first))
        {
            // The apps work in the background, so all runs have to wait for them.
            self.hasty.quiet = self.thorough.quiet;
            second = self.play_without_faults(self.thorough).await?;
        }
        self.hasty.scenario_timeout =
            self.thorough.scenario_timeout.min(2 * second.took + HASTY_SCENARIO_MARGIN);

        let failed = match (&first.defect, &second.defect) {
            (None, None) => return Ok(Some([first.interactions, second.interactions])),
            (Some(defect), Some(_)) => return Err(wrong_without_faults(defect, &first)),
            (Some(_), None) => first,
            (None, Some(_)) => second,
        };
        self.add_finding(Vec::new(), Finding { run: failed, has_repeated: false });
        Ok(None)
    }

    async fn replay(&mut self, faults: &[Fault]) -> Result<(), Failure> {
        let run = self.play(faults, self.thorough).await?;
        self.progress.clear();
        output::note(format!("{}{}", run.log, run.scenario.output).trim_end());
        if run.defect.is_some() {
            self.add_finding(faults.to_vec(), Finding { run, has_repeated: true });
        } else if let Some(missed) = faults.iter().find(|fault| !run.faults.contains(fault)) {
            return Err(cannot_run(format!("no interaction has matched {missed}"))
                .help("if the apps have changed, simulate without --replay"));
        } else {
            output::line(&diagram::draw(&run.interactions));
            self.results.trials.push(Trial {
                faults: run.faults,
                verdict: Verdict::Passed,
                took: run.took,
            });
        }
        Ok(())
    }

    /// Tries `faults`, and returns the run if it has passed with all of them.
    async fn trial(&mut self, faults: Vec<Fault>) -> Result<Option<Run>, Failure> {
        let mut run = self.play(&faults, self.hasty).await?;
        if run.defect.is_some() && run.scenario.exit.is_none() {
            // The scenario might have got through by itself, so this run proves nothing.
            run = self.play(&faults, self.thorough).await?;
        }
        if run.defect.is_some() {
            let finding = self.confirm(run).await?;
            self.add_finding(faults, finding);
            return Ok(None);
        }

        let verdict = if run.faults == faults { Verdict::Passed } else { Verdict::NotReached };
        self.results.trials.push(Trial { faults, verdict, took: run.took });
        Ok((verdict == Verdict::Passed).then_some(run))
    }

    /// Reduces a failed run to its fewest faults, and repeats it.
    async fn confirm(&mut self, run: Run) -> Result<Finding, Failure> {
        if self.same_finding(&run).is_some() {
            return Ok(Finding { run, has_repeated: true });
        }

        // The first fault of a pair has passed alone, but the second may be enough.
        let mut attempts = vec![&run.faults[..]; CONFIRMATIONS_MAX];
        if run.faults.len() > 1 {
            attempts.insert(0, &run.faults[1..]);
        }
        for faults in attempts {
            let again = self.play(faults, self.thorough).await?;
            if again.defect.is_some() {
                return Ok(Finding { run: again, has_repeated: true });
            }
        }
        Ok(Finding { run, has_repeated: false })
    }

    /// The position of a confirmed finding with the same message.
    fn same_finding(&self, run: &Run) -> Option<usize> {
        let message = |run: &Run| run.defect.as_ref().map(ToString::to_string);
        self.results
            .findings
            .iter()
            .position(|known| known.has_repeated && message(&known.run) == message(run))
    }

    fn add_finding(&mut self, faults: Vec<Fault>, finding: Finding) {
        let took = finding.run.took;
        let position = self.same_finding(&finding.run).unwrap_or_else(|| {
            self.results.findings.push(finding);
            self.results.findings.len() - 1
        });
        self.results.trials.push(Trial { faults, verdict: Verdict::Failed(position), took });
    }
}

fn wrong_without_faults(defect: &Defect, run: &Run) -> Failure {
    let mut failure =
        cannot_run("the result is wrong without any fault, so no fault was tried").why(defect);
    if let Defect::NeverEnds(work) = defect
        && work.iter().any(|item| !item.failing)
    {
        failure = failure.help("if it is meant to go on, say when to check, as with --advance 1d");
    }
    with_log(failure, run)
}

fn with_log(failure: Failure, run: &Run) -> Failure {
    if run.log.trim().is_empty() {
        failure
    } else {
        failure.why(format!("The apps and the runtime printed:\n{}", last_lines(&run.log)))
    }
}
