//! Do workflows scale: many waiting instances, timers, children and finished instances?

use crate::{
    process::{own_cpu, part},
    report::{Figure, median, time},
    workflow_app::{WorkflowApp, complete, now_us},
};
use anyhow::{Context, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::{Duration, Instant};

pub(crate) fn run() -> Result<Vec<Figure>> {
    let few = WorkflowApp::start()?;
    let many = WorkflowApp::start()?;
    let tenth = part(10_000);
    let all = part(100_000);
    let (million, _) = timers(&few, tenth, 100)?;
    let (single, megabytes) = timers(&many, all, 1)?;
    let waiting = Figure::new(
        &format!("{all} waiting instances: resident memory"),
        format!("{megabytes} MB"),
    )
    .goal("under 200 MB", megabytes < 200);

    let p50 = |app: &WorkflowApp| anyhow::Ok(app.load(1, Duration::from_secs(1))?.quantile(0.5));
    let ratio = median((0..5).map(|_| Ok(p50(&many)? / p50(&few)?)).collect::<Result<_>>()?);
    let question =
        format!("median of a workflow beside {all} finished instances, by that beside {tenth}");
    let finished = Figure::new(&question, format!("{ratio:.2}")).goal("at most 1.1", ratio <= 1.1);

    let took = few.runtime.block_on(complete(&mut few.client(), "parent", tenth, tenth))?;
    let children =
        timed(&format!("{tenth} children started and joined"), took, Duration::from_secs(5));

    let begun = Instant::now();
    many.runtime
        .block_on(many.client().purge_orchestrations_by_filter(Default::default(), false))?;
    let purge = timed(
        &format!("purging {all} instances: the answer"),
        begun.elapsed(),
        Duration::from_millis(200),
    );
    Ok(vec![million, single, waiting, finished, children, purge])
}

fn timed(question: &str, took: Duration, goal: Duration) -> Figure {
    Figure::new(question, format!("{took:.2?}")).goal(&format!("within {goal:?}"), took <= goal)
}

/// Starts instances with `each` timers, due evenly over a minute. Returns the timers' lateness, and the runtime's
/// memory in MB while they wait.
fn timers(app: &WorkflowApp, instances: u64, each: u64) -> Result<(Figure, u64)> {
    let window_us = part(60_000_000);
    let start = |count: u64, first_us: i64| {
        let one = async |number: u64| {
            let input = format!("[{each},{}]", first_us + (window_us * number / count) as i64);
            app.client()
                .schedule_new_orchestration("timers", Some(input), None, None)
                .await
                .map(drop)
        };
        app.runtime
            .block_on(stream::iter(0..count).map(one).buffer_unordered(64).try_collect::<()>())
    };
    // Start a twentieth, due tomorrow, to estimate how long starting all will take; allow twice that.
    let begun = now_us();
    start(instances / 20, begun + 86_400_000_000)?;
    let lead_us = (now_us() - begun) * 40 + 2_000_000;
    start(instances, now_us() + lead_us)?;
    let megabytes = app.server.status("VmRSS")? / 1_024;
    let count = instances * each;
    let before = (app.server.cpu()?, own_cpu()?);
    let timeout = Duration::from_micros(lead_us.unsigned_abs()) + Duration::from_secs(60);
    let late =
        (0..count).map(|_| app.lateness.recv_timeout(timeout).context("a timer did not fire"));
    let mut late = late.collect::<Result<Vec<_>>>()?;
    late.sort_unstable();
    let early = late.partition_point(|us| *us < 0);
    let p99 = late[late.len() * 99 / 100];
    let per_timer = |seconds: f64| time(seconds * 1e9 / count as f64);
    let cost = [app.server.cpu()? - before.0, own_cpu()? - before.1].map(per_timer).join(" + ");
    let question = format!(
        "{count} timers due in {} s, {each} in each instance: lateness",
        window_us / 1_000_000
    );
    let [p50, tail] = [late[late.len() / 2], p99].map(|us| time(us as f64 * 1e3));
    let figure =
        Figure::new(&question, format!("p50 {p50}, p99 {tail}, {early} early; processor {cost}"));
    Ok((figure.goal("none early, 99 % within 1 s", early == 0 && p99 <= 1_000_000), megabytes))
}
