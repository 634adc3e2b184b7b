//! Sticky sessions. A client gets a random value, which callers hash to choose backend, version and instance; nothing is stored.

use crate::matching::header_name;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use outrigger_kernel::{Wall, World};
use outrigger_resources::gateway as spec;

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

    /// The session of a request, and the header that issues it if it is new.
    pub(crate) fn of(
        &self,
        request: &HeaderMap,
        is_secure: bool,
        world: &dyn World,
    ) -> (String, Option<(HeaderName, HeaderValue)>) {
        let spec::Session { name, is_header, lifetime, is_permanent } = &self.spec;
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
        let is_current = |value: &&str| {
            let issued = || Some(Wall(u64::from_str_radix(value.split_once('.')?.1, 16).ok()?));
            (1..=128).contains(&value.len())
                && lifetime.is_none_or(|it| issued().is_some_and(|at| world.wall().since(at) < it))
        };
        if let Some(value) = given.filter(is_current) {
            return (value.to_owned(), None);
        }
        let value = format!("{:016x}.{:x}", world.random(), world.wall().0);
        let age = lifetime
            .filter(|_| *is_permanent)
            .map(|it| format!("; Max-Age={}", it.as_secs()))
            .unwrap_or_default();
        let secure = if is_secure { "; Secure" } else { "" };
        let issued = if *is_header {
            value.clone()
        } else {
            format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{age}{secure}")
        };
        (value, HeaderValue::try_from(issued).ok().map(|it| (self.issued_in.clone(), it)))
    }
}
