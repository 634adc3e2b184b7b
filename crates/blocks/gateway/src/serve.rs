//! The way of one request, from its head to the call that answers it.

mod admission;
mod json_guard;
pub(crate) mod spelling;

use crate::{
    api::{RUNTIME_PREFIX, codes},
    backend::Forward,
    client::{self, Sender},
    compression, download, filters,
    matching::{Asked, Entry},
    metrics, mirror,
    policy::Visitor,
    ports::Gateway,
    refusal::Refusal,
    rule::{Backend, Rule},
    session::Visit,
    table::Site,
    tls::acme::CHALLENGE_PATH,
    upload,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, header, request::Parts, uri::Authority,
};
use outrigger_calls::{Body, CanonicalPath, body, marks, remove_headers, strip_hop_by_hop};
use outrigger_resilience::sticky_key;
use outrigger_server::{
    Client, FoldedPath, Host, Upgrading,
    http::Reply,
    names,
    trace::{Sampling, Started, Trace},
};
use std::{borrow::Cow, net::SocketAddr, ops::ControlFlow, sync::Arc};

/// One request.
pub(crate) struct Exchange<'a> {
    pub(crate) host: &'a Arc<Host>,
    pub(crate) trace: Trace,
    pub(crate) is_grpc: bool,
    /// The match that has won.
    pub(crate) entry: Option<&'a Entry>,
    /// The headers on which that has depended.
    varies: Vec<HeaderName>,
    session: Option<Visit<'a>>,
    pub(crate) visitor: Visitor,
    pub(crate) request_id: Option<(HeaderName, HeaderValue)>,
    compression: compression::Wishes,
}

fn malformed(detail: impl ToString) -> Refusal {
    Refusal::new(&codes::REQUEST, detail.to_string())
}

fn authority(head: &Parts) -> Result<(Authority, HeaderValue), Refusal> {
    let mut hosts = head.headers.get_all(header::HOST).iter();
    let named = hosts.next();
    let is_single = hosts.next().is_none();
    let value = match head.uri.authority() {
        Some(authority) => HeaderValue::try_from(authority.as_str()).ok(),
        None => named.cloned(),
    };
    let is_plain = |it: &HeaderValue| {
        it.len() < 300
            && it.as_bytes().iter().all(|it| it.is_ascii_alphanumeric() || b"-._:[]".contains(it))
    };
    let read = |value: HeaderValue| Some((Authority::try_from(value.as_bytes()).ok()?, value));
    value
        .filter(|it| is_single && is_plain(it))
        .and_then(read)
        .ok_or_else(|| malformed("the request must name one valid host"))
}

fn host_name(authority: &Authority) -> Cow<'_, str> {
    let host = authority.host().trim_end_matches('.');
    if host.bytes().any(|it| it.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    }
}

/// The connection of a request that asks for a WebSocket. Other upgrades are ignored.
fn websocket(head: &mut Parts) -> Option<Upgrading> {
    let protocol = head.headers.get(header::UPGRADE).filter(|_| head.method == Method::GET)?;
    head.extensions.remove().filter(|_| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Whether a header of a response is only for runtimes.
fn is_internal(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with(RUNTIME_PREFIX)
        || name.starts_with("outrigger-") && ![names::DEGRADED, names::IDEMPOTENCY].contains(&name)
}

/// The match for a request. Many servers ignore case, parameters and a final slash, so such a spelling must not get past the policy of
/// the plain one.
pub(crate) fn choose<'a>(
    site: &'a Site,
    asked: &Asked<'_>,
    varies: &mut Vec<HeaderName>,
    has_policies: bool,
) -> Result<&'a Entry, Refusal> {
    let entry = site.hosts.find(asked, varies).ok_or_else(Refusal::no_route)?;
    let is_plain = || {
        !asked.path.ends_with('/')
            && !asked.path.bytes().any(|it| it.is_ascii_uppercase() || b";%".contains(&it))
    };
    // It is the rule that tells gRPC from HTTP here, since a client can claim any content type.
    if has_policies && !entry.rule.is_grpc && !(is_plain() && site.folded_guards.0.is_empty()) {
        for folding in FoldedPath::all(asked.path) {
            let path = &format!("/{}", folding.as_str());
            let folded = Asked { path, ..*asked };
            let others = [&site.hosts, &site.folded_guards]
                .map(|hosts| hosts.find(&folded, &mut Vec::new()));
            let other = others.into_iter().flatten().min_by_key(|other| other.precedence());
            let is_narrower = |other: &&Arc<Entry>| other.precedence() < entry.precedence();
            if other.filter(is_narrower).is_some_and(|it| entry.rule.lacks_guard_of(&it.rule)) {
                return Err(malformed(
                    "the path is another spelling of one that has its own route",
                ));
            }
        }
    }
    if asked.is_grpc && json_guard::is_avoided(site, asked, entry) {
        return Err(Refusal::no_route());
    }
    Ok(entry)
}

