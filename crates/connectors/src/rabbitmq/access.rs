//! The addresses, login and certificates of a component, and one attempt to connect with them.

use super::{
    fault::{Fault, refusal},
    options::time,
};
use crate::{CONNECT_WITHIN, ConnectorContext};
use lapin::{
    Connection, ConnectionProperties, ErrorKind,
    protocol::AMQPSoftError,
    tcp::{AMQPUriTcpExt, RustlsConnector},
    uri::{AMQPScheme, AMQPUri, SASLMechanism},
};
use outrigger_calls::ClientTls;
use outrigger_kernel::{Deadline, World, within};
use outrigger_resources::{Issue, Settings};
use std::{io, sync::Arc, time::Duration};

/// A connection counts as lost after twice this silence.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// How to reach a server, or the nodes of a cluster. It is not `Debug`, and a URI is never displayed: it has the password.
pub(super) struct Access {
    /// At least one.
    pub(super) nodes: Vec<AMQPUri>,
    tls: Option<Arc<ClientTls>>,
    client_name: String,
}

impl Access {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let mut nodes = nodes(settings)?;
        let heartbeat = time(settings, "heartBeat")?.unwrap_or(HEARTBEAT);
        let heartbeat = u16::try_from(heartbeat.as_secs()).unwrap_or(u16::MAX);
        let is_external =
            settings.switch("saslExternal")?.or(settings.switch("externalSasl")?) == Some(true);
        if is_external && settings.text("clientCert").is_none() {
            return Err(settings.unusable("saslExternal", "it needs clientCert and clientKey"));
        }

        for node in &mut nodes {
            node.query.heartbeat.get_or_insert(heartbeat);
            if is_external {
                node.query.auth_mechanism = Some(SASLMechanism::External);
            }
        }

        let client_name = settings
            .text("clientName")
            .map_or_else(|| format!("outrigger - {}", context.app_id), str::to_owned);
        Ok(Self { tls: tls(settings, &nodes)?, nodes, client_name })
    }

    pub(super) async fn connect(
        &self,
        node: &AMQPUri,
        world: &dyn World,
    ) -> Result<Connection, Fault> {
        let tls = self.tls.as_ref().map(|tls| RustlsConnector::from(tls.config()));
        let connecting = Connection::connector(
            // The library would add TLS with rules of its own about whom to trust.
            AMQPUri { scheme: AMQPScheme::AMQP, ..node.clone() },
            lapin::runtime::default_runtime()?,
            async move |uri: AMQPUri, runtime| {
                let stream = uri.connect_async(&runtime).await?;
                match &tls {
                    Some(tls) => Ok(stream.into_rustls(tls, &uri.authority.host).await?),
                    None => Ok(stream),
                }
            },
            ConnectionProperties::default().with_connection_name(self.client_name.as_str().into()),
        );

        let due = Deadline::after(world, CONNECT_WITHIN);
        let why = match within(world, due, Box::pin(connecting)).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => describe(&error),
            Err(_) => "did not respond in time".to_owned(),
        };
        Err(Fault::Unreachable { endpoint: endpoint(node), why })
    }

    /// Tells this virtual host from all others.
    pub(super) fn system(&self) -> String {
        let nodes = self.nodes.iter().map(|node| format!("{}/{}", endpoint(node), node.vhost));
        Vec::from_iter(nodes).join(",")
    }
}

fn endpoint(node: &AMQPUri) -> String {
    format!("{}:{}", node.authority.host, node.authority.port)
}

