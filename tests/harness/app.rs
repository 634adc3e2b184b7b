//! A mock app on a thread of the test: responds through the test's handler, and records its requests.

use crate::{ports, wait};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::Builder,
};

/// A request that the app received.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The method.
    pub method: String,
    /// The path with its query.
    pub path: String,
    /// The headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Incoming {
    /// The first header of this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON; null if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }
}

/// A response of the app.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The status.
    pub status: u16,
    /// Its headers. With a `content-length` of its own, the connection is closed after the body.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Reply {
    /// A status without a body.
    #[must_use]
    pub fn status(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Vec::new() }
    }

    /// 200 with JSON.
    #[must_use]
    pub fn json(value: &Value) -> Self {
        Self::status(200).with("content-type", "application/json").body(value.to_string())
    }

    /// Adds a header.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    /// An event's acknowledgement: `SUCCESS`, `RETRY` or `DROP`.
    #[must_use]
    pub fn verdict(word: &str) -> Self {
        Self::json(&json!({ "status": word }))
    }
}

/// The app; it ends when dropped.
pub struct App {
    /// The port that the app listens on.
    pub port: u16,
    seen: Arc<Mutex<Vec<Incoming>>>,
    ended: Arc<AtomicBool>,
}

type Handler = dyn Fn(&Incoming) -> Reply + Send + Sync;

impl App {
    /// Starts an app with `handler` on a free port.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn start(handler: impl Fn(&Incoming) -> Reply + Send + Sync + 'static) -> Result<Self> {
        Self::start_on(ports::free(), handler)
    }

    /// Starts an app on a given port, to restart an app.
    ///
    /// # Errors
    /// When the port cannot be bound.
    pub fn start_on(
        port: u16,
        handler: impl Fn(&Incoming) -> Reply + Send + Sync + 'static,
    ) -> Result<Self> {
        Self::start_at((Ipv4Addr::LOCALHOST, port).into(), handler)
    }

    /// Starts an app on any address, as in a pod.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub fn start_at(
        address: SocketAddr,
        handler: impl Fn(&Incoming) -> Reply + Send + Sync + 'static,
    ) -> Result<Self> {
        let port = address.port();
        let listener = TcpListener::bind(address)
            .with_context(|| format!("the test's app cannot listen on {port}"))?;
        let seen = Arc::default();
        let ended = Arc::new(AtomicBool::new(false));
        let app = Self { port, seen: Arc::clone(&seen), ended: Arc::clone(&ended) };
        let handler: Arc<Handler> = Arc::new(handler);
        Builder::new().name("app".to_owned()).spawn(move || {
            for stream in listener.incoming().flatten() {
                if ended.load(Ordering::Acquire) {
                    return;
                }
                let handler = Arc::clone(&handler);
                let seen = Arc::clone(&seen);
                let ended = Arc::clone(&ended);
                let serve = move || drop(serve(stream, &*handler, &seen, &ended));
                drop(Builder::new().name("app connection".to_owned()).spawn(serve));
            }
        })?;
        Ok(app)
    }

    /// An app that subscribes to `topics` of `pubsub` at `/on/TOPIC` and acknowledges everything.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn subscriber(pubsub: &str, topics: &[&str]) -> Result<Self> {
        let subscriptions = subscriptions(pubsub, topics);
        Self::start(move |incoming| match incoming.path.as_str() {
            "/dapr/subscribe" => Reply::json(&subscriptions),
            path if path.starts_with("/on/") => Reply::verdict("SUCCESS"),
            _ => Reply::status(404),
        })
    }

    /// All requests so far.
    #[must_use]
    pub fn seen(&self) -> Vec<Incoming> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The bodies of the requests to `path`, as JSON, in order.
    #[must_use]
    pub fn bodies(&self, path: &str) -> Vec<Value> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.iter().filter(|incoming| incoming.path == path).map(Incoming::json).collect()
    }

    /// Waits for at least `count` requests to `path`, and returns their bodies.
    ///
    /// # Panics
    /// If they do not arrive in time.
    #[must_use]
    pub fn wait_for(&self, path: &str, count: usize) -> Vec<Value> {
        wait::eventually(&format!("{count} requests at {path}"), || {
            let bodies = self.bodies(path);
            (bodies.len() >= count).then_some(bodies)
        })
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Release);
        // Wakes the thread that waits for a connection.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

/// The response at `/dapr/subscribe` for `topics`, each routed to `/on/TOPIC`.
#[must_use]
pub fn subscriptions(pubsub: &str, topics: &[&str]) -> Value {
    let one = |topic: &&str| json!({ "pubsubname": pubsub, "topic": topic, "route": format!("/on/{topic}") });
    topics.iter().map(one).collect()
}

fn serve(
    stream: TcpStream,
    handler: &Handler,
    seen: &Mutex<Vec<Incoming>>,
    ended: &AtomicBool,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    while let Some(incoming) = read(&mut reader)? {
        if ended.load(Ordering::Acquire) {
            return Ok(());
        }
        seen.lock().unwrap_or_else(PoisonError::into_inner).push(incoming.clone());
        let answer = handler(&incoming);
        let mut head = format!("HTTP/1.1 {} Status\r\n", answer.status);
        for (name, value) in &answer.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let has_length = answer.headers.iter().any(|(name, _)| name == "content-length");
        if answer.status != 204 && !has_length {
            head.push_str(&format!("content-length: {}\r\n", answer.body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        if incoming.method != "HEAD" {
            bytes.extend_from_slice(&answer.body);
        }
        reader.get_mut().write_all(&bytes)?;
        if has_length {
            break;
        }
    }
    Ok(())
}

fn read(reader: &mut BufReader<TcpStream>) -> Result<Option<Incoming>> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace();
    let method = words.next().context("no method")?.to_owned();
    let path = words.next().context("no path")?.to_owned();
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        let (name, value) = line.split_once(':').context("a header without a colon")?;
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    let mut incoming = Incoming { method, path, headers, body: Vec::new() };
    incoming.body = body(reader, &incoming)?;
    Ok(Some(incoming))
}

fn body(reader: &mut BufReader<TcpStream>, incoming: &Incoming) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    if incoming.header("transfer-encoding").is_some_and(|v| v.contains("chunked")) {
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            let length = usize::from_str_radix(line.trim().split(';').next().unwrap_or(""), 16)?;
            let start = body.len();
            body.resize(start + length, 0);
            reader.read_exact(&mut body[start..])?;
            reader.read_line(&mut line)?;
            if length == 0 {
                return Ok(body);
            }
        }
    }
    if let Some(length) = incoming.header("content-length") {
        body.resize(length.parse()?, 0);
        reader.read_exact(&mut body)?;
    }
    Ok(body)
}
