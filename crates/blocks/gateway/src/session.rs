//! Sticky sessions. The client keeps `RANDOM.TIME~BACKEND~INSTANCE`, and nothing is stored. The first part is hashed to choose the
//! version, and to choose backend and instance when those that are named cannot be had.

use crate::{
    matching::header_name,
    rule::{Backend, Rule},
};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use outrigger_calls::marks;
use outrigger_kernel::{Wall, World};
use outrigger_resilience::sticky_key;
use outrigger_resources::gateway as spec;
use outrigger_server::http::Reply;

#[derive(Debug)]
pub(crate) struct Session {
    spec: spec::Session,
    /// The header of responses that issues one.
    issued_in: HeaderName,
}

impl Session {
    pub(crate) fn new(spec: &spec::Session) -> Result<Self, String> {
        // The names of cookies are made of the same characters.
        let name = header_name(&spec.name)?;
        Ok(Self {
            spec: spec.clone(),
            issued_in: if spec.is_header { name } else { header::SET_COOKIE },
        })
    }

    /// The session of a request, which is new if it has none.
    pub(crate) fn of(&self, request: &HeaderMap, is_secure: bool, world: &dyn World) -> Visit<'_> {
        let spec::Session { name, is_header, lifetime, .. } = &self.spec;
        let cookies = request
            .get_all(header::COOKIE)
            .iter()
            .flat_map(|it| it.as_bytes().split(|it| *it == b';'));
        let mut cookies =
            cookies.filter_map(|it| std::str::from_utf8(it).ok()?.trim().split_once('='));
        let given = if *is_header {
            request.get(&self.issued_in).and_then(|it| it.to_str().ok())
        } else {
            cookies.find(|(it, _)| it == name).map(|(_, value)| value)
        };
        let mut parts = given.filter(|it| it.len() <= 128).unwrap_or_default().split('~');
        let id = parts.next().unwrap_or_default();
        let is_current =
            |lifetime| issued_at(id).is_some_and(|at| world.wall().since(at) < lifetime);
        let (id, had) = if !id.is_empty() && lifetime.is_none_or(is_current) {
            (id.to_owned(), [(); 2].map(|()| parts.next().and_then(hexadecimal).unwrap_or(0)))
        } else {
            (format!("{:016x}.{:x}", world.random(), world.wall().0), [0; 2])
        };
        Visit { session: self, is_secure, id, had, has: had }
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
    /// The hashes of backend and instance, as the client knows them and as they are now; 0 for none.
    had: [u64; 2],
    has: [u64; 2],
}

impl Visit<'_> {
    /// The backend of the request, which gets the header that chooses the instance.
    pub(crate) fn backend<'a>(
        &mut self,
        rule: &'a Rule,
        headers: &mut HeaderMap,
    ) -> Option<&'a Backend> {
        let hash = |it: &Backend| sticky_key(it.name.as_bytes());
        let drawn = rule.backend(sticky_key(self.id.as_bytes()));
        let kept = drawn
            .into_iter()
            .chain(&rule.backends)
            .find(|it| it.weight > 0 && hash(it) == self.had[0]);
        let backend = kept.or(drawn)?;
        self.has[0] = hash(backend);
        let value = HeaderValue::try_from(format!("{}~{:x}", self.id, self.had[1]));
        headers.extend(value.map(|it| (marks::SESSION, it)));
        Some(backend)
    }

    pub(crate) fn note_instance(&mut self, reply: &Reply) {
        self.has[1] =
            reply.extensions().get().map_or(self.has[1], |it: &marks::SessionInstance| it.0);
    }

    /// The header that tells the client of a new session, or of a move.
    pub(crate) fn issued(self) -> Option<(HeaderName, HeaderValue)> {
        if self.has == self.had || issued_at(&self.id).is_none() {
            return None;
        }
        let spec::Session { name, is_header, lifetime, is_permanent } = &self.session.spec;
        let mut value = format!("{}~{:x}~{:x}", self.id, self.has[0], self.has[1]);
        if !is_header {
            let age = lifetime
                .filter(|_| *is_permanent)
                .map(|it| format!("; Max-Age={}", it.as_secs()))
                .unwrap_or_default();
            let secure = if self.is_secure { "; Secure" } else { "" };
            value = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{age}{secure}");
        }
        Some((self.session.issued_in.clone(), HeaderValue::try_from(value).ok()?))
    }
}
