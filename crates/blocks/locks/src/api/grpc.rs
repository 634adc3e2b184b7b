//! gRPC methods of the lock API. The fencing token of an acquired lock is returned in metadata, as the messages have no
//! field for it.

use super::operation;
use crate::api::LockStore;
use outrigger_coordination::{LockRequest, Released};
use outrigger_proto::runtime::v1::{self as pb, unlock_response::Status as Unlocked};
use outrigger_server::{
    errors::{Fault, malformed},
    grpc::{Answer, Call, Rpc, rpc},
    names,
};
use std::time::Duration;
use tonic::{Request, Response, metadata::MetadataValue};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("TryLockAlpha1", "lock", |x, request| x.unary(request, acquire)),
    rpc("UnlockAlpha1", "unlock", |x, request| x.unary(request, release)),
];

async fn acquire(x: Call, request: Request<pb::TryLockRequest>) -> Answer<pb::TryLockResponse> {
    let request = request.into_inner();
    let store = LockStore::find(&x.host, &request.store_name)?;
    check_required(&request.resource_id, &request.lock_owner)?;

    let seconds = u64::try_from(request.expiry_in_seconds).ok().filter(|seconds| *seconds > 0);
    let ttl = seconds.ok_or_else(|| malformed("expiry_in_seconds is not above 0"))?;
    let resource = store.physical(&request.resource_id)?;
    let lock_request =
        LockRequest::exclusive(&resource, &request.lock_owner, Duration::from_secs(ttl));
    let held = operation::acquire(&store, lock_request, None, x.deadline).await?;
    let mut response = Response::new(pb::TryLockResponse { success: held.is_some() });
    if let Some(held) = held.filter(|held| held.token != 0) {
        response.metadata_mut().insert(names::FENCING_TOKEN, MetadataValue::from(held.token));
    }
    Ok(response)
}

async fn release(x: Call, request: Request<pb::UnlockRequest>) -> Answer<pb::UnlockResponse> {
    let request = request.into_inner();
    let store = LockStore::find(&x.host, &request.store_name)?;
    check_required(&request.resource_id, &request.lock_owner)?;
    let releasing =
        operation::release(&store, &request.resource_id, &request.lock_owner, None, x.deadline);
    let status = match releasing.await? {
        Released::Free | Released::Still { .. } => Unlocked::Success,
        Released::NotHeld => Unlocked::LockDoesNotExist,
        Released::HeldByOthers => Unlocked::LockBelongsToOthers,
    };
    Ok(Response::new(pb::UnlockResponse { status: status.into() }))
}

fn check_required(resource: &str, owner: &str) -> Result<(), Fault> {
    match (resource, owner) {
        ("", _) => Err(malformed("resource_id is missing or empty")),
        (_, "") => Err(malformed("lock_owner is missing or empty")),
        _ => Ok(()),
    }
}
