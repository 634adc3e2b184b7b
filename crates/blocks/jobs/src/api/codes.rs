//! The error codes of jobs.

outrigger_server::catalogue! {
    JOB_NAME = "DAPR_SCHEDULER_JOB_NAME", "", 400, InvalidArgument,
        "Name the job in the path, with up to 512 bytes.";
    JOB_TIME = "DAPR_SCHEDULER_SCHEDULE_EMPTY", "", 400, InvalidArgument,
        "Give the job a schedule such as @every 5m or 0 30 8 * * 1-5, or a dueTime, and no ttl before that.";
    JOB_NOT_FOUND = "DAPR_SCHEDULER_GET_JOB", "", 404, NotFound,
        "See with outrigger job list which jobs there are.";
    JOB_TOO_MANY = "ERR_JOB_LIST_TOO_LARGE", "", 413, ResourceExhausted,
        "List the jobs in pages over HTTP, or with outrigger job list.";
    BACKFILL_RANGE = "ERR_BACKFILL_RANGE", "", 400, InvalidArgument,
        "Name a range in the past that has 1 to 10,000 times of the schedule.";
    BACKFILL_IN_PROGRESS = "ERR_BACKFILL_IN_PROGRESS", "", 409, FailedPrecondition,
        "Wait until that backfill is done, or stop it with backfill --cancel.";
    JOB_SCHEDULE = "DAPR_SCHEDULER_SCHEDULE_JOB", "", 500, Internal, "";
}
