//! Finds a node of a Redis Cluster that answers.
//!
//! The driver waits for every node that it is given, and reads the map of slots again only when a connection breaks or a node
//! redirects. A silent node does neither. So a connection begins with one node that answers, and is replaced after a timeout.

use super::target::{Address, RedisTarget, with_resp2};
use futures_util::future::select_ok;
use parking_lot::Mutex;
use redis::{
    Arg, AsyncConnectionConfig, Cmd, FromRedisValue, RedisResult, Script, ScriptInvocation, Value,
    cmd,
};
use std::collections::BTreeSet;

/// The nodes that the cluster named last, which may be others than the configured ones.
#[derive(Default)]
pub(super) struct KnownNodes(Mutex<Vec<Address>>);

impl KnownNodes {
    /// The node that answers first.
    pub(super) async fn first(&self, target: &RedisTarget) -> RedisResult<Address> {
        let nodes_seen = || self.0.lock();
        let candidates: BTreeSet<Address> =
            target.addresses.iter().chain(&*nodes_seen()).cloned().collect();
        let ask = |address: Address| {
            Box::pin(async move {
                let config = AsyncConnectionConfig::new();
                let config = config.set_connection_timeout(None).set_response_timeout(None);
                let client = with_resp2(&target.client(Some(&address))?)?;
                let mut node = client.get_multiplexed_async_connection_with_config(&config).await?;
                let slots = cmd("CLUSTER").arg("SLOTS").query_async(&mut node).await?;
                RedisResult::Ok((address, nodes_of(slots)))
            })
        };

        let ((address, nodes), _) = select_ok(candidates.into_iter().map(ask)).await?;
        *nodes_seen() = nodes;
        Ok(address)
    }
}

/// The addresses in the reply to `CLUSTER SLOTS`: each range has its bounds, and then a host and a port for each node.
fn nodes_of(slots: Vec<Vec<Value>>) -> Vec<Address> {
    let address = |node| {
        let mut fields = Vec::<Value>::from_redis_value(node).ok()?.into_iter();
        let host = String::from_redis_value(fields.next()?).ok()?;
        let port = u16::from_redis_value(fields.next()?).ok()?;
        (!matches!(&*host, "" | "?")).then_some((host, port))
    };
    slots.into_iter().flat_map(|range| range.into_iter().skip(2)).filter_map(address).collect()
}

/// An `EVAL` with the text of `source` and the keys and arguments of `script`, for a node that does not know it yet.
pub(super) fn with_source(source: &Script, script: &ScriptInvocation<'_>) -> Cmd {
    // `SCRIPT LOAD text` and `EVALSHA hash rest...` are the driver's only ways to give them out.
    let load = Cmd::load_script(source);
    let call = Cmd::invoke_script(script);
    let mut eval = cmd("EVAL");
    for argument in load.args_iter().skip(2).chain(call.args_iter().skip(2)) {
        if let Arg::Simple(bytes) = argument {
            eval.arg(bytes);
        }
    }
    eval
}
