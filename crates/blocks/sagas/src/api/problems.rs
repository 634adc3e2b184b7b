//! The sagas that wait for an operator, or are past their deadline.

use crate::{engine::EXTENSION, walk::Status};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    Host, clock,
    problems::{Apps, ListedProblem, Severity, command_line, most_urgent},
};
use outrigger_workflow::Workflows;

pub(crate) async fn problems(host: &Host, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let Some(workflows) = Workflows::of(host) else { return Ok(Vec::new()) };
    let noted = workflows.noted(EXTENSION, |app| apps.contains(app)).await?;
    let problems = noted.into_iter().filter_map(|(app, id, instance)| {
        let status: Status = serde_json::from_str(instance.custom_status.as_ref()?).ok()?;
        let (kind, what, command) = match status {
            Status { needs_operator: true, .. } => (
                "saga-needs-operator",
                format!(
                    "waits at {} for `saga retry` or `skip`, or at a pivot `fail`",
                    status.step
                ),
                "workflow history",
            ),
            Status { is_overdue: true, .. } => {
                ("saga-overdue", "is past its deadline".to_owned(), "workflow show")
            }
            _ => return None,
        };

        let what = format!("the saga {id} ({}) {what}", instance.name);
        let cause = if status.cause.is_empty() {
            "a step still runs or waits".to_owned()
        } else {
            status.cause
        };
        let problem = ListedProblem::new(Severity::Error, kind, &app, what)
            .since(clock::instant(&status.since)?);
        Some(
            problem
                .cause(cause)
                .next(command_line(command, &[&id], Some(&app)))
                .about("workflow", id),
        )
    });
    Ok(most_urgent(problems.collect()))
}
