//! The events that wait in the outbox of another system's state store.

use super::StateComponent;
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity, command_line},
};

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let problem = |store: &StateComponent| {
        let (name, outbox) = (&store.name, store.outbox.as_ref()?);
        let (since, cause) = outbox.publisher.as_ref()?.trouble()?;
        let what = format!("events for {} wait in the outbox of {name}", outbox.topic);
        let problem = ListedProblem::new(Severity::Error, "outbox-lags", &app, what)
            .since(since)
            .cause(cause)
            .next(command_line("metadata", &[], Some(&app)))
            .about("target", &**name);
        Some(problem)
    };
    host.components.load().of::<StateComponent>().values().filter_map(|it| problem(it)).collect()
}
