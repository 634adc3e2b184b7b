//! The way of one request, from its head to the call that answers it.

mod admission;
mod head;
mod ingress;

pub(crate) use ingress::Ingress;

use crate::{
    api::{RUNTIME_PREFIX, codes},
    backend::Forward,
    client::{self, Sender},
    compose, download, grpc_json,
    matching::{Entry, RequestView},
    metrics, mirror, path,
    refusal::Refusal,
    routing,
    rule::{Backend, Rule, Visit, filters},
    table::Site,
    tls::CHALLENGE_PATH,
    upload,
};
use admission::Admission;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header, request::Parts};
use outrigger_calls::{
    Body, CanonicalPath, body, grpc::is_native_grpc, header_value, marks, remove_headers,
    strip_hop_by_hop,
};
use outrigger_resilience::sticky_key;
use outrigger_server::{
    Client, Host, RareHeaders, Upgrading,
    http::Reply,
    names,
    trace::{Sampling, Started, Trace},
};
use std::{ops::ControlFlow, sync::Arc};

/// One request, and what has been found out about it that its response needs.
struct Exchange<'a> {
    host: &'a Arc<Host>,
    trace: Trace,
    is_grpc: bool,
    /// The match that has won.
    entry: Option<&'a Entry>,
    /// The headers on which that has depended.
    varies: Vec<HeaderName>,
    session: Option<Visit<'a>>,
    admission: Admission,
}

/// Whether a header of a response is only for runtimes.
fn is_internal(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with(RUNTIME_PREFIX)
        || name.starts_with("outrigger-") && ![names::DEGRADED, names::IDEMPOTENCY].contains(&name)
}

pub(crate) async fn answer(
    host: &Arc<Host>,
    ingress: &Ingress<'_>,
    client: &Client,
    request: Request<Body>,
) -> Reply {
    let arrived = host.world.mono();
    let (mut head, mut body) = request.into_parts();
    let sampling = Sampling { overrules_callers: true, ..host.settings.sampling_rate.get() };
    let is_grpc = is_native_grpc(&head.headers);
    let trace = Trace::from_headers(&*host.world, &head.headers, sampling);
    let started = Started::of_span(&*host.world, &trace, arrived);
    let sender = Sender { address: client.address, is_secure: false, is_proxied: false };
    let mut exchange = Exchange {
        host,
        trace,
        is_grpc,
        entry: None,
        varies: Vec::new(),
        session: None,
        admission: Admission::new(sender),
    };

    let origin = head.headers.get_rare(&header::ORIGIN).cloned();
    let (mut reply, code) = match exchange.route(ingress, client, &mut head, &mut body).await {
        Ok(reply) => (reply, None),
        Err(refusal) => {
            let code = refusal.entry.code;
            (refusal.into_reply(&exchange.trace, is_grpc), Some(code))
        }
    };
    if !is_grpc && !head.headers.has_rare(&header::EXPECT) {
        upload::discard(&host.world, body);
    }
    exchange.complete(&mut reply, origin);

    let served = metrics::Served {
        started,
        trace: &exchange.trace,
        head: &head,
        client: exchange.admission.visitor.sender.address,
        request_id: exchange.admission.request_id(),
        rule: exchange.entry.map(|Entry { rule, .. }| (&rule.name, &rule.metrics)),
        status: reply.status(),
        code,
    };
    metrics::served(host, served);
    reply
}

impl<'a> Exchange<'a> {
    async fn route(
        &mut self,
        ingress: &Ingress<'a>,
        client: &Client,
        head: &mut Parts,
        body: &mut Body,
    ) -> Result<Reply, Refusal> {
        let (authority, named) = head::authority(head)?;
        let upgrading = head::websocket(head);
        // First, so that `Connection` cannot name a header that the gateway sets.
        strip_hop_by_hop(&mut head.headers);
        let sender = client::admit(&mut head.headers, client, ingress.trusted_proxies, &named);
        self.admission.visitor.sender = sender;
        self.admission.visitor.certified =
            ingress.check_certificate(client, &mut head.headers, &*self.host.world)?;
        if head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
            return Err(Refusal::malformed("the request must have a path"));
        }

        let path = path::parse(head.uri.path()).map_err(Refusal::malformed)?;
        let name = head::host_name(&authority);
        if let Some(token) = path.as_str().strip_prefix(CHALLENGE_PATH)
            && let Some(response) =
                Box::pin(ingress.tls.answer_challenge(self.host, &name, token)).await
        {
            return Ok(Reply::new(body::full(response)));
        }

