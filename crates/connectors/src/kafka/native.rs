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
    let (mut metadata, timeout) = (ptr::null(), timeout.as_millis().try_into().unwrap_or(i32::MAX));
    // SAFETY: the client is alive, and the topic may be null. On success `metadata` is ours to free.
    unsafe {
        let client = client.native_ptr();
        result(c::rd_kafka_metadata(client, 0, ptr::null_mut(), &raw mut metadata, timeout))?;
        c::rd_kafka_metadata_destroy(metadata);
    }
    Ok(())
}

/// Asks `broker` for the id of `topic`; `None` if it has no topic ids.
pub(super) fn topic_id(
    client: &Client<impl ClientContext>,
    broker: i32,
    topic: &str,
    timeout: Duration,
) -> Result<Option<String>, RDKafkaErrorCode> {
    let name = CString::new(topic).map_err(|_| RDKafkaErrorCode::InvalidTopic)?;
    let (mut names, timeout) =
        ([name.as_ptr()], timeout.as_millis().try_into().unwrap_or(i32::MAX));
    let mut error: [c_char; 64] = [0; 64];
    // SAFETY: the client is alive, and the arrays have the lengths that are given. The request copies the name and the
    // options, and keeps its own reference to the queue. All that is created here, and the event, is freed once.
    unsafe {
        let client = client.native_ptr();
        let kind = c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
        let options = c::rd_kafka_AdminOptions_new(client, kind);
        c::rd_kafka_AdminOptions_set_request_timeout(
            options,
            timeout,
            error.as_mut_ptr(),
            error.len(),
        );
        c::rd_kafka_AdminOptions_set_broker(options, broker, error.as_mut_ptr(), error.len());
        let topics = c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let queue = c::rd_kafka_queue_new(client);
        c::rd_kafka_DescribeTopics(client, topics, options, queue);
        let event = c::rd_kafka_queue_poll(queue, timeout.saturating_mul(2));
        let mut id = Err(RDKafkaErrorCode::OperationTimedOut);
        if !event.is_null() {
            id = described_id(event);
            c::rd_kafka_event_destroy(event);
        }
        c::rd_kafka_queue_destroy(queue);
        c::rd_kafka_TopicCollection_destroy(topics);
        c::rd_kafka_AdminOptions_destroy(options);
        id
    }
}

/// # Safety
/// `event` is alive, and the answer to `DescribeTopics`.
unsafe fn described_id(
    event: *mut c::rd_kafka_event_t,
) -> Result<Option<String>, RDKafkaErrorCode> {
    // SAFETY: the event owns all that these calls return. The array has `count` descriptions, each with an id; their errors
    // may be null.
    let (high, low) = unsafe {
        result(c::rd_kafka_event_error(event))?;
        let (answer, mut count) = (c::rd_kafka_event_DescribeTopics_result(event), 0);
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
        let one = &*(*list.ptr()).elems.add(index);
        let bytes = one.metadata.cast::<u8>().cast_const();
        if bytes.is_null() { &[][..] } else { slice::from_raw_parts(bytes, one.metadata_size) }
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
        let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
        // SAFETY: the message owns `headers` and all that they point to. On success `name` ends in a zero, and `value` is
        // null or has `size` bytes.
        let (name, value) = unsafe {
            let (name_at, value_at) = (&raw mut name, &raw mut value);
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
