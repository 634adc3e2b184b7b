//! Sticky sessions. The client keeps `RANDOM.TIME`, and `~RULE.BACKEND.INSTANCE` for each rule that it has used; nothing is stored.
//! The first part is hashed to choose the version, and to choose backend and instance when those that are named cannot be had.

use super::backend::{self, Backend};
use crate::headers::{HeaderError, header_name};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use outrigger_calls::{header_value, marks};
use outrigger_kernel::{Wall, World};
use outrigger_resilience::sticky_key;
use outrigger_resources::gateway as spec;
use outrigger_server::http::Reply;

/// The most rules that a session remembers. Beyond that it forgets the earliest.
const PINS_MAX: usize = 16;
/// A longer value from a client counts as no session.
const VALUE_BYTES_MAX: usize = 1_024;

#[derive(Debug)]
pub(crate) struct Session {
    spec: spec::Session,
    /// The hash of its rule.
    rule: u64,
    /// The header of responses that issues one.
    issued_in: HeaderName,
}

/// Where a session is served under one rule. All three are hashes; 0 stands for none.
#[derive(Clone, Copy, Default, PartialEq)]
struct Pin {
    rule: u64,
    backend: u64,
    instance: u64,
}

impl Pin {
    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split('.').map(hexadecimal);
        Some(Self { rule: parts.next()??, backend: parts.next()??, instance: parts.next()?? })
    }
}

impl Session {
    /// A rule without a name is known by its matches, so that it stays the same when others are added.
    pub(crate) fn new(
        spec: &spec::Session,
        route: &str,
        rule: &spec::Rule,
    ) -> Result<Self, HeaderError> {
        let matches = || format!("{:?}", rule.matches);
        let rule = format!("{route} {}", rule.name.clone().unwrap_or_else(matches));
        // The names of cookies are made of the same characters.
        let name = header_name(&spec.name)?;
        Ok(Self {
            spec: spec.clone(),
            rule: sticky_key(rule.as_bytes()) >> 32,
            issued_in: if spec.is_header { name } else { header::SET_COOKIE },
        })
    }

    /// The session of a request, which is new if it has none.
    pub(crate) fn of(&self, request: &HeaderMap, is_secure: bool, world: &dyn World) -> Visit<'_> {
        let spec::Session { name, is_header, lifetime, .. } = &self.spec;
        let sent = if *is_header {
            request.get(&self.issued_in).and_then(|value| value.to_str().ok())
        } else {
            outrigger_server::middleware::cookie_values(request, name).next()
        };
        let mut parts =
            sent.filter(|text| text.len() <= VALUE_BYTES_MAX).unwrap_or_default().split('~');
        let id = parts.next().unwrap_or_default();
        let is_current =
            |lifetime| issued_at(id).is_some_and(|at| world.wall().since(at) < lifetime);
        let (id, pins) = if !id.is_empty() && lifetime.is_none_or(is_current) {
            (id.to_owned(), parts.filter_map(Pin::read).collect())
        } else {
            (format!("{:016x}.{:x}", world.random(), world.wall().0), Vec::new())
        };
        Visit { session: self, is_secure, id, pins, pin: None }
    }
}

fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// `None` for an id that a client has chosen.
fn issued_at(id: &str) -> Option<Wall> {
    id.split_once('.')
        .filter(|(random, _)| random.len() == 16)
        .and_then(|(_, time)| hexadecimal(time))
        .map(Wall)
}

/// One request of a session.
pub(crate) struct Visit<'a> {
    session: &'a Session,
    is_secure: bool,
    id: String,
    /// Those that the client knows.
    pins: Vec<Pin>,
    /// That of this request, once it has a backend.
    pin: Option<Pin>,
}

impl Visit<'_> {
    /// The backend of the request, which gets the header that chooses the instance.
    pub(crate) fn backend<'a>(
        &mut self,
        backends: &'a [Backend],
        headers: &mut HeaderMap,
    ) -> Option<&'a Backend> {
        let hash = |backend: &Backend| sticky_key(backend.name.as_bytes());
        let drawn = backend::by_weight(backends, sticky_key(self.id.as_bytes()));
        let rule_pins = || self.pins.iter().filter(|pin| pin.rule == self.session.rule);
        let kept = drawn.into_iter().chain(backends).find(|backend| {
            backend.weight > 0 && rule_pins().any(|pin| pin.backend == hash(backend))
        });
        let backend = kept.or(drawn)?;
        // Rules with the same backend share its instance.
        let shared_pin = self.pins.iter().find(|pin| pin.backend == hash(backend));
        let instance = shared_pin.map_or(0, |pin| pin.instance);
        self.pin = Some(Pin { rule: self.session.rule, backend: hash(backend), instance });

        let value = header_value(format!("{}~{instance:x}", self.id));
        headers.extend(value.map(|value| (marks::SESSION, value)));
        Some(backend)
    }

    pub(crate) fn note_instance(&mut self, reply: &Reply) {
        if let (Some(pin), Some(marks::SessionInstance(instance))) =
            (&mut self.pin, reply.extensions().get())
        {
            pin.instance = *instance;
        }
    }

    /// The header that tells the client of a new session, or of a move.
    pub(crate) fn issued(mut self) -> Option<(HeaderName, HeaderValue)> {
        let new =
            self.pin.filter(|pin| !self.pins.contains(pin) && issued_at(&self.id).is_some())?;
        self.pins.retain(|pin| pin.rule != new.rule);
        self.pins.push(new);
        let spec::Session { name, is_header, lifetime, is_permanent } = &self.session.spec;
        let mut value = self.id;
        for Pin { rule, backend, instance } in
            &self.pins[self.pins.len().saturating_sub(PINS_MAX)..]
        {
            let instance = if *backend == new.backend { &new.instance } else { instance };
            value.push_str(&format!("~{rule:x}.{backend:x}.{instance:x}"));
        }

        if !is_header {
            let age = match lifetime {
                Some(lifetime) if *is_permanent => format!("; Max-Age={}", lifetime.as_secs()),
                _ => String::new(),
            };
            let secure = if self.is_secure { "; Secure" } else { "" };
            value = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{age}{secure}");
        }
        Some((self.session.issued_in.clone(), header_value(value).ok()?))
    }
}
