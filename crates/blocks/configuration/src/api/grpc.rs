//! gRPC methods of the configuration API: get, subscribe and unsubscribe.

use super::{Item, operation::find};
use crate::{Version, api::Feeds};
use futures_util::{Stream, StreamExt, stream};
use outrigger_proto::{common::v1 as common, runtime::v1 as pb};
use outrigger_server::grpc::{Answer, Call, Rpc, rpc};
use std::{collections::BTreeMap, pin::Pin};
use tonic::{Request, Response, Status};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("GetConfiguration", "configuration", |x, request| x.unary(request, get)),
    rpc("GetConfigurationAlpha1", "configuration", |x, request| x.unary(request, get)),
    rpc("SubscribeConfiguration", "configuration", |x, request| x.streaming(request, subscribe)),
    rpc("SubscribeConfigurationAlpha1", "configuration", |x, request| {
        x.streaming(request, subscribe)
    }),
    rpc("UnsubscribeConfiguration", "configuration", |x, request| x.unary(request, end)),
    rpc("UnsubscribeConfigurationAlpha1", "configuration", |x, request| x.unary(request, end)),
];

async fn get(
    x: Call,
    request: Request<pb::GetConfigurationRequest>,
) -> Answer<pb::GetConfigurationResponse> {
    let request = request.into_inner();
    let found = find(&x.host, &request.store_name)?.get(&request.keys).await?;
    Ok(Response::new(pb::GetConfigurationResponse { items: items(found) }))
}

/// The response stream: first the id of the feed, then the changes.
type Changes =
    Pin<Box<dyn Stream<Item = Result<pb::SubscribeConfigurationResponse, Status>> + Send>>;

async fn subscribe(
    x: Call,
    request: Request<pb::SubscribeConfigurationRequest>,
) -> Answer<Changes> {
    let request = request.into_inner();
    let store = find(&x.host, &request.store_name)?;
    let (follower, feed) = store.follow(&request.keys, x.stop.child_token()).await?;
    let id = feed.id.clone();
    let ended = feed.ended.clone();
    let opened = pb::SubscribeConfigurationResponse { id, items: BTreeMap::new() };
    let changes = stream::unfold((follower, feed), |(mut follower, feed)| async move {
        let items = items(follower.changed().await);
        let update = pb::SubscribeConfigurationResponse { id: feed.id.clone(), items };
        Some((update, (follower, feed)))
    });
    let responses = stream::once(std::future::ready(opened)).chain(changes).map(Ok);
    Ok(Response::new(Box::pin(responses.take_until(ended.cancelled_owned()))))
}

async fn end(
    x: Call,
    request: Request<pb::UnsubscribeConfigurationRequest>,
) -> Answer<pb::UnsubscribeConfigurationResponse> {
    let request = request.into_inner();
    find(&x.host, &request.store_name)?;
    let ok = Feeds::of(&x.host).end(&request.id);
    let unknown = || format!("there is no subscription with the id {:?}", request.id);
    let message = if ok { String::new() } else { unknown() };
    Ok(Response::new(pb::UnsubscribeConfigurationResponse { ok, message }))
}

fn items(versions: BTreeMap<String, Version>) -> BTreeMap<String, common::ConfigurationItem> {
    let item = |(key, version): (String, Version)| {
        let Item { value, version, metadata } = version.into();
        (key, common::ConfigurationItem { value, version, metadata })
    };
    versions.into_iter().map(item).collect()
}
