//! Which connections are accepted, and what happens to one that sends malformed data.

use super::{connect, put, serve, text, write};
use crate::{
    Refused, ShareError, Shared,
    limits::{CONNECTIONS_MAX, FRAME_BYTES_MAX},
    socket_path::SocketPath,
    wire::{GREETING_BYTES, VERSION, greeting},
};
use outrigger_kernel::World;
use outrigger_keyspace::memory::Memory;
use outrigger_sim::SimWorld;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

fn served() -> (TempDir, Arc<dyn World>, SocketPath) {
    let folder = tempfile::tempdir().unwrap();
    let world: Arc<dyn World> = SimWorld::new(1);
    serve(folder.path(), Memory::new(world.clone()), &world);
    let socket = SocketPath::of_folder(folder.path());
    (folder, world, socket)
}

/// Sends `bytes`, and returns everything that the server sends until it disconnects.
async fn exchange(socket: &SocketPath, bytes: &[u8]) -> Vec<u8> {
    let mut stream = socket.connect().await.unwrap();
    // The server may disconnect before everything is written.
    let _hung_up = stream.write_all(bytes).await;
    let mut received = Vec::new();
    let _reset = stream.read_to_end(&mut received).await;
    received
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_version_is_refused_by_both_sides() {
    let (_folder, world, socket) = served();
    let response = exchange(&socket, &greeting(VERSION + 1)).await;
    assert_eq!(response, greeting(VERSION), "the version, and nothing else");

    let folder = tempfile::tempdir().unwrap();
    let listener = SocketPath::of_folder(folder.path()).listen().unwrap();
    let newer = async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; GREETING_BYTES]).await.unwrap();
        stream.write_all(&greeting(VERSION + 1)).await.unwrap();
    };
    let (refused, ()) = tokio::join!(Shared::follow(folder.path(), world), newer);
    let refused = refused.unwrap_err();
    assert!(matches!(refused, ShareError::Version { theirs } if theirs == VERSION + 1));
    assert!(refused.to_string().contains("version 2"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_data_ends_only_its_own_connection() {
    let (folder, world, socket) = served();
    let remote = connect(folder.path(), &world).await;
    assert_eq!(exchange(&socket, b"GET / HTTP/1.1\r\n\r\n").await, greeting(VERSION));
    let too_long = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_le_bytes();
    for malformed in [&too_long[..], &[1, 0, 0, 0, 99], &[2, 0, 0, 0, 4, 0x80], &[0; 4]] {
        let mut bytes = greeting(VERSION).to_vec();
        bytes.extend_from_slice(malformed);
        let response = exchange(&socket, &bytes).await;
        assert!(response.starts_with(&greeting(VERSION)), "{malformed:?}");
    }
    write(&*remote, vec![put("a", "1")]).await.unwrap();
    assert_eq!(text(&*remote, "a").await.as_deref(), Some(&b"1"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_bounded() {
    let (folder, world, socket) = served();
    let mut streams: Vec<UnixStream> = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        let mut stream = socket.connect().await.unwrap();
        stream.write_all(&greeting(VERSION)).await.unwrap();
        stream.read_exact(&mut [0; GREETING_BYTES]).await.unwrap();
        streams.push(stream);
    }

    let refused = Shared::follow(folder.path(), world.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("256 connections"), "{refused}");
    // A process that could hold the folder gets the same error, not the one for an unresponsive holder.
    let opener = || Err(Refused::InUse("locked".into()));
    let refused = Shared::open(folder.path(), world.clone(), opener).await.unwrap_err();
    assert!(matches!(refused, ShareError::Refused(_)), "{refused}");
    drop(streams);
    // The server takes a moment to notice.
    while Shared::follow(folder.path(), world.clone()).await.is_err() {
        tokio::task::yield_now().await;
    }
}
