//! The calls of librdkafka that the crate `rdkafka` does not offer, or not without a panic. No other file has unsafe code.
#![expect(unsafe_code, reason = "calls of C functions; see the decision on librdkafka")]

use super::token::Token;
use rdkafka::{
    ClientContext, TopicPartitionList,
    bindings::{self as c, rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED},
    client::Client,
    message::BorrowedMessage,
    types::{RDKafkaErrorCode, RDKafkaRespErr},
};
use std::{
    ffi::{CStr, CString, c_char},
    ptr, slice,
    time::Duration,
};

fn result(code: RDKafkaRespErr) -> Result<(), RDKafkaErrorCode> {
    if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR { Ok(()) } else { Err(code.into()) }
}

/// Makes `client` log in with `token` and its extensions. Returns whether they are well-formed and have not expired.
pub(super) fn set_token(client: &Client<impl ClientContext>, token: &Token) -> bool {
    let pairs = token.extensions.iter().flat_map(|(name, value)| [name, value]);
    let texts = std::iter::once(&token.value).chain(pairs).map(|text| CString::new(text.as_str()));
    let Ok(texts) = texts.collect::<Result<Vec<_>, _>>() else { return false };
    let mut extensions: Vec<*const c_char> = texts[1..].iter().map(|text| text.as_ptr()).collect();

    // Not shown to anybody: it would repeat the token.
    let mut error: [c_char; 64] = [0; 64];
    // SAFETY: the client is alive; the strings end in a zero, outlive the call and are copied by it; both arrays have the
    // lengths that are given.
    let code = unsafe {
        c::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            texts[0].as_ptr(),
            token.expires_at.0.cast_signed(),
            c"".as_ptr(),
            extensions.as_mut_ptr(),
            extensions.len(),
            error.as_mut_ptr(),
            error.len(),
        )
    };
    result(code).is_ok()
}

/// Asks a broker for the metadata of the topics that `client` uses, instead of all topics of the cluster.
pub(super) fn ping(
    client: &Client<impl ClientContext>,
    timeout: Duration,
) -> Result<(), RDKafkaErrorCode> {
    let mut metadata = ptr::null();
    let timeout = timeout.as_millis().try_into().unwrap_or(i32::MAX);
    // SAFETY: the client is alive, and the topic may be null. On success `metadata` is ours to free.
    unsafe {
        let client = client.native_ptr();
        result(c::rd_kafka_metadata(client, 0, ptr::null_mut(), &raw mut metadata, timeout))?;
        c::rd_kafka_metadata_destroy(metadata);
    }
    Ok(())
}

/// Sends an admin request of `kind` to `broker`. `send` is given the options and the queue for it, and `read` an answer without an
/// error; they may use these only until they return.
fn ask<T>(
    client: &Client<impl ClientContext>,
    (kind, broker, timeout): (c::rd_kafka_admin_op_t, i32, Duration),
    send: impl FnOnce(*const c::rd_kafka_AdminOptions_t, *mut c::rd_kafka_queue_t),
    read: impl FnOnce(*mut c::rd_kafka_event_t) -> Result<T, RDKafkaErrorCode>,
) -> Result<T, RDKafkaErrorCode> {
    let timeout = timeout.as_millis().try_into().unwrap_or(i32::MAX);
    let mut error: [c_char; 64] = [0; 64];
    // SAFETY: the client is alive, and the array has the length that is given. A request copies the options, and keeps its own
    // reference to the queue. All that is created here, and the event, is freed once.
    unsafe {
        let options = c::rd_kafka_AdminOptions_new(client.native_ptr(), kind);
        c::rd_kafka_AdminOptions_set_request_timeout(
            options,
            timeout,
            error.as_mut_ptr(),
            error.len(),
        );
        c::rd_kafka_AdminOptions_set_broker(options, broker, error.as_mut_ptr(), error.len());

        let queue = c::rd_kafka_queue_new(client.native_ptr());
        send(options, queue);
        let event = c::rd_kafka_queue_poll(queue, timeout.saturating_mul(2));
        let mut answer = Err(RDKafkaErrorCode::OperationTimedOut);
        if !event.is_null() {
            answer = result(c::rd_kafka_event_error(event)).and_then(|()| read(event));
            c::rd_kafka_event_destroy(event);
        }
        c::rd_kafka_queue_destroy(queue);
        c::rd_kafka_AdminOptions_destroy(options);
        answer
    }
}

