//! Locks of etcd, the two ways its clients have: the recipe of its client library (a transaction that creates a key under the
//! client's lease, a delete), and the lock service of the server, which does the same and waits there.
//!
//! Every client has one lease for all its locks, granted before the clock runs.

use crate::{
    load::Sample,
    store::{nanoseconds, runtime},
};
use anyhow::{Context, Result, ensure};
use http::uri::PathAndQuery;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::{client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

const CONNECTIONS: usize = 4;
const LEASE_SECONDS: i64 = 300;

/// The way to take a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// As the client library does it; for locks without contention.
    Recipe,
    /// `v3lockpb.Lock`.
    Service,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGrant {
    #[prost(int64, tag = "1")]
    ttl: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGranted {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Lock {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Locked {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

/// `UnlockRequest` and `DeleteRangeRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct Key {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

#[derive(Clone, PartialEq, prost::Message)]
struct Txn {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<Operation>,
}

/// Compares the creation revision of `key` with 0, the default value: true if the key does not exist.
#[derive(Clone, PartialEq, prost::Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
}

const CREATE_REVISION: i32 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Operation {
    #[prost(message, optional, tag = "1")]
    range: Option<Range>,
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    end: Vec<u8>,
    #[prost(int64, tag = "3")]
    limit: i64,
    #[prost(int32, tag = "5")]
    order: i32,
    #[prost(int32, tag = "6")]
    target: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

struct Client {
    grpc: Grpc<Channel>,
    lease: i64,
}

impl Client {
    async fn new(channel: Channel) -> Result<Self> {
        let mut client = Self { grpc: Grpc::new(channel), lease: 0 };
        let grant = LeaseGrant { ttl: LEASE_SECONDS };
        let granted: LeaseGranted = client.call("/etcdserverpb.Lease/LeaseGrant", grant).await?;
        ensure!(granted.id != 0, "etcd granted no lease");
        client.lease = granted.id;
        Ok(client)
    }

    async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await?;
        let codec = ProstCodec::<Q, A>::default();
        let request = tonic::Request::new(request);
        Ok(self.grpc.unary(request, PathAndQuery::from_static(path), codec).await?.into_inner())
    }

    /// Takes the lock `name`; returns the key that represents it.
    async fn lock(&mut self, way: Way, name: &str) -> Result<Vec<u8>> {
        if way == Way::Service {
            let lock = Lock { name: name.as_bytes().to_vec(), lease: self.lease };
            let locked: Locked = self.call("/v3lockpb.Lock/Lock", lock).await?;
            return Ok(locked.key);
        }
        let key = format!("{name}/{:x}", self.lease).into_bytes();
        let start = format!("{name}/").into_bytes();
        let end = format!("{name}0").into_bytes();
        // The key created first under the name holds the lock.
        let first = Range { key: start, end, limit: 1, order: 1, target: 2 };
        let own = Range { key: key.clone(), ..Range::default() };
        let put = Put { key: key.clone(), lease: self.lease };
        let range = |range| Operation { range: Some(range), put: None };
        let txn = Txn {
            compare: vec![Compare { target: CREATE_REVISION, key: key.clone() }],
            success: vec![Operation { range: None, put: Some(put) }, range(first.clone())],
            failure: vec![range(own), range(first)],
        };
        let answer: TxnResponse = self.call("/etcdserverpb.KV/Txn", txn).await?;
        ensure!(answer.succeeded, "the lock {name} was there already");
        Ok(key)
    }

    async fn unlock(&mut self, way: Way, key: Vec<u8>) -> Result<()> {
        let path = match way {
            Way::Recipe => "/etcdserverpb.KV/DeleteRange",
            Way::Service => "/v3lockpb.Lock/Unlock",
        };
        self.call::<_, Nothing>(path, Key { key }).await?;
        Ok(())
    }
}

/// Closed loop of `clients` that take and release locks for `time`; `name(client, number)` names the lock. Each pair is
/// one latency.
pub(crate) fn closed(
    port: u16,
    clients: usize,
    way: Way,
    name: fn(usize, usize) -> String,
    time: Duration,
) -> Result<Sample> {
    runtime()?.block_on(async {
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS.min(clients) {
            let target = Channel::from_shared(format!("http://127.0.0.1:{port}"))?;
            channels.push(target.connect().await.context("etcd does not listen")?);
        }
        let mut ready = Vec::new();
        for client in 0..clients {
            ready.push(Client::new(channels[client % channels.len()].clone()).await?);
        }
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for (number, mut client) in ready.into_iter().enumerate() {
            tasks.spawn(async move {
                let mut latencies = Vec::with_capacity(1 << 14);
                while begun.elapsed() < time {
                    let sent = Instant::now();
                    let key = client.lock(way, &name(number, latencies.len())).await?;
                    client.unlock(way, key).await?;
                    latencies.push(nanoseconds(sent.elapsed()));
                }
                anyhow::Ok(latencies)
            });
        }
        let mut all = Vec::new();
        for latencies in tasks.join_all().await {
            all.extend(latencies?);
        }
        Ok(Sample::new(all, begun.elapsed().as_secs_f64()))
    })
}
