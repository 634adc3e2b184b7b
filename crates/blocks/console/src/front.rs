//! [`Console`]: answers browsers.
//!
//! | path | what |
//! |---|---|
//! | `/`, `/console.js`, ... | the page, which holds no data and needs no token |
//! | `/api/v1/session` | the name and role of the token |
//! | `/api/v1/apps/{app}/{route}` | a route of the HTTP API, served by a runtime of that app. `-` is any app of this process, and `app@process` one instance |

use crate::{
    api::codes,
    audit, guard,
    options::ConsoleOptions,
    tables::{Action, Token},
    tokens::{Tokens, hash, new_secret},
};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header, request::Parts};
use outrigger_calls::{Body, body};
use outrigger_kernel::{Deadline, World, within};
use outrigger_server::{
    BrowserRequests, Fault, Host,
    errors::catalogue,
    http::{Reply, console_route, json::json, route::Role},
    names,
    registry::forward::{ForwardedRequest, forward},
};
use percent_encoding::percent_decode_str;
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The files of the page, with their media types.
const ASSETS: [(&str, &str, &[u8]); 4] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../assets/index.html")),
    ("/console.js", "text/javascript; charset=utf-8", include_bytes!("../assets/console.js")),
    ("/console.css", "text/css; charset=utf-8", include_bytes!("../assets/console.css")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../assets/icon.svg")),
];
/// How long the token in the banner of `run` lasts.
const TERMINAL_TOKEN_TIME: Duration = Duration::from_secs(12 * 60 * 60);

/// The console of one process.
pub struct Console {
    options: ConsoleOptions,
    /// The host of any app of the process.
    host: Box<dyn Fn() -> Option<Arc<Host>> + Send + Sync>,
    /// The hash of a token that only this process knows.
    terminal: OnceLock<(Bytes, Token)>,
}