/// Asks `broker` for a setting of `topic`; empty if it has none.
pub(super) fn topic_setting(
    client: &Client<impl ClientContext>,
    broker: i32,
    topic: &str,
    setting: &CStr,
    timeout: Duration,
) -> Result<String, RDKafkaErrorCode> {
    let name = CString::new(topic).ok().filter(|name| !name.is_empty());
    let name = name.ok_or(RDKafkaErrorCode::InvalidTopic)?;
    // SAFETY: the client is alive, and a resource with a name is not null. The request copies it.
    let send = |options, queue| unsafe {
        let kind = c::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
        let mut resource = c::rd_kafka_ConfigResource_new(kind, name.as_ptr());
        c::rd_kafka_DescribeConfigs(client.native_ptr(), &raw mut resource, 1, options, queue);
        c::rd_kafka_ConfigResource_destroy(resource);
    };

    // SAFETY: the event answers that request, and owns all that these calls return. Each array has `count` elements. Names and
    // values end in a zero; a value may be null.
    let read = |event| unsafe {
        let answer = c::rd_kafka_event_DescribeConfigs_result(event);
        let mut count = 0;
        let resources = c::rd_kafka_DescribeConfigs_result_resources(answer, &raw mut count);
        if count == 0 {
            return Err(RDKafkaErrorCode::UnknownTopicOrPartition);
        }
        result(c::rd_kafka_ConfigResource_error(*resources))?;

        let entries = c::rd_kafka_ConfigResource_configs(*resources, &raw mut count);
        let setting_entry = (0..count)
            .map(|index| *entries.add(index))
            .find(|entry| CStr::from_ptr(c::rd_kafka_ConfigEntry_name(*entry)) == setting);
        let value = setting_entry
            .map(|entry| c::rd_kafka_ConfigEntry_value(entry))
            .filter(|pointer| !pointer.is_null());
        Ok(value
            .map(|pointer| CStr::from_ptr(pointer).to_string_lossy().into_owned())
            .unwrap_or_default())
    };
    let kind = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
    ask(client, (kind, broker, timeout), send, read)
}

/// Asks `broker` for the id of `topic`; `None` if it has no topic ids.
pub(super) fn topic_id(
    client: &Client<impl ClientContext>,
    broker: i32,
    topic: &str,
    timeout: Duration,
) -> Result<Option<String>, RDKafkaErrorCode> {
    let name = CString::new(topic).map_err(|_| RDKafkaErrorCode::InvalidTopic)?;
    // SAFETY: the client is alive, and the array has the length that is given. The request copies the collection.
    let send = |options, queue| unsafe {
        let mut names = [name.as_ptr()];
        let topics = c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        c::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
        c::rd_kafka_TopicCollection_destroy(topics);
    };
    let kind = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    // SAFETY: the event answers that request.
    ask(client, (kind, broker, timeout), send, |event| unsafe { described_id(event) })
}

/// # Safety
/// `event` is alive, and an answer to `DescribeTopics` without an error.
unsafe fn described_id(
    event: *mut c::rd_kafka_event_t,
) -> Result<Option<String>, RDKafkaErrorCode> {
    // SAFETY: the event owns all that these calls return. The array has `count` descriptions, each with an id; their errors
    // may be null.
    let (high, low) = unsafe {
        let answer = c::rd_kafka_event_DescribeTopics_result(event);
        let mut count = 0;
        let topics = c::rd_kafka_DescribeTopics_result_topics(answer, &raw mut count);
        if count == 0 {
            return Err(RDKafkaErrorCode::UnknownTopicOrPartition);
        }
        result(c::rd_kafka_error_code(c::rd_kafka_TopicDescription_error(*topics)))?;
        let id = c::rd_kafka_TopicDescription_topic_id(*topics);
        (c::rd_kafka_Uuid_most_significant_bits(id), c::rd_kafka_Uuid_least_significant_bits(id))
    };
    Ok(((high, low) != (0, 0)).then(|| format!("{high:016x}{low:016x}")))
}

/// The metadata of each offset in `list`. Any client chooses these bytes, so they need not be UTF-8.
pub(super) fn offset_labels(list: &TopicPartitionList) -> impl Iterator<Item = &[u8]> {
    // SAFETY: the list is alive while it is borrowed, and has `count` elements. Their metadata are null or have their size.
    (0..list.count()).map(|index| unsafe {
        let element = &*(*list.ptr()).elems.add(index);
        let bytes = element.metadata.cast::<u8>().cast_const();
        if bytes.is_null() { &[][..] } else { slice::from_raw_parts(bytes, element.metadata_size) }
    })
}

/// Whether a message whose delivery has failed may be in its topic all the same.
pub(super) fn may_be_written(message: &BorrowedMessage<'_>) -> bool {
    // SAFETY: the message is alive while it is borrowed.
    unsafe { c::rd_kafka_message_status(message.ptr()) != RD_KAFKA_MSG_STATUS_NOT_PERSISTED }
}

/// Passes the name and value of each header to `visit`. Any producer chooses these bytes, so they need not be UTF-8.
pub(super) fn each_header(
    message: &BorrowedMessage<'_>,
    mut visit: impl FnMut(&[u8], Option<&[u8]>),
) {
    let mut headers = ptr::null_mut();
    // SAFETY: the message is alive while it is borrowed.
    if result(unsafe { c::rd_kafka_message_headers(message.ptr(), &raw mut headers) }).is_err() {
        return;
    }

    for index in 0.. {
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut size = 0;

        // SAFETY: the message owns `headers` and all that they point to. On success `name` ends in a zero, and `value` is
        // null or has `size` bytes.
        let (name, value) = unsafe {
            let name_at = &raw mut name;
            let value_at = &raw mut value;
            let code = c::rd_kafka_header_get_all(headers, index, name_at, value_at, &raw mut size);
            if result(code).is_err() {
                return;
            }
            let value = (!value.is_null()).then(|| slice::from_raw_parts(value.cast::<u8>(), size));
            (CStr::from_ptr(name).to_bytes(), value)
        };
        visit(name, value);
    }
}
