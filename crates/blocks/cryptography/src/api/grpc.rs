//! Streaming encryption and decryption over gRPC: only one segment of a document is in memory at a time.

use super::operation::{Encryption, failed, find, incomplete};
use crate::{Head, Segments};
use bytes::{Bytes, BytesMut};
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use outrigger_kernel::{Deadline, within};
use outrigger_proto::{common::v1::StreamPayload, runtime::v1 as pb};
use outrigger_server::{
    grpc::{Answer, Call, Rpc, rpc},
    names,
};
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("EncryptAlpha1", "crypto", |x, request| x.both_streaming(request, encrypt)),
    rpc("DecryptAlpha1", "crypto", |x, request| x.both_streaming(request, decrypt)),
];

/// The timeout for the first message of a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

type Chunks = BoxStream<'static, Result<Bytes, Status>>;

async fn encrypt(
    x: Call,
    request: Request<Streaming<pb::EncryptRequest>>,
) -> Answer<BoxStream<'static, Result<pb::EncryptResponse, Status>>> {
    let mut incoming = request.into_inner();
    let pb::EncryptRequest { options, payload } = first(&x, &mut incoming).await?;
    let options = options.ok_or_else(no_options)?;
    for (value, name) in
        [(&options.key_name, "keyName"), (&options.key_wrap_algorithm, "keyWrapAlgorithm")]
    {
        if value.is_empty() {
            let what = format!("missing property '{name}' in the options message");
            return Err(incomplete(&what).into());
        }
    }

    let encryption = Encryption {
        key: &options.key_name,
        wrapping: &options.key_wrap_algorithm,
        cipher: &options.data_encryption_cipher,
        omit_key: options.omit_decryption_key_name,
        decryption_key: &options.decryption_key_name,
    };

    let component = find(&x.host, &options.component_name)?;
    let (head, segments) = component.seal(&x.host, encryption, x.deadline).await?;
    let rest = incoming.map_ok(|message| (message.options.is_some(), message.payload));
    let transformed = stream::iter([Ok(head)]).chain(transformed(segments, pieces(payload, rest)));
    let response =
        numbered(transformed).map_ok(|payload| pb::EncryptResponse { payload: Some(payload) });
    Ok(Response::new(response.boxed()))
}

async fn decrypt(
    x: Call,
    request: Request<Streaming<pb::DecryptRequest>>,
) -> Answer<BoxStream<'static, Result<pb::DecryptResponse, Status>>> {
    let mut incoming = request.into_inner();
    let pb::DecryptRequest { options, payload } = first(&x, &mut incoming).await?;
    let options = options.ok_or_else(no_options)?;
    let component = find(&x.host, &options.component_name)?;
    let rest = incoming.map_ok(|message| (message.options.is_some(), message.payload));
    let mut pieces = pieces(payload, rest);
    let mut content = BytesMut::new();
    let head = loop {
        match Head::take(names::ENCRYPTED_DOCUMENT, &mut content).map_err(|error| failed(&error))? {
            Some(head) => break head,
            None => match pieces.try_next().await? {
                Some(piece) => content.extend_from_slice(&piece),
                None => return Err(failed(&"invalid header: it has no end").into()),
            },
        }
    };
    let mut segments = component.open(&x.host, head, &options.key_name, x.deadline).await?;
    segments.push(&content);

    let response = numbered(transformed(segments, pieces));
    let response = response.map_ok(|payload| pb::DecryptResponse { payload: Some(payload) });
    Ok(Response::new(response.boxed()))
}

/// The first message, which has the options.
async fn first<T>(x: &Call, incoming: &mut Streaming<T>) -> Result<T, Status> {
    let world = &*x.host.world;
    let first =
        within(world, Deadline::after(world, FIRST_MESSAGE_TIMEOUT), incoming.message()).await;
    let first = first.map_err(|_| incomplete("error waiting for first message: none came"))??;
    first.ok_or_else(|| no_options().into())
}

fn no_options() -> outrigger_server::errors::Fault {
    incomplete("first message does not contain the required options")
}

/// The chunks of the incoming document, starting with that of the first message. Checks their sequence numbers.
fn pieces(
    first: Option<StreamPayload>,
    rest: impl Stream<Item = Result<(bool, Option<StreamPayload>), Status>> + Send + 'static,
) -> Chunks {
    let mut expected = 0;
    let pieces = stream::iter([Ok((false, first))]).chain(rest);
    let piece = move |message: Result<(bool, Option<StreamPayload>), Status>| match message {
        Err(status) => Some(Err(status)),
        Ok((true, _)) => Some(Err(failed(&"options found in non-leading message").into())),
        Ok((false, None)) => None,
        Ok((false, Some(StreamPayload { data, seq }))) => {
            let wanted = expected;
            expected += 1;
            Some(if seq == wanted {
                Ok(data)
            } else {
                let reason =
                    format!("invalid sequence number received: {seq} (expected: {wanted})");
                Err(failed(&reason).into())
            })
        }
    };
    let mut piece = piece;
    pieces.filter_map(move |message| std::future::ready(piece(message))).boxed()
}

/// Encrypts or decrypts the chunks as they arrive.
fn transformed(segments: Segments, pieces: Chunks) -> Chunks {
    let turn = |(segments, mut pieces): (Option<Segments>, Chunks)| async move {
        let Some(mut segments) = segments else { return Ok(None) };
        loop {
            if let Some(segment) = segments.next_segment().map_err(|error| failed(&error))? {
                return Ok(Some((segment, (Some(segments), pieces))));
            }
            match pieces.try_next().await? {
                Some(piece) => segments.push(&piece),
                None => {
                    let last = segments.finish().map_err(|error| failed(&error))?;
                    return Ok(last.map(|last| (last, (None, pieces))));
                }
            }
        }
    };
    stream::try_unfold((Some(segments), pieces), turn).boxed()
}

/// The chunks with the sequence numbers that clients expect.
fn numbered(
    pieces: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> impl Stream<Item = Result<StreamPayload, Status>> + Send + 'static {
    let numbered = pieces.zip(stream::iter(0..));
    numbered.map(|(piece, seq)| piece.map(|data| StreamPayload { data, seq }))
}
