//! Every route and RPC, in two namespaces with equal names. The requests are in `cases.txt`.

mod held;

use super::{Store, with_space, with_streams};
use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use outrigger_keyspace::{Direction, KeyRange, Level};
use outrigger_namespaces::tables::prefix_of;
use outrigger_tests::{
    App, Node, Reply, app::subscriptions, components::component, eventually, orders::Shop, ports,
    wait,
};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

const CASES: &str = include_str!("cases.txt");
const POLICY: &str = "apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: calls}
spec:
  policies: {circuitBreakers: {shop: {trip: consecutiveFailures > 5}}}
  targets: {apps: {shop: {circuitBreaker: shop}}}";
const SCHEDULE: &str = "apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: yearly}
scopes: [shop]
spec: {triggers: [{schedule: '@yearly'}]}";
/// How many the first section starts.
const SAGAS: usize = 5;
/// How long a stream is read.
const STREAM_TIME: Duration = Duration::from_millis(200);

pub(super) struct Case<'a> {
    pub(super) name: &'a str,
    pub(super) status: u16,
    /// `None` for an RPC.
    pub(super) route: Option<(&'a str, &'a str)>,
    body: &'a str,
}

/// The cases that fill a namespace, read it, change it, and end it.
pub(super) fn sections() -> Result<[Vec<Case<'static>>; 4]> {
    let case = |line: &'static str| {
        let word = |text: &'static str| text.split_once(' ').unwrap_or((text, ""));
        let (name, rest) = word(line);
        let (status, rest) = word(rest);
        let (method, rest) = word(rest);
        let (path, body) = if method == "RPC" { ("", rest) } else { word(rest) };
        Ok(Case {
            name,
            status: status.parse()?,
            route: (method != "RPC").then_some((method, path)),
            body,
        })
    };
    let section = |text: &'static str| {
        text.lines().skip(1).filter(|line| !line.is_empty()).map(case).collect::<Result<_>>()
    };
    let all = CASES.split("\n## ").skip(1).map(section).collect::<Result<Vec<_>>>()?;
    all.try_into().ok().context("four sections")
}

fn rpcs() -> Result<Vec<MethodDescriptor>> {
    let pool = DescriptorPool::decode(outrigger_proto::DESCRIPTORS)?;
    let served =
        pool.services().filter(|it| ["Dapr", "TaskHubSidecarService"].contains(&it.name()));
    Ok(served.flat_map(|it| Vec::from_iter(it.methods())).collect())
}

/// The app `shop` of one namespace. All that it stores or answers has its mark.
pub(super) struct Side {
    pub(super) node: Node,
    mark: String,
    other_mark: String,
    shop: Shop,
    rpcs: Vec<MethodDescriptor>,
    session: String,
}

impl Side {
    pub(super) fn start(store: &Store, namespace: &str, other: &str) -> Result<Self> {
        let mark = format!("of-{namespace}");
        let answer = json!({"from": mark});
        let shop = Shop(App::start(move |request| match &*request.path {
            "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["news"])),
            "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
            _ => Reply::json(&answer),
        })?);
        let listen = format!("127.0.0.1:{}", ports::free());
        let peers = format!("us=127.0.0.1:{}", ports::free());
        let files = [
            POLICY.to_owned(),
            SCHEDULE.to_owned(),
            component("sharded", "state.sharded", "v1", &[("shards", "embedded:a, embedded:b")]),
            component(
                "site",
                "state.replicated",
                "v1",
                &[
                    ("site", "eu"),
                    ("listen", &listen),
                    ("peers", &peers),
                    ("secret", &mark.repeat(8)),
                ],
            ),
            component("env", "secretstores.local.env", "v1", &[("prefix", "SHOP_")]),
            component(
                "hook",
                "bindings.http",
                "v1",
                &[("url", &format!("http://127.0.0.1:{}/hook", shop.0.port))],
            ),
        ];
        let start = with_streams(shop.sidecar("1h")).resource("more.yaml", &files.join("\n---\n"));
        let node = store.place(namespace, start).environment("SHOP_K", &mark).ready()?;
        let session = node
            .post(
                "/v1.0-alpha1/sessions/lockstore",
                &json!({"name": mark, "expiryInSeconds": 600}),
            )?
            .json();
        let session = session["session"].as_str().with_context(|| session.to_string())?.to_owned();
        Ok(Self { node, mark, other_mark: format!("of-{other}"), shop, rpcs: rpcs()?, session })
    }

