//! The error codes of counts, traces and SLOs.

outrigger_server::catalogue! {
    INSIGHT_STORE = "ERR_INSIGHT_STORE", "", 503, Unavailable,
        "Counts and SLOs are kept in the runtime's store; outrigger doctor tells what is wrong with it.";
    TRACE_NOT_FOUND = "ERR_TRACE_NOT_FOUND", "", 404, NotFound,
        "Runtimes keep only their recent spans, and under load only some traces; outrigger trace lists those.";
    SLO_INVALID = "ERR_SLO_INVALID", "", 400, InvalidArgument, "Correct the field that the message names.";
    SLO_NOT_FOUND = "ERR_SLO_NOT_FOUND", "", 404, NotFound, "See with outrigger slo list which SLOs there are.";
    SLO_TOO_MANY = "ERR_SLO_TOO_MANY", "", 409, ResourceExhausted, "Delete an SLO that is no longer needed.";
}
