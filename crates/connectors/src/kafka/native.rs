//! The calls of librdkafka that the crate `rdkafka` does not offer, or not without a panic. No other file has unsafe code.
#![expect(unsafe_code, reason = "calls of C functions; see the decision on librdkafka")]

use super::token::Token;
use rdkafka::{
    ClientContext,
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

/// Whether a message whose delivery has failed may be in its topic all the same.
pub(super) fn may_be_written(message: &BorrowedMessage<'_>) -> bool {
    // SAFETY: the message is alive while it is borrowed.
    unsafe { c::rd_kafka_message_status(message.ptr()) != RD_KAFKA_MSG_STATUS_NOT_PERSISTED }
}

/// Passes the name and value of each header to `visit`. Any producer chooses these bytes, so they need not be UTF-8.
pub(super) fn each_header(message: &BorrowedMessage<'_>, mut visit: impl FnMut(&[u8], &[u8])) {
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
            (CStr::from_ptr(name).to_bytes(), value.unwrap_or_default())
        };
        visit(name, value);
    }
}
