//! One type for the connections to a server and to a cluster.

use futures_util::FutureExt;
use redis::{
    Arg, AsyncConnectionConfig, Cmd, ErrorKind, IntoConnectionInfo, Pipeline, RedisError,
    RedisFuture, Value,
    aio::{ConnectionLike, MultiplexedConnection},
    cluster_async::{ClusterConnection, Connect},
};
use std::{fmt, io};

/// The commands that have another effect or reply if they run twice. For example, a save would fail on the etag that it has
/// just changed, and the app would make its change again.
const UNREPEATABLE: [&str; 8] =
    ["DEL", "EVAL", "EVALSHA", "GETDEL", "INCR", "SET", "XADD", "XREADGROUP"];

/// A connection to one server, or to all servers of a cluster.
#[derive(Clone)]
pub enum Connection {
    /// To one server.
    Node(MultiplexedConnection),
    /// To all servers of a cluster: commands are routed by their first key.
    Cluster(ClusterConnection<ClusterNode>),
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match self {
            Self::Node(connection) => connection.req_packed_command(command),
            Self::Cluster(connection) => connection.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match self {
            Self::Node(connection) => connection.req_packed_commands(commands, offset, count),
            Self::Cluster(connection) => connection.req_packed_commands(commands, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match self {
            Self::Node(connection) => connection.get_db(),
            Self::Cluster(connection) => connection.get_db(),
        }
    }
}

/// A connection to one node of a cluster, which sends `ASKING` together with the command that it is for.
///
/// While a slot migrates, its new owner serves only the command that directly follows `ASKING`. The driver sends the two
/// apart on a shared connection, so that commands of other callers get between them.
///
/// It also keeps the driver from sending a write again when its reply is lost.
#[derive(Clone, Debug)]
pub struct ClusterNode {
    connection: MultiplexedConnection,
    is_asking: bool,
}

impl Connect for ClusterNode {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let connection = MultiplexedConnection::connect_with_config(info, config).await?;
            Ok(Self { connection, is_asking: false })
        })
    }
}

impl ClusterNode {
    /// The error of a connection that is closed already, as after the server's idle timeout. The driver shows that only by
    /// failing a command at once. On an open connection, it skips a command that nobody waits for.
    fn closed(&mut self) -> Option<RedisError> {
        let ping = redis::cmd("PING");
        self.connection.req_packed_command(&ping).now_or_never()?.err()
    }

    fn send<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        if !std::mem::take(&mut self.is_asking) {
            return self.connection.req_packed_command(command);
        }
        Box::pin(async move {
            let mut both = Pipeline::new();
            both.cmd("ASKING").add_command(command.clone());
            let mut replies = self.connection.req_packed_commands(&both, 0, 2).await?;
            Ok(replies.pop().unwrap_or(Value::Nil))
        })
    }
}

/// The loss of a reply, as a kind of I/O error that the driver does not retry.
fn without_retry(error: RedisError) -> RedisError {
    if matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse) {
        io::Error::new(io::ErrorKind::Unsupported, error.to_string()).into()
    } else {
        error
    }
}

fn has_name(command: &Cmd, name: &str) -> bool {
    matches!(command.args_iter().next(), Some(Arg::Simple(first)) if first == name.as_bytes())
}

impl ConnectionLike for ClusterNode {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        if has_name(command, "ASKING") {
            self.is_asking = true;
            return Box::pin(std::future::ready(Ok(Value::Okay)));
        }
        if !UNREPEATABLE.iter().any(|name| has_name(command, name)) {
            return self.send(command);
        }

        Box::pin(async move {
            match self.closed() {
                // Nothing was sent, so the driver may reconnect and retry.
                Some(error) => Err(error),
                None => self.send(command).await.map_err(without_retry),
            }
        })
    }

    /// No pipeline with keys is sent to a cluster, so none is redirected.
    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.connection.req_packed_commands(commands, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }
}
