//! Consumers of a topic of ours and of a stream of JetStream, each with the client that apps have for it.

use anyhow::{Context, Result, bail};
use async_nats::jetstream::{self, consumer::pull};
use futures_util::StreamExt;
use outrigger_proto::runtime::v1::{
    PublishEventRequest, SubscribeTopicEventsRequestAlpha1,
    SubscribeTopicEventsRequestInitialAlpha1, SubscribeTopicEventsRequestProcessedAlpha1,
    SubscribeTopicEventsResponseAlpha1, TopicEventResponse, dapr_client::DaprClient,
    subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as RequestType,
    subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as ResponseType,
    topic_event_response::TopicEventResponseStatus::Retry,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};

/// The data of an event that our consumer fails at.
pub(crate) const POISON: &str = "false";

/// 100 bytes of JSON.
pub(crate) fn payload() -> Vec<u8> {
    format!("\"{}\"", "x".repeat(98)).into_bytes()
}

/// A consumer that receives and acknowledges messages.
pub(crate) enum Consumer {
    /// Through a gRPC stream.
    Ours {
        outgoing: mpsc::Sender<SubscribeTopicEventsRequestAlpha1>,
        incoming: Box<Streaming<SubscribeTopicEventsResponseAlpha1>>,
    },
    /// Through a durable pull consumer.
    JetStream(Box<pull::Stream>),
}

async fn connect(port: u16) -> Result<DaprClient<Channel>> {
    let target = Channel::from_shared(format!("http://127.0.0.1:{port}"))?;
    Ok(DaprClient::new(target.connect().await.context("the runtime does not listen")?))
}

impl Consumer {
    /// Subscribes to `topic` at our runtime.
    pub(crate) async fn ours(port: u16, topic: &str) -> Result<Self> {
        let (outgoing, requests) = mpsc::channel(1_024);
        let initial = SubscribeTopicEventsRequestInitialAlpha1 {
            pubsub_name: "pubsub".to_owned(),
            topic: topic.to_owned(),
            ..SubscribeTopicEventsRequestInitialAlpha1::default()
        };
        outgoing.send(message(RequestType::InitialRequest(initial))).await?;
        let mut client = connect(port).await?;
        let opened = client.subscribe_topic_events_alpha1(ReceiverStream::new(requests)).await?;
        let mut incoming = opened.into_inner();
        // The first message confirms the subscription.
        drop(incoming.message().await?);
        Ok(Self::Ours { outgoing, incoming: Box::new(incoming) })
    }

    /// Makes a consumer of all messages with `subject`.
    pub(crate) async fn jet_stream(port: u16, stream: &str, subject: &str) -> Result<Self> {
        let client = async_nats::connect(format!("nats://127.0.0.1:{port}")).await?;
        let stream = jetstream::new(client).get_stream(stream).await?;
        let config = pull::Config {
            durable_name: Some(subject.replace('.', "-")),
            filter_subject: subject.to_owned(),
            ..pull::Config::default()
        };
        let consumer = stream.create_consumer(config).await?;
        Ok(Self::JetStream(Box::new(consumer.messages().await?)))
    }

    /// Receives the next message, passes it to `inspect`, and acknowledges it.
    pub(crate) async fn next(&mut self, inspect: impl FnOnce(&[u8])) -> Result<()> {
        match self {
            Self::Ours { outgoing, incoming } => {
                let response = incoming.message().await?.context("the stream has ended")?;
                let Some(ResponseType::EventMessage(event)) =
                    response.subscribe_topic_events_response_type
                else {
                    bail!("not an event");
                };
                inspect(&event.data);
                // An absent status means success.
                let status =
                    (event.data == POISON).then_some(TopicEventResponse { status: Retry.into() });
                let processed = SubscribeTopicEventsRequestProcessedAlpha1 { id: event.id, status };
                outgoing.send(message(RequestType::EventProcessed(processed))).await?;
            }
            Self::JetStream(messages) => {
                let message = messages.next().await.context("the consumer has ended")??;
                inspect(&message.payload);
                message.ack().await.map_err(anyhow::Error::msg)?;
            }
        }
        Ok(())
    }
}

fn message(outgoing: RequestType) -> SubscribeTopicEventsRequestAlpha1 {
    SubscribeTopicEventsRequestAlpha1 { subscribe_topic_events_request_type: Some(outgoing) }
}

/// A publisher of single messages.
#[derive(Clone)]
pub(crate) enum Publisher {
    Ours(DaprClient<Channel>, String),
    JetStream(jetstream::Context, String),
}

impl Publisher {
    pub(crate) async fn ours(port: u16, topic: &str) -> Result<Self> {
        Ok(Self::Ours(connect(port).await?, topic.to_owned()))
    }

    pub(crate) async fn jet_stream(port: u16, subject: &str) -> Result<Self> {
        let client = async_nats::connect(format!("nats://127.0.0.1:{port}")).await?;
        Ok(Self::JetStream(jetstream::new(client), subject.to_owned()))
    }

    /// Publishes a number, and waits until it is stored.
    pub(crate) async fn publish(self, number: String) -> Result<()> {
        match self {
            Self::Ours(mut client, topic) => {
                let event = PublishEventRequest {
                    pubsub_name: "pubsub".to_owned(),
                    topic,
                    data: number.into(),
                    data_content_type: "application/json".to_owned(),
                    ..PublishEventRequest::default()
                };
                client.publish_event(event).await?;
            }
            Self::JetStream(context, subject) => {
                drop(context.publish(subject, number.into()).await?.await?);
            }
        }
        Ok(())
    }
}
