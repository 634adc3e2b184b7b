//! `outrigger publish PUBSUB TOPIC DATA`: one event.

use crate::api::http::PublishEvent;
use outrigger_command::{
    Context, Outcome, ProgramName,
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    output::cell,
    target::{TargetArgs, bytes, content_type, data},
};
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, process::ExitCode};

/// Publish an event.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PublishArgs {
    /// The broker.
    #[arg(value_name = "PUBSUB", required_unless_present = "pubsub")]
    pubsub_word: Option<String>,
    /// The topic.
    #[arg(value_name = "TOPIC", required_unless_present = "topic")]
    topic_word: Option<String>,
    /// The event: text, @FILE, or - for stdin.
    #[arg(value_name = "DATA")]
    data_word: Option<String>,
    /// The broker, as Dapr's CLI names it.
    #[arg(short = 'p', long, conflicts_with = "pubsub_word", hide = true)]
    pubsub: Option<String>,
    /// The topic, as Dapr's CLI names it.
    #[arg(short = 't', long, conflicts_with = "topic_word", hide = true)]
    topic: Option<String>,
    /// The event, as Dapr's CLI names it.
    #[arg(short = 'd', long, conflicts_with = "data_word", hide = true)]
    data: Option<String>,
    /// The event from a file.
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with_all = ["data", "data_word"])]
    data_file: Option<String>,
    /// Metadata of the request: `name=value`, or a JSON object of texts; repeatable.
    #[arg(short = 'm', long = "metadata", value_name = "NAME=VALUE")]
    metadata: Vec<String>,
    /// The content type [default: detected as CloudEvent, JSON or text].
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Publish as this app, as Dapr's CLI names it.
    #[arg(short = 'i', long = "publish-app-id", value_name = "APP", hide = true)]
    publish_app_id: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) async fn run(args: PublishArgs, context: Context) -> Outcome {
    let app_id = args.publish_app_id.or(args.target.app_id);
    let client = args.target.port.client(app_id.as_deref(), &context)?;
    // With `--pubsub p --topic t`, the first positional argument is the data.
    let first =
        if args.pubsub.is_some() && args.topic.is_some() { args.pubsub_word.clone() } else { None };
    let file = args.data_file.map(|file| format!("@{file}"));
    let event = file.or(args.data).or(args.data_word).or(first);

    // With a content type the data may be binary; without one it must be text.
    let read = if args.content_type.is_some() { bytes } else { data };
    let body = event.as_deref().map(read).transpose()?.unwrap_or_default();
    let pubsub = args.pubsub.or(args.pubsub_word).unwrap_or_default();
    let topic = args.topic.or(args.topic_word).unwrap_or_default();
    let mut call = PublishEvent::call(&client, [&pubsub, &topic]);
    for argument in &args.metadata {
        for (name, value) in metadata(argument)? {
            call = call.metadata(&name, &value);
        }
    }

    let kind = args.content_type.as_deref().unwrap_or_else(|| event_type(&body));
    let what = format!("publishing to {topic} of {pubsub}");
    call.header("content-type", kind).content(body).send(&what).await?;
    if context.name == ProgramName::Dapr {
        dapr_output::print(Mark::Success, "Event published successfully");
    }
    Ok(ExitCode::SUCCESS)
}

/// Detects the content type of `event`. An event with all required CloudEvents attributes is published unwrapped.
fn event_type(event: &[u8]) -> &'static str {
    let attributes: Map<String, Value> = serde_json::from_slice(event).unwrap_or_default();
    let needed = ["specversion", "id", "source", "type"];
    if needed.iter().all(|name| attributes.get(*name).is_some_and(Value::is_string)) {
        "application/cloudevents+json"
    } else {
        content_type(event)
    }
}

/// Parses `name=value`, or the form of Dapr's CLI: `{"name": "value"}`.
fn metadata(argument: &str) -> Result<Vec<(String, String)>, Failure> {
    if !argument.trim_start().starts_with('{') {
        let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
        return Ok(vec![(name.to_owned(), value.to_owned())]);
    }
    let read: BTreeMap<String, Json> = serde_json::from_str(argument).map_err(|error| {
        Failure::new("OUTR-0001", Exit::Usage, "the metadata is not a JSON object")
            .at(argument)
            .why(error)
            .help(r#"write '{"rawPayload": "true"}' or rawPayload=true"#)
    })?;
    Ok(read.into_iter().map(|(name, value)| (name, cell(&value))).collect())
}

#[cfg(test)]
mod tests {
    use super::{event_type, metadata};

    #[test]
    fn metadata_in_both_forms() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(metadata("a=b=c").unwrap(), [pair("a", "b=c")]);
        let both = r#"{"rawPayload":"true","ttlInSeconds":5}"#;
        assert_eq!(
            metadata(both).unwrap(),
            [pair("rawPayload", "true"), pair("ttlInSeconds", "5")]
        );
        assert!(metadata(r#"{"rawPayload"}"#).is_err());
    }

    #[test]
    fn a_cloud_event_is_published_as_it_is() {
        let event = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","data":7}"#;
        assert_eq!(event_type(event.as_bytes()), "application/cloudevents+json");
        assert_eq!(event_type(br#"{"id":"1","source":"s","type":"t"}"#), "application/json");
        assert_eq!(event_type(b"[1]"), "application/json");
        assert_eq!(event_type(b"hello"), "text/plain");
    }
}
