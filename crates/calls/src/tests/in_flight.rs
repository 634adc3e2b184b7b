//! A call counts as in flight until its response body ends, not only until its headers arrive.

use super::{
    policies::Stage,
    servers::{Server, text},
};
use crate::{Body, CallError, CallOptions, CallPolicy, CallerLimits, Inbound, Target, body};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Method, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use outrigger_resilience::{BalanceSettings, BulkheadSettings, Concurrency, Policy, reason};
use outrigger_sim::SimWorld;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// An app that sends the second half of each answer when there is a permit for it.
async fn halting() -> (Stage, Arc<Semaphore>) {
    let world = SimWorld::new(1);
    let permits = Arc::new(Semaphore::new(0));
    let own = Arc::clone(&permits);
    let server = Server::http1(&world, move |_| {
        let permits = Arc::clone(&own);
        async move {
            let rest = stream::once(async move {
                permits.acquire().await.unwrap().forget();
                "ly"
            });
            let halves = stream::iter(["slow"]).chain(rest);
            let frames = halves.map(|half| Ok::<_, CallError>(Frame::data(Bytes::from(half))));
            Response::new(body::streamed(StreamBody::new(frames)))
        }
    })
    .await;
    (Stage::with(world, server, Arc::default()), permits)
}

fn one_at_a_time() -> CallPolicy {
    let bulkhead = BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 0,
        ..BulkheadSettings::default()
    };
    CallPolicy::new(Policy { bulkhead: Some(bulkhead), ..Policy::default() }, 10)
}

async fn call(stage: &Stage, policy: &CallPolicy) -> Result<Response<Body>, CallError> {
    stage.call(Method::GET, &[], Some(policy)).await
}

#[tokio::test]
async fn a_permit_is_held_until_the_last_byte() {
    let (stage, permits) = halting().await;
    let policy = one_at_a_time()
        .with(CallOptions { balance: Some(BalanceSettings::default()), ..CallOptions::default() });
    let mut answer = call(&stage, &policy).await.unwrap();
    let refused = call(&stage, &policy).await.unwrap_err();
    assert!(
        matches!(refused, CallError::NotAdmitted { reason: reason::BULKHEAD_FULL, .. }),
        "{refused}"
    );
    assert_eq!(answer.body_mut().frame().await.unwrap().unwrap().into_data().unwrap(), "slow");

    permits.add_permits(1);
    assert_eq!(text(answer.into_body()).await, "ly");
    drop(call(&stage, &policy).await.unwrap());
    drop(call(&stage, &policy).await.expect("the rest of the one before was dropped"));
}

#[tokio::test]
async fn an_inbound_permit_is_held_until_the_last_byte() {
    let (stage, _permits) = halting().await;
    let Target::App(instances) = &stage.target else { panic!("no app") };
    let inbound = Inbound::new("app", one_at_a_time().policy().clone(), CallerLimits::default(), 0);
    instances.channels()[0].set_inbound(Some(Arc::new(inbound)));
    let answer = stage.call(Method::GET, &[], None).await.unwrap();
    let refused = stage.call(Method::GET, &[], None).await.unwrap_err();
    assert!(matches!(refused, CallError::NotAdmitted { .. }), "{refused}");
    drop(answer);
    stage.call(Method::GET, &[], None).await.unwrap();
}
