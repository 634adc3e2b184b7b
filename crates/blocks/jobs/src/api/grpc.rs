//! Jobs over gRPC.

use super::{
    codes, data,
    operation::{fault, find, timed, written_times},
};
use crate::{
    operations::NewJob,
    tables::{FailurePolicy, Job, WrittenTimes},
};
use outrigger_proto::{
    common::v1::{self as common, job_failure_policy::Policy},
    runtime::v1 as pb,
};
use outrigger_server::{
    Host,
    errors::Fault,
    grpc::{Answer, Call, Rpc, rpc},
};
use std::time::Duration;
use tonic::{Request, Response};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("ScheduleJob", "jobs", |x, request| x.unary(request, add)),
    rpc("ScheduleJobAlpha1", "jobs", |x, request| x.unary(request, add)),
    rpc("GetJob", "jobs", |x, request| x.unary(request, get)),
    rpc("GetJobAlpha1", "jobs", |x, request| x.unary(request, get)),
    rpc("DeleteJob", "jobs", |x, request| x.unary(request, delete)),
    rpc("DeleteJobAlpha1", "jobs", |x, request| x.unary(request, delete)),
    rpc("DeleteJobsByPrefix", "jobs", |x, request| x.unary(request, delete_all)),
    rpc("DeleteJobsByPrefixAlpha1", "jobs", |x, request| x.unary(request, delete_all_alpha)),
    rpc("ListJobs", "jobs", |x, request| x.unary(request, list)),
    rpc("ListJobsAlpha1", "jobs", |x, request| x.unary(request, list_alpha)),
];

async fn add(x: Call, request: Request<pb::ScheduleJobRequest>) -> Answer<pb::ScheduleJobResponse> {
    let pb::ScheduleJobRequest { job, overwrite } = request.into_inner();
    let job = job.ok_or_else(|| Fault::new(&codes::JOB_TIME, "the request has no job"))?;
    let data = job.data.unwrap_or_default();
    let now = x.host.world.wall();
    let new = NewJob {
        schedule: job.schedule.filter(|text| !text.is_empty()),
        repeats: job.repeats,
        data_type: data.type_url,
        data: data.value,
        failure_policy: job.failure_policy.as_ref().map(failure_policy_of),
        ..timed(now, WrittenTimes { due: job.due_time, ends: job.ttl })?
    };

    let added = find(&x.host)?.add_as_of(now, &job.name, new, overwrite).await;
    added.map_err(|error| fault(&error))?;
    Ok(Response::new(pb::ScheduleJobResponse {}))
}

/// Converts a failure policy from its wire form.
#[must_use]
pub fn failure_policy_of(policy: &common::JobFailurePolicy) -> FailurePolicy {
    match &policy.policy {
        Some(Policy::Constant(constant)) => {
            let pause = constant.interval.and_then(|pause| Duration::try_from(pause).ok());
            let pause = pause.unwrap_or_default().as_millis();
            let pause_ms = u64::try_from(pause).unwrap_or(u64::MAX);
            FailurePolicy { retries: constant.max_retries, pause_ms }
        }
        Some(Policy::Drop(_)) | None => FailurePolicy { retries: Some(0), pause_ms: 0 },
    }
}

/// A job in its wire form.
fn to_proto(name: String, job: Job) -> pb::Job {
    let failure_policy = job.failure_policy.unwrap_or_default();
    let policy = if failure_policy.retries == Some(0) {
        Policy::Drop(common::JobFailurePolicyDrop {})
    } else {
        let interval = Duration::from_millis(failure_policy.pause_ms).try_into().ok();
        Policy::Constant(common::JobFailurePolicyConstant {
            interval,
            max_retries: failure_policy.retries,
        })
    };

    let WrittenTimes { due, ends } = written_times(&job);
    let data = data::any(&job);
    pb::Job {
        name,
        schedule: Some(job.schedule).filter(|text| !text.is_empty()),
        repeats: Some(job.repeats).filter(|count| *count > 0),
        due_time: due,
        ttl: ends,
        data: Some(data),
        failure_policy: Some(common::JobFailurePolicy { policy: Some(policy) }),
    }
}

async fn get(x: Call, request: Request<pb::GetJobRequest>) -> Answer<pb::GetJobResponse> {
    let name = request.into_inner().name;
    let job = find(&x.host)?.get(&name).await.map_err(|error| fault(&error))?;
    Ok(Response::new(pb::GetJobResponse { job: Some(to_proto(name, job)) }))
}

async fn delete(x: Call, request: Request<pb::DeleteJobRequest>) -> Answer<pb::DeleteJobResponse> {
    let name = request.into_inner().name;
    find(&x.host)?.delete(&name).await.map_err(|error| fault(&error))?;
    Ok(Response::new(pb::DeleteJobResponse {}))
}

async fn delete_all(
    x: Call,
    request: Request<pb::DeleteJobsByPrefixRequest>,
) -> Answer<pb::DeleteJobsByPrefixResponse> {
    let prefix = request.into_inner().name_prefix.unwrap_or_default();
    find(&x.host)?.delete_all(&prefix).await.map_err(|error| fault(&error))?;
    Ok(Response::new(pb::DeleteJobsByPrefixResponse {}))
}

async fn delete_all_alpha(
    x: Call,
    request: Request<pb::DeleteJobsByPrefixRequestAlpha1>,
) -> Answer<pb::DeleteJobsByPrefixResponseAlpha1> {
    let prefix = request.into_inner().name_prefix.unwrap_or_default();
    find(&x.host)?.delete_all(&prefix).await.map_err(|error| fault(&error))?;
    Ok(Response::new(pb::DeleteJobsByPrefixResponseAlpha1 {}))
}

async fn all(host: &Host) -> Result<Vec<pb::Job>, Fault> {
    let page = find(host)?.list("", None).await.map_err(|error| fault(&error))?;
    // The response has no field that could say that it is not whole.
    if page.next.is_some() {
        let message =
            format!("the app has more than the {} jobs that fit in one list", page.jobs.len());
        return Err(Fault::new(&codes::JOB_TOO_MANY, message));
    }
    Ok(page.jobs.into_iter().map(|(name, job)| to_proto(name, job)).collect())
}

async fn list(x: Call, _: Request<pb::ListJobsRequest>) -> Answer<pb::ListJobsResponse> {
    Ok(Response::new(pb::ListJobsResponse { jobs: all(&x.host).await? }))
}

async fn list_alpha(
    x: Call,
    _: Request<pb::ListJobsRequestAlpha1>,
) -> Answer<pb::ListJobsResponseAlpha1> {
    Ok(Response::new(pb::ListJobsResponseAlpha1 { jobs: all(&x.host).await? }))
}
