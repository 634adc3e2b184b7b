//! The problems of state stores: events that wait in the outbox of another system's store, and missing encryption keys or marks.

use super::StateComponent;
use crate::EncryptionMark;
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity, command_line},
};

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let problem = |store: &StateComponent| {
        let name = &store.name;
        let outbox = store.outbox.as_ref()?;
        let (since, cause) = outbox.publisher.as_ref()?.trouble()?;
        let what = format!("events for {} wait in the outbox of {name}", outbox.topic);
        let problem = ListedProblem::new(Severity::Error, "outbox-lags", &app, what)
            .since(since)
            .cause(cause)
            .next(command_line("metadata", &[], Some(&app)))
            .about("target", &**name);
        Some(problem)
    };

    let components = host.components.load();
    let mut problems: Vec<_> =
        components.of::<StateComponent>().values().filter_map(|store| problem(store)).collect();
    for (name, _) in
        components.of::<EncryptionMark>().iter().filter(|(_, mark)| mark.refuses_writes())
    {
        let problem = ListedProblem::new(
            Severity::Error,
            "encryption-key-missing",
            &app,
            format!("writes to {name} are refused"),
        )
        .cause(
            "the store is encrypted, and the component of this runtime has no primaryEncryptionKey",
        )
        .next("give the component its key");
        problems.push(problem.about("target", name));
    }

    for (name, mark) in components.of::<EncryptionMark>() {
        let Some(key) = mark.unset_key() else { continue };
        let what = format!("{name} could not record that it is encrypted");
        let problem = ListedProblem::new(Severity::Warning, "encryption-not-recorded", &app, what)
            .cause("the store was down or has denied the write, so a runtime without keys may not be refused")
            .next(format!("let the database user write the key {key}; later writes try again"));
        problems.push(problem.about("target", name));
    }
    problems
}
