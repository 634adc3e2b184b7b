//! New pods whose settings name a server that does not respond.
#![cfg(feature = "redis")]

use super::{NO_RELOAD, Pod, component, queues::Redis};
use outrigger_kernel::{TokioWorld, World};
use outrigger_kubernetes::feed::{Content, Offer};
use serde_json::json;
use std::{path::Path, sync::Arc};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

/// These generations of a store whose address is in a Secret.
fn store_at(address: &str, generations: &[i64]) -> Offer {
    let host = json!({ "name": "redisHost", "secretKeyRef": { "name": "s", "key": "k" } });
    let spec = json!({ "type": "state.redis", "metadata": [host] });
    let mut offer = component("a", &Vec::from_iter(generations.iter().map(|it| (*it, &spec))));
    for version in &mut offer.versions {
        let values = [("k".to_owned(), Content(address.into()))].into();
        Arc::make_mut(version).secrets.insert("s".to_owned(), values);
    }
    offer
}

/// Starts a Redis that says OK to every command, and returns its address.
pub(super) async fn working_redis() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let world = TokioWorld::new();
    let spawner = Arc::clone(&world);
    let accepting = async move {
        while let Ok((socket, _)) = listener.accept().await {
            let serving = async move {
                let mut lines = BufReader::new(socket).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.starts_with('*') {
                        drop(lines.get_mut().write_all(b"+OK\r\n").await);
                    }
                }
            };
            drop(world.spawn("connection", Box::pin(serving)));
        }
    };
    drop(spawner.spawn("redis", Box::pin(accepting)));
    address
}

async fn starts(folder: &Path, name: &str, offer: &Offer) -> bool {
    Pod::among(folder, name, &[]).send(&[offer]).await.waits.is_none()
}

#[tokio::test]
async fn a_wrong_secret_replaces_no_working_pod_even_before_that_hears_of_it() {
    for variables in [&[][..], NO_RELOAD] {
        let folder = tempfile::tempdir().unwrap();
        let down = Redis::new();
        let mut first = Pod::among(folder.path(), "first", variables);
        let old = working_redis().await;
        first.send(&[&store_at(&old, &[1])]).await;
        first.register().await;

        let mut new = Pod::among(folder.path(), "new", variables);
        // The Secret alone, and together with the Component.
        for generations in [&[1][..], &[2, 1]] {
            let reason = new.send(&[&store_at(&down.address(), generations)]).await.waits.unwrap();
            assert!(reason.contains("works in another pod"), "{reason}");
            assert!(!reason.contains(&down.address()), "{reason}");
        }
        let mut optional = store_at(&down.address(), &[1]);
        optional.item.is_optional = true;
        assert!(starts(folder.path(), "optional", &optional).await);

        let moved = working_redis().await;
        assert_eq!(new.send(&[&store_at(&moved, &[1])]).await.waits, None);
    }
}

#[tokio::test]
async fn an_outage_stops_no_start() {
    let folder = tempfile::tempdir().unwrap();
    let servers = [Redis::new(), Redis::new()];
    let [old, moved] = servers.each_ref().map(|it| store_at(&it.address(), &[1]));
    let mut first = Pod::among(folder.path(), "first", &[]);
    assert_eq!(first.send(&[&old]).await.waits, None);
    first.register().await;
    assert!(starts(folder.path(), "same", &old).await);
    assert!(starts(folder.path(), "moved", &moved).await);
}