        let site = ingress.site(&name, client)?;
        let query = head.uri.query().unwrap_or_default();
        let has_policies = !ingress.table.named.policies.is_empty();
        let asked = RequestView {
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

        let entry = routing::choose(site, &asked, &mut self.varies, has_policies)?;
        // From here on, a refusal too gets the headers of the rule and is counted under its name.
        self.entry = Some(entry);
        routing::refuse_bypass(site, &asked, &path, entry)?;
        if let ControlFlow::Break(reply) =
            self.admission.admit(self.host, &entry.rule, head).await?
        {
            return Ok(reply);
        }

        if let Some(to) = &entry.rule.spec.filters.redirect {
            let path = filters::rewrite(path, &entry.spec.path, to.path.as_ref())?;
            return Ok(filters::redirect(
                to,
                &authority,
                sender.is_secure,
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
            .and_then(|hostname| header_value(hostname).ok())
            .unwrap_or(named);
        let backend = self.backend(&entry.rule, &mut head.headers, self.admission.visitor.sender);
        let backend = match backend {
            Some(backend) if !entry.rule.resolved.missing.contains(&backend.name) => backend,
            _ => return Err(Refusal::new(&codes::NO_BACKEND, "the route has no backend")),
        };
        let variant = self.variant(backend, &head.headers);
        entry.rule.request.apply(&mut head.headers);

        let mark = |headers: &mut HeaderMap| {
            headers.insert(marks::GATEWAY, named.clone());
            if let Some(variant) = variant {
                headers.insert(marks::VARIANT, variant.into());
            }
        };

        // A mirror does not get what is meant for one backend, such as its credentials.
        let mirrored =
            (!entry.rule.mirrors.is_empty() && upgrading.is_none()).then(|| Box::new(head.clone()));
        backend.request.apply(&mut head.headers);
        mark(&mut head.headers);

        let mut body = self.check(&entry.rule, head, &path, body).await?;
        let mut forward = Forward {
            host: self.host,
            trace: &self.trace,
            is_grpc: self.is_grpc,
            identity: self.admission.visitor.identity(),
            rule: &entry.rule,
            backend,
            head,
            path,
        };

        if let Some(mut copy) = mirrored {
            mark(&mut copy.headers);
            mirror::start(&forward, &copy, &mut body);
        }

        let mut reply = call(&mut forward, body, upgrading).await?;
        download::watch(self.host, &backend.name, reply.body_mut());
        if let Some(session) = &mut self.session {
            session.note_instance(&reply);
        }
        remove_headers(reply.headers_mut(), is_internal);
        backend.response.apply(reply.headers_mut());
        Ok(reply)
    }

    /// What tells its response from others for the same URL: the rule's changes of headers, and the headers that chose the rule.
    fn variant(&self, backend: &Backend, headers: &HeaderMap) -> Option<u64> {
        if self.varies.is_empty() {
            return backend.variant;
        }
        let chosen_by: Vec<_> = self
            .varies
            .iter()
            .flat_map(|name| headers.get_all(name).iter().map(move |value| (name, value)))
            .collect();
        if chosen_by.is_empty() {
            return backend.variant;
        }
        Some(sticky_key(format!("{:?} {chosen_by:?}", backend.variant).as_bytes()))
    }

    /// The answer, if this is a preflight of a request that a rule with CORS would get.
    fn preflight(&mut self, site: &'a Site, asked: &RequestView<'_>) -> Option<Reply> {
        if asked.method != Method::OPTIONS || !asked.headers.contains_key(header::ORIGIN) {
            return None;
        }

        let method = asked.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD)?;
        let method = &Method::from_bytes(method.as_bytes()).ok()?;
        let found = [RequestView { method, ..*asked }, *asked]
            .map(|request| site.hosts.find(&request, &mut Vec::new()));
        let announced = site.hosts.by_announced_headers(RequestView { method, ..*asked });
        let mut candidates = found.into_iter().flatten().chain(announced);
        let (entry, cors) =
            candidates.find_map(|entry| Some((entry, entry.rule.cors.as_ref()?)))?;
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
        let visit = self.session.insert(session.of(headers, sender.is_secure, world));
        visit.backend(&rule.backends, headers)
    }

    /// Checks the size of a request, and the contracts of its rule. Takes `body`, unless it is known to be too large.
    async fn check(
        &self,
        rule: &Rule,
        head: &Parts,
        path: &CanonicalPath,
        body: &mut Body,
    ) -> Result<Body, Refusal> {
        let bytes_max = rule.body_bytes_max(self.host);
        if !self.is_grpc {
            upload::check_length(body, bytes_max)?;
        }

        let mut body = std::mem::take(body);
        for policy in rule.policies.iter().filter(|policy| policy.spec.openapi.is_some()) {
            let checked =
                Box::pin(policy.check_contract(self.host, head, path, body, bytes_max)).await?;
            if let Some(violation) = checked.violation {
                metrics::violation(self.host, &rule.name, &violation.detail);
            }
            body = checked.body;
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
            self.admission.compress(rule, reply);
        }

        // After the rule's changes, which must not remove these.
        let headers = reply.headers_mut();
        self.admission.add_headers(headers);
        for name in self.varies.drain(..) {
            headers.append(header::VARY, name.into());
        }
        if let Some((name, value)) = self.session.take().and_then(Visit::issued) {
            headers.append(name, value);
        }
    }
}

/// Makes the kind of call that the backend, the rule and the request ask for.
async fn call(
    forward: &mut Forward<'_>,
    content: Body,
    upgrading: Option<Upgrading>,
) -> Result<Reply, Refusal> {
    let shortened = forward.fit_claims();
    // The rare kinds are boxed, so that the future of every request does not have their size.
    if let Some(composition) = &forward.backend.composition {
        Box::pin(compose::answer(composition, forward)).await
    } else if let Some(transcoder) = forward.rule.transcoder()
        && !forward.is_grpc
    {
        Box::pin(grpc_json::answer(forward, transcoder, content)).await
    } else if let Some(upgrading) = upgrading {
        Box::pin(forward.upgrade(upgrading)).await
    } else {
        forward.pass(content, shortened).await
    }
}
