//! Lists the subjects of which streams have messages, for topic patterns.

use async_nats::jetstream::Context;
use outrigger_events::ListTopicsError;
use serde_json::{Value, json};

/// The subjects that begin with `prefix`, and perhaps others. They are looked for in `only_stream`, or else in all streams.
pub(super) async fn stored(
    jetstream: &Context,
    only_stream: Option<&str>,
    prefix: &str,
) -> Result<Vec<String>, ListTopicsError> {
    // A filter of NATS consists of whole tokens.
    let filter = match prefix.rsplit_once('.') {
        Some((tokens, _)) => format!("{tokens}.>"),
        None => ">".to_owned(),
    };

    let streams = match only_stream {
        Some(stream) => vec![stream.to_owned()],
        None => {
            let request = json!({ "subject": filter });
            let response = ask(jetstream, "STREAM.NAMES".to_owned(), &request).await?;
            let names = Vec::from_iter(texts(&response["streams"]).map(str::to_owned));
            check_complete(&response, names.len(), "streams")?;
            names
        }
    };

    let mut subjects = Vec::new();
    for stream in streams {
        let request = json!({ "subjects_filter": filter });
        let info = ask(jetstream, format!("STREAM.INFO.{stream}"), &request).await?;
        if !texts(&info["config"]["subjects"]).any(|subject| may_begin_with(subject, prefix)) {
            continue;
        }
        if info["config"]["retention"] == "interest" {
            return Err(ListTopicsError::Unsupported(format!(
                "the stream {stream} has the retention interest, and would drop the first events of a new subject: give it the retention limits, or subscribe to each subject by its name"
            )));
        }

        let counts = info["state"]["subjects"].as_object();
        check_complete(&info, counts.map_or(0, serde_json::Map::len), "subjects")?;
        subjects.extend(counts.into_iter().flat_map(|counts| counts.keys().cloned()));
    }
    Ok(subjects)
}

async fn ask(jetstream: &Context, api: String, request: &Value) -> Result<Value, ListTopicsError> {
    let response = jetstream.request(api.clone(), request).await;
    let response: Value =
        response.map_err(|error| ListTopicsError::Failed(format!("{api}: {error}")))?;
    if let Some(error) = response["error"]["description"].as_str() {
        return Err(ListTopicsError::Failed(format!("{api}: {error}")));
    }
    Ok(response)
}

/// Fails if `response` is only the first page. That holds far more than a pattern may read.
fn check_complete(response: &Value, listed: usize, what: &str) -> Result<(), ListTopicsError> {
    match response["total"].as_u64() {
        Some(total) if total > listed as u64 => {
            Err(ListTopicsError::Failed(format!("{total} {what} would have to be searched")))
        }
        _ => Ok(()),
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Whether `subject`, which may have wildcards, may cover a name that begins with `prefix`.
fn may_begin_with(subject: &str, prefix: &str) -> bool {
    match subject.split_once(['*', '>']) {
        Some((start, _)) => start.starts_with(prefix) || prefix.starts_with(start),
        None => subject.starts_with(prefix),
    }
}
