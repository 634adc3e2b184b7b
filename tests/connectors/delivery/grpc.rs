//! The receivers that speak gRPC: an app that is called, and one that opens a stream.

use super::receivers::Plan;
use anyhow::{Result, bail};
use outrigger_proto::{
    common::v1 as common,
    runtime::v1::{
        self as pb,
        app_callback_server::{AppCallback, AppCallbackServer},
        dapr_client::DaprClient,
        subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as Upward,
        subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as Downward,
        topic_event_response::TopicEventResponseStatus::{Retry, Success},
    },
};
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Server},
};

type Answer<T> = Result<Response<T>, Status>;

fn respond(plan: &Plan, event: &pb::TopicEventRequest) -> pb::TopicEventResponse {
    let data = serde_json::from_slice(&event.data).unwrap();
    let status = if plan.handler.handle(plan.version, &data) { Success } else { Retry };
    pb::TopicEventResponse { status: status.into() }
}

pub(super) async fn serve(port: u16, plan: Plan) {
    Server::builder()
        .serve(([127, 0, 0, 1], port).into(), AppCallbackServer::new(plan))
        .await
        .unwrap();
}

pub(super) async fn stream(plan: Plan) -> Result<()> {
    let channel = Channel::from_shared(format!("http://127.0.0.1:{}", plan.ports.grpc))?;
    let mut client = DaprClient::new(channel.connect().await?);
    let (upward, requests) = mpsc::channel(64);
    let initial = pb::SubscribeTopicEventsRequestInitialAlpha1 {
        pubsub_name: "pubsub".to_owned(),
        topic: plan.topics.events.clone(),
        dead_letter_topic: plan.dead_letter_topic.clone(),
        ..Default::default()
    };
    upward.send(Upward::InitialRequest(initial)).await?;
    let requests = ReceiverStream::new(requests).map(|it| pb::SubscribeTopicEventsRequestAlpha1 {
        subscribe_topic_events_request_type: Some(it),
    });
    let mut downward = client.subscribe_topic_events_alpha1(requests).await?.into_inner();
    while let Some(message) = downward.message().await? {
        if let Some(Downward::EventMessage(event)) = message.subscribe_topic_events_response_type {
            let status = Some(respond(&plan, &event));
            let processed = pb::SubscribeTopicEventsRequestProcessedAlpha1 { id: event.id, status };
            upward.send(Upward::EventProcessed(processed)).await?;
        }
    }
    bail!("the stream has ended")
}

#[tonic::async_trait]
impl AppCallback for Plan {
    async fn on_topic_event(
        &self,
        request: Request<pb::TopicEventRequest>,
    ) -> Answer<pb::TopicEventResponse> {
        Ok(Response::new(respond(self, request.get_ref())))
    }

    async fn on_invoke(&self, _: Request<common::InvokeRequest>) -> Answer<common::InvokeResponse> {
        Err(Status::unimplemented(""))
    }

    async fn list_topic_subscriptions(
        &self,
        _: Request<()>,
    ) -> Answer<pb::ListTopicSubscriptionsResponse> {
        Err(Status::unimplemented(""))
    }

    async fn list_input_bindings(&self, _: Request<()>) -> Answer<pb::ListInputBindingsResponse> {
        Err(Status::unimplemented(""))
    }

    async fn on_binding_event(
        &self,
        _: Request<pb::BindingEventRequest>,
    ) -> Answer<pb::BindingEventResponse> {
        Err(Status::unimplemented(""))
    }

    async fn on_bulk_topic_event(
        &self,
        _: Request<pb::TopicEventBulkRequest>,
    ) -> Answer<pb::TopicEventBulkResponse> {
        Err(Status::unimplemented(""))
    }

    async fn on_job_event(&self, _: Request<pb::JobEventRequest>) -> Answer<pb::JobEventResponse> {
        Err(Status::unimplemented(""))
    }
}