impl Console {
    /// A console that reaches the store and the other runtimes through the host that `host` returns.
    pub fn new(
        options: ConsoleOptions,
        host: impl Fn() -> Option<Arc<Host>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { options, host: Box::new(host), terminal: OnceLock::new() })
    }

    /// Makes the token for the person who has started the process. It is not stored, so it also works without the store. Only
    /// the first call returns one.
    pub fn terminal_token(&self, world: &dyn World) -> Option<String> {
        let secret = new_secret()?;
        let now = world.wall();
        let token = Token::new("terminal", Role::Write, now.0, now.plus(TERMINAL_TOKEN_TIME).0);
        self.terminal.set((hash(&secret), token)).ok().map(|()| secret)
    }

    /// The handler for a listener.
    #[must_use]
    pub fn requests(self: &Arc<Self>) -> BrowserRequests {
        let console = Arc::clone(self);
        Arc::new(move |request: Request<Body>| {
            let console = Arc::clone(&console);
            Box::pin(async move {
                let (head, content) = request.into_parts();
                let mut reply = Box::pin(console.answer(&head, content))
                    .await
                    .unwrap_or_else(Fault::into_reply);
                guard::confine(reply.headers_mut());
                reply
            })
        })
    }

    async fn answer(&self, head: &Parts, content: Body) -> Result<Reply, Fault> {
        guard::check(&self.options, head)?;
        let path = head.uri.path();
        let not_found = || {
            Fault::new(
                &codes::CONSOLE_ROUTE,
                format!("the console does not serve {} {path}", head.method),
            )
        };
        let Some(rest) = path.strip_prefix("/api/v1/") else {
            let is_read = matches!(head.method, Method::GET | Method::HEAD);
            let (_, media_type, file) =
                ASSETS.iter().find(|(name, ..)| *name == path && is_read).ok_or_else(not_found)?;
            return Ok(reply(StatusCode::OK, media_type, Bytes::from_static(file)));
        };

        let host = &(self.host)()
            .ok_or_else(|| Fault::new(&catalogue::NO_RUNTIME, "this runtime is stopping"))?;
        let token = self.authenticate(host, head).await?;
        if rest == "session" {
            let version = env!("CARGO_PKG_VERSION");
            let trace_url = &self.options.trace_url;
            return json(
                &serde_json::json!({ "name": token.name, "role": token.role(), "version": version, "traceUrl": trace_url }),
            );
        }

        let rest = rest.strip_prefix("apps/").ok_or_else(not_found)?;
        let (app, route_path) = rest.split_at(rest.find('/').ok_or_else(not_found)?);
        let (route, role) = console_route(host, &head.method, route_path).ok_or_else(not_found)?;
        if token.role() < role {
            let has = serde_json::json!(token.role());
            let needs = serde_json::json!(role);
            let message = format!(
                "{} needs the role {needs}, and the token of {} has {has}",
                route.name, token.name
            );
            return Err(Fault::new(&codes::CONSOLE_ROLE, message));
        }

        let app = percent_decode_str(app).decode_utf8_lossy();
        let (app, process) =
            app.split_once('@').map_or((&*app, None), |(app, process)| (app, Some(process)));
        let request = ForwardedRequest {
            app: if app == "-" { String::new() } else { app.to_owned() },
            method: head.method.to_string(),
            uri: head
                .uri
                .query()
                .map_or_else(|| route_path.to_owned(), |query| format!("{route_path}?{query}")),
            body: read(host, content).await?,
        };

        let action = (role == Role::Write).then(|| Action {
            time_ms: host.world.wall().0,
            name: token.name,
            app: request.app.clone(),
            operation: route.name.to_owned(),
            request: format!("{} {}", request.method, request.uri),
            status: 0,
        });

        let audited = host.part::<Tokens>().get().map(|tokens| &tokens.space).zip(action);
        let number = match &audited {
            Some((space, action)) => audit::record(space, None, action.clone()).await,
            None => None,
        };
        let response = forward(host, process, request).await;
        if let Some((space, action)) = audited
            && number.is_some()
        {
            audit::record(space, number, Action { status: response.status, ..action }).await;
        }
        Ok(reply(response.status_code(), names::JSON, response.body))
    }

    /// The token of the request: the admin token, that of the terminal, or a stored one.
    async fn authenticate(&self, host: &Host, head: &Parts) -> Result<Token, Fault> {
        let authorization = head
            .headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.trim().split_once(' '));
        let secret = authorization
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map(|(_, secret)| secret.trim());
        let secret =
            secret.ok_or_else(|| Fault::new(&codes::CONSOLE_TOKEN, "the request has no token"))?;
        if host.settings.admin_token.as_ref().is_some_and(|admin| admin.is(secret.as_bytes())) {
            return Ok(Token::new("admin", Role::Write, 0, u64::MAX));
        }
        if let Some((_, token)) = self.terminal.get().filter(|(terminal_hash, token)| {
            *terminal_hash == hash(secret) && host.world.wall().0 < token.expires_ms
        }) {
            return Ok(token.clone());
        }

        let stored = match host.part::<Tokens>().get() {
            Some(tokens) => tokens.check(secret, host.is_store_unavailable()).await,
            None => Ok(None),
        };
        let stored = stored.map_err(|error| {
            Fault::new(&codes::CONSOLE_STORE, format!("the token cannot be checked: {error}"))
        })?;
        stored.ok_or_else(|| {
            Fault::new(&codes::CONSOLE_TOKEN, "the token is unknown, has expired or was revoked")
        })
    }
}

/// Reads a body within the limits of the API.
async fn read(host: &Host, content: Body) -> Result<Bytes, Fault> {
    let deadline = Deadline::after(&*host.world, host.settings.request_timeout);
    match within(&*host.world, deadline, body::collect(content, host.settings.max_body_bytes)).await
    {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(error @ body::CollectError::TooLong { .. })) => {
            Err(Fault::new(&catalogue::BODY_TOO_LARGE, error.to_string()))
        }
        Ok(Err(error)) => Err(Fault::new(&catalogue::BODY_READ, error.to_string())),
        Err(_) => Err(Fault::new(&catalogue::BODY_READ, "the body did not arrive in time")),
    }
}

fn reply(status: StatusCode, media_type: &'static str, content: Bytes) -> Reply {
    let mut reply = Reply::new(body::full(content));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    reply
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Console({:?})", self.options)
    }
}
