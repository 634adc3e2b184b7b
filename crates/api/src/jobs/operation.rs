//! Job operations shared by HTTP and gRPC: finding the app's scheduler, parsing times, mapping errors.

use crate::{
    clock::instant,
    errors::{Fault, catalogue},
    host::Host,
};
use http::StatusCode;
use outrigger_jobs::{JobError, Jobs};
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::StoreFault;
use outrigger_resources::spellings;
use tonic::Code;

/// The app's jobs.
pub(super) fn find(host: &Host) -> Result<&Jobs, Fault> {
    host.jobs
        .get()
        .ok_or_else(|| Fault::new(&catalogue::JOB_SCHEDULE, "there is no store for jobs"))
}

pub(super) fn fault(error: &JobError) -> Fault {
    let fault_of = |entry| Fault::new(entry, error.to_string());
    match error {
        JobError::Name(_) => fault_of(&catalogue::JOB_NAME),
        JobError::Never | JobError::Schedule { .. } => fault_of(&catalogue::JOB_TIME),
        JobError::Exists(_) => {
            fault_of(&catalogue::JOB_SCHEDULE).status(StatusCode::CONFLICT, Code::AlreadyExists)
        }
        JobError::NotFound(_) => fault_of(&catalogue::JOB_NOT_FOUND),
        JobError::Store(failure @ StoreFault::Unavailable(_)) if !failure.lacks_majority() => {
            fault_of(&catalogue::JOB_SCHEDULE)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
        }
        JobError::Store(failure) => fault_of(&catalogue::JOB_SCHEDULE).of_store(failure),
    }
}

/// Parses a time: an instant, or a duration from now.
pub(super) fn parse_time(world: &dyn World, text: &str) -> Result<Wall, Fault> {
    if let Some(time) = instant(text) {
        return Ok(time);
    }
    let wait = spellings::duration(text).map_err(|_| {
        let wanted =
            "a time such as 2026-01-31T12:00:00Z, or how long it is until then, such as 1h30m";
        Fault::new(&catalogue::JOB_TIME, format!("{text:?} is not {wanted}"))
    })?;
    Ok(Wall(world.wall().0.saturating_add(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX))))
}