/// The nodes from a connection string, or else the one node that separate entries describe.
fn nodes(settings: &Settings<'_>) -> Result<Vec<AMQPUri>, Issue> {
    let protocol = settings.text("protocol").map(str::parse::<AMQPScheme>).transpose();
    let protocol = protocol.map_err(|_| settings.malformed("protocol", "amqp or amqps"))?;
    for entry in ["connectionString", "host"] {
        let Some(text) = settings.text(entry) else { continue };
        let nodes = parse_list(text).ok_or_else(|| {
            settings.unusable(entry, "it is not a URL such as amqp://USER:PASSWORD@HOST:5672")
        })?;
        let scheme = protocol.as_ref().or(nodes.first().map(|first| &first.scheme));
        if nodes.iter().any(|node| Some(&node.scheme) != scheme) {
            return Err(settings.unusable(entry, "the component names both amqp and amqps"));
        }
        return Ok(nodes);
    }

    let hostname = settings.text("hostname").unwrap_or("localhost");
    let mut node = parse(&format!("{}://{hostname}", protocol.unwrap_or_default()))
        .ok_or_else(|| settings.unusable("hostname", "it is not HOST or HOST:PORT"))?;
    if let Some(username) = settings.text("username") {
        username.clone_into(&mut node.authority.userinfo.username);
    }
    if let Some(password) = settings.text("password") {
        password.clone_into(&mut node.authority.userinfo.password);
    }
    Ok(vec![node])
}

/// URLs with commas between them. A password may have commas too.
fn parse_list(text: &str) -> Option<Vec<AMQPUri>> {
    let mut urls: Vec<String> = Vec::new();
    for part in text.split(',') {
        match urls.last_mut() {
            Some(url) if !part.contains("://") => url.extend([",", part]),
            _ => urls.push(part.to_owned()),
        }
    }
    urls.iter().map(|url| parse(url)).collect()
}

fn parse(url: &str) -> Option<AMQPUri> {
    let mut node: AMQPUri = url.parse().ok()?;
    // Dapr's client takes a slash at the end for the default virtual host.
    if node.vhost.is_empty() {
        node.vhost.push('/');
    }
    Some(node)
}

fn tls(settings: &Settings<'_>, nodes: &[AMQPUri]) -> Result<Option<Arc<ClientTls>>, Issue> {
    let entries = ["caCert", "clientCert", "clientKey"];
    let [authority, certificate, key] = entries.map(|name| settings.text(name).map(str::as_bytes));
    let named = entries.into_iter().find(|name| settings.text(name).is_some());
    if nodes.iter().all(|node| node.scheme == AMQPScheme::AMQP) {
        let why = "the protocol is amqp, which is not encrypted: use amqps";
        return named.map_or(Ok(None), |entry| Err(settings.unusable(entry, why)));
    }
    ClientTls::from_pem(authority, certificate, key)
        .map(Some)
        .map_err(|error| settings.unusable(named.unwrap_or("caCert"), &error.to_string()))
}

/// Cause and remedy, to follow "RabbitMQ at ADDRESS".
fn describe(error: &lapin::Error) -> String {
    if let Some((AMQPSoftError::ACCESSREFUSED, _)) = refusal(error) {
        return "refuses the login: check the user and password, or the client's certificate"
            .to_owned();
    }
    match error.kind() {
        ErrorKind::ProtocolError(reply) => format!("refuses: {}", reply.get_message()),
        ErrorKind::IOError(cause) => match cause.kind() {
            io::ErrorKind::ConnectionRefused => {
                "is not there: nothing listens at that address".to_owned()
            }
            io::ErrorKind::InvalidData => {
                format!("fails the TLS handshake ({cause}): check the port, caCert and clientCert")
            }
            _ => format!("cannot be reached: {cause}"),
        },
        _ => format!("cannot be reached: {error}"),
    }
}

#[cfg(test)]
#[test]
fn a_list_is_split_between_urls_only() {
    let nodes = parse_list("amqp://me:a,b%40@one/, amqp://two:1/shop").unwrap();
    assert_eq!(Vec::from_iter(nodes.iter().map(endpoint)), ["one:5672", "two:1"]);
    assert_eq!(nodes[0].authority.userinfo.password, "a,b@");
    assert_eq!([&nodes[0].vhost, &nodes[1].vhost], ["/", "shop"]);
    assert!(parse_list("one:5672").is_none());
}