    /// Returns what was unexpected about the statuses. Fails if a response or a call of the app has the other side's mark.
    pub(super) fn run(&self, cases: &[Case<'_>]) -> Result<Vec<String>> {
        let mut unexpected = Vec::new();
        for case in cases {
            let (status, text) = self.send(case).context(case.name.to_owned())?;
            ensure!(
                !text.contains(&self.other_mark),
                "{} shows the other namespace: {text}",
                case.name
            );
            if status != case.status {
                unexpected.push(format!("{} {status}: {text:.250}", case.name));
            }
        }
        ensure!(
            self.shop.0.seen().iter().all(|it| !it.json().to_string().contains(&self.other_mark)),
            "the app is shown the other namespace"
        );
        Ok(unexpected)
    }

    /// The status and the text of the response. Over HTTP, the text ends with the header `Retry-After`, if there is one.
    pub(super) fn send(&self, case: &Case<'_>) -> Result<(u16, String)> {
        let bytes = BASE64_STANDARD.encode(json!(self.mark).to_string());
        let filled = |text: &str| {
            text.replace("$MARK", &self.mark)
                .replace("$BYTES", &bytes)
                .replace("$SESSION", &self.session)
        };
        let Some((method, path)) = case.route else {
            return tokio::runtime::Runtime::new()?
                .block_on(self.rpc(case.name, &filled(case.body)));
        };
        let headers = [
            ("content-type", "application/json"),
            ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
        ];
        let response = self.node.send(
            method,
            &filled(path).replace('~', "/v1.0-alpha1/"),
            &headers,
            filled(case.body).as_bytes(),
        )?;
        let retry = response.header("retry-after").map(|it| format!("\nRetry-After: {it}"));
        Ok((response.status, response.text() + &retry.unwrap_or_default()))
    }

    #[expect(clippy::disallowed_methods, reason = "the runtime is a real process")]
    async fn rpc(&self, name: &str, json: &str) -> Result<(u16, String)> {
        let method = self.rpcs.iter().find(|it| it.name() == name).context("no such RPC")?;
        let message = DynamicMessage::deserialize(
            method.input(),
            &mut serde_json::Deserializer::from_str(json),
        )?
        .encode_to_vec();
        let frame = [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat();
        let request = http::Request::post(format!(
            "http://runtime/{}/{name}",
            method.parent_service().full_name()
        ));
        let request = request
            .header("content-type", "application/grpc")
            .body(Full::new(Bytes::from(frame)))?;
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", self.node.ports.grpc)).await?;
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket))
                .await?;
        tokio::spawn(connection);
        let response = tokio::time::timeout(wait::SOON, sender.send_request(request)).await??;
        let (mut head, mut body) = response.into_parts();
        let timeout = if method.is_server_streaming() { STREAM_TIME } else { Duration::MAX };
        let mut text = String::new();
        while let Ok(Some(frame)) = tokio::time::timeout(timeout, body.frame()).await {
            let frame = frame?;
            text.extend(frame.data_ref().map(|it| String::from_utf8_lossy(it)));
            head.headers.extend(frame.into_trailers().unwrap_or_default());
        }
        let header = |name| head.headers.get(name).and_then(|it| it.to_str().ok());
        Ok((
            header("grpc-status").unwrap_or("0").parse()?,
            text + header("grpc-message").unwrap_or_default(),
        ))
    }
}

/// The keys of the first namespace whose rows have `mark`.
pub(super) fn marked_rows(store: &Store, mark: &str) -> Result<BTreeSet<Bytes>> {
    with_space(store.folder.path(), async |space| {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let page =
            snapshot.scan(&KeyRange::prefix(prefix_of(1)), usize::MAX, Direction::Forward).await?;
        let marked = page.entries.into_iter().filter(|it| {
            String::from_utf8_lossy(&[&*it.key, &it.value.bytes].concat()).contains(mark)
        });
        Ok(marked.map(|it| it.key).collect())
    })
}

fn run_in_both(store: &Store) -> Result<()> {
    let [fill, read, change, end] = sections()?;
    let live = Side::start(store, "live", "trial")?;
    let mut unexpected = live.run(&fill)?;
    // Its sagas are at rest from here on.
    eventually("the first steps", || (live.shop.calls("/reserve") == SAGAS).then_some(()));
    unexpected.extend(live.run(&read)?);
    let before = marked_rows(store, &live.mark)?;

    // First on what only the other side has, and then on its own.
    let mut trial = Side::start(store, "trial", "live")?;
    let own_session = std::mem::replace(&mut trial.session, live.session.clone());
    trial.run(&read)?;
    trial.run(&change)?;
    trial.session = own_session;
    for cases in [&fill, &read] {
        trial.run(cases)?;
    }
    unexpected.extend(live.run(&read)?);
    for cases in [&change, &end[..1]] {
        trial.run(cases)?;
    }
    assert_eq!(
        Vec::from_iter(before.difference(&marked_rows(store, &live.mark)?)),
        Vec::<&Bytes>::new()
    );
    assert_eq!(marked_rows(store, &trial.mark)?, BTreeSet::new());
    for cases in [&read, &change, &end[1..]] {
        unexpected.extend(live.run(cases)?);
    }
    ensure!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    Ok(())
}

#[test]
fn neither_of_two_namespaces_sees_or_changes_the_other() -> Result<()> {
    run_in_both(&Store::with(&["live", "trial"])?)
}

#[test]
fn the_same_requests_find_what_namespaces_share_that_were_never_created() -> Result<()> {
    let found = format!("{:#}", run_in_both(&Store::with(&[])?).unwrap_err());
    ensure!(found.contains("shows the other namespace"), "{found}");
    Ok(())
}

#[test]
fn every_route_and_rpc_has_a_case() -> Result<()> {
    let cases = BTreeSet::from_iter(
        sections()?.iter().flatten().map(|it| (it.route.is_some(), it.name.to_owned())),
    );
    let routes =
        outrigger_node::BLOCKS.routes().all().map(|(route, ..)| (true, route.name.to_owned()));
    let served =
        BTreeSet::from_iter(routes.chain(rpcs()?.iter().map(|it| (false, it.name().to_owned()))));
    ensure!(served == cases, "{:?}", Vec::from_iter(served.symmetric_difference(&cases)));
    for case in sections()?.iter().flatten() {
        if let Some((method, path)) = case.route {
            let path = path.split('?').next().unwrap_or_default().replace('~', "/v1.0-alpha1/");
            let route = outrigger_node::BLOCKS
                .routes()
                .find(&method.parse()?, &path)
                .map(|it| it.route.name);
            assert_eq!(route, Some(case.name));
        }
    }
    Ok(())
}