pub(crate) async fn answer(
    host: &Arc<Host>,
    gateway: &Gateway,
    (port, client): (SocketAddr, &Client),
    request: Request<Body>,
) -> Reply {
    let started = Started::now(&*host.world);
    let (mut head, mut body) = request.into_parts();
    let sampling = Sampling { overrules_callers: true, ..host.settings.sampling_rate.get() };
    let kind = head.headers.get(header::CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let is_grpc =
        kind.strip_prefix(b"application/grpc").is_some_and(|rest| !rest.starts_with(b"-web"));
    let trace = Trace::from_headers(&*host.world, &head.headers, sampling);
    let sender = Sender { address: client.address, is_secure: false, is_proxied: false };
    let visitor = Visitor { sender, login: None, certified: None, cookies: Vec::new() };
    let mut x = Exchange {
        host,
        trace,
        is_grpc,
        entry: None,
        varies: Vec::new(),
        session: None,
        visitor,
        request_id: None,
        compression: compression::Wishes::default(),
    };
    let origin = head.headers.get(header::ORIGIN).cloned();
    let (mut reply, code) = match x.route(gateway, (port, client), &mut head, &mut body).await {
        Ok(reply) => (reply, None),
        Err(refusal) => {
            let code = refusal.entry.code;
            (refusal.into_reply(&x.trace, is_grpc), Some(code))
        }
    };
    if !is_grpc && !head.headers.contains_key(header::EXPECT) {
        upload::discard(&host.world, body);
    }
    x.complete(&mut reply, origin);
    metrics::served(&x, started, &head, reply.status(), code);
    reply
}

impl<'a> Exchange<'a> {
    async fn route(
        &mut self,
        gateway: &'a Gateway,
        (port, client): (SocketAddr, &Client),
        head: &mut Parts,
        body: &mut Body,
    ) -> Result<Reply, Refusal> {
        let (authority, named) = authority(head)?;
        let upgrading = websocket(head);
        // First, so that `Connection` cannot name a header that the gateway sets.
        strip_hop_by_hop(&mut head.headers);
        let sender =
            client::admit(&mut head.headers, client, &gateway.settings.trusted_proxies, &named);
        self.visitor.sender = sender;
        self.check_certificate(gateway, &port, client, &mut head.headers)?;
        if head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
            return Err(malformed("the request must have a path"));
        }
        let path = spelling::parse(head.uri.path()).map_err(malformed)?;
        let name = host_name(&authority);
        if let Some(token) = path.as_str().strip_prefix(CHALLENGE_PATH)
            && let Some(response) =
                Box::pin(gateway.tls.answer_challenge(self.host, &name, token)).await
        {
            return Ok(Reply::new(body::full(response)));
        }
        let table = &gateway.table;
        let site = table.site(&port, &name).ok_or_else(Refusal::no_route)?;
        let is_of_other =
            |asked: &String| table.site(&port, asked).is_some_and(|it| !Arc::ptr_eq(it, site));
        if client.tls_name.as_ref().is_some_and(is_of_other) {
            return Err(Refusal::new(
                &codes::MISDIRECTED,
                "the connection was made for another host",
            ));
        }
        let query = head.uri.query().unwrap_or_default();
        let has_policies = !table.named.policies.is_empty();
        let asked = Asked {
            method: &head.method,
            host: &name,
            path: path.as_str(),
            query,
            headers: &head.headers,
            is_grpc: self.is_grpc,
        };
        if let Some(reply) = self.preflight(site, &asked) {
            return Ok(reply);
        }
        let entry = *self.entry.insert(choose(site, &asked, &mut self.varies, has_policies)?);
        spelling::refuse_bypass(site, &asked, &path, entry)?;
        if let ControlFlow::Break(reply) = self.admit(&entry.rule, head).await? {
            return Ok(reply);
        }
        if let Some(to) = &entry.rule.spec.filters.redirect {
            let path = filters::rewrite(path, &entry.spec.path, to.path.as_ref())?;
            return Ok(filters::redirect(
                to,
                (&authority, sender.is_secure),
                &path,
                head.uri.query(),
            ));
        }
        self.forward(entry, head, path, named, body, upgrading).await
    }

    /// Changes a request that has passed the policies of its rule, and calls a backend. `named` is the host that the client has named.
    async fn forward(
        &mut self,
        entry: &'a Entry,
        head: &mut Parts,
        path: CanonicalPath,
        named: HeaderValue,
        body: &mut Body,
        upgrading: Option<Upgrading>,
    ) -> Result<Reply, Refusal> {
        let filters = &entry.rule.spec.filters;
        let path = filters::rewrite(path, &entry.spec.path, filters.path.as_ref())?;
        let named = filters
            .hostname
            .as_deref()
            .and_then(|it| HeaderValue::try_from(it).ok())
            .unwrap_or(named);
        let backend = self.backend(&entry.rule, &mut head.headers, self.visitor.sender);
        let backend = backend
            .filter(|it| !entry.rule.resolved.missing.contains(&it.name))
            .ok_or_else(|| Refusal::new(&codes::NO_BACKEND, "the route has no backend"))?;
        let variant = self.variant(backend, &head.headers);
        entry.rule.request.apply(&mut head.headers);
        let mark = |headers: &mut HeaderMap| {
            headers.insert(marks::GATEWAY, named.clone());
            headers.extend(variant.map(|it| (marks::VARIANT, it.into())));
        };
        // A mirror does not get what is meant for one backend, such as its credentials.
        let mirrored =
            (!entry.rule.mirrors.is_empty() && upgrading.is_none()).then(|| Box::new(head.clone()));
        backend.request.apply(&mut head.headers);
        mark(&mut head.headers);
        let mut body = self.check(entry, (head, &path), body).await?;
        if let Some(mut copy) = mirrored {
            mark(&mut copy.headers);
            mirror::start(self, &entry.rule, &copy, &path, &mut body);
        }
        let forward = Forward { x: self, rule: &entry.rule, backend: &backend.name, head, path };
        let mut reply = forward.answer(backend, body, upgrading, self.visitor.identity()).await?;
        download::watch(self.host, &backend.name, reply.body_mut());
        self.session.iter_mut().for_each(|it| it.note_instance(&reply));
        remove_headers(reply.headers_mut(), is_internal);
        backend.response.apply(reply.headers_mut());
        Ok(reply)
    }

    /// What tells its response from others for the same URL: the rule's changes of headers, and the headers that chose the rule.
    fn variant(&self, backend: &Backend, headers: &HeaderMap) -> Option<u64> {
        let chosen_by: Vec<_> = self
            .varies
            .iter()
            .flat_map(|name| headers.get_all(name).iter().map(move |it| (name, it)))
            .collect();
        if chosen_by.is_empty() {
            return backend.variant;
        }
        Some(sticky_key(format!("{:?} {chosen_by:?}", backend.variant).as_bytes()))
    }

    /// The answer, if this is a preflight of a request that a rule with CORS would get.
    fn preflight(&mut self, site: &'a Site, asked: &Asked<'_>) -> Option<Reply> {
        let method = asked
            .headers
            .get(header::ACCESS_CONTROL_REQUEST_METHOD)
            .filter(|_| asked.method == Method::OPTIONS)?;
        let method = &Method::from_bytes(method.as_bytes())
            .ok()
            .filter(|_| asked.headers.contains_key(header::ORIGIN))?;
        let found =
            [Asked { method, ..*asked }, *asked].map(|it| site.hosts.find(&it, &mut Vec::new()));
        let announced = site.hosts.by_announced_headers(Asked { method, ..*asked });
        let mut candidates = found.into_iter().flatten().chain(announced);
        let (entry, cors) = candidates.find_map(|it| Some((it, it.rule.cors.as_ref()?)))?;
        self.entry = Some(entry);
        Some(cors.preflight(asked.headers))
    }

    /// The backend of the session if the rule has sessions, and else a random one.
    fn backend(
        &mut self,
        rule: &'a Rule,
        headers: &mut HeaderMap,
        sender: Sender,
    ) -> Option<&'a Backend> {
        let world = &*self.host.world;
        let Some(session) = &rule.session else {
            return rule.backend(if rule.backends.len() > 1 { world.random() } else { 0 });
        };
        self.session.insert(session.of(headers, sender.is_secure, world)).backend(rule, headers)
    }

    async fn check(
        &self,
        entry: &Entry,
        request: (&Parts, &CanonicalPath),
        body: &mut Body,
    ) -> Result<Body, Refusal> {
        let bytes_max = entry.rule.body_bytes_max(self.host);
        if !self.is_grpc {
            upload::check_length(body, bytes_max)?;
        }
        let mut body = std::mem::take(body);
        for policy in entry.rule.policies.iter().filter(|it| it.spec.openapi.is_some()) {
            let (checked, violation) =
                Box::pin(policy.check_contract(self.host, request, body, bytes_max)).await?;
            violation
                .iter()
                .for_each(|it| metrics::violation(self.host, &entry.rule.name, &it.detail));
            body = checked;
        }
        Ok(body)
    }

    /// What is done to every response, also to a refusal.
    fn complete(&mut self, reply: &mut Reply, origin: Option<HeaderValue>) {
        if let Some(Entry { rule, .. }) = self.entry {
            if let Some(cors) = &rule.cors {
                cors.apply(origin, reply.headers_mut());
                self.varies.push(header::ORIGIN);
            }
            rule.response.apply(reply.headers_mut());
            if let Some(settings) =
                rule.policies.iter().find_map(|it| it.options.compression.as_ref())
            {
                compression::apply(settings, self.compression, reply);
            }
        }
        // After the rule's changes, which must not remove these.
        let headers = reply.headers_mut();
        if let Some((name, id)) = self.request_id.clone() {
            headers.insert(name, id);
        }
        for cookie in self.visitor.cookies.drain(..) {
            headers.append(header::SET_COOKIE, cookie);
            // The backend may have marked the response as public, not knowing of the login in it.
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        for name in self.varies.drain(..) {
            headers.append(header::VARY, name.into());
        }
        if let Some((name, value)) = self.session.take().and_then(Visit::issued) {
            headers.append(name, value);
        }
    }
}
