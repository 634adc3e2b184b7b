//! Resolves the address of a call (app id, endpoint name or URL) to its target.

use super::{
    Directory, Instances, Target,
    border::without_grant,
    table::{Table, key},
};
use crate::{CallError, base_url::Base};
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE, Deadline, namespace_or_default};
use percent_encoding::percent_decode_str;
use std::{
    borrow::Cow,
    sync::{Arc, atomic::Ordering::Relaxed},
};

impl Directory {
    /// Resolves `address` (an app id, `id.namespace`, an endpoint's name, or a URL, percent-encoded or not) for a
    /// caller in `namespace`.
    ///
    /// # Errors
    /// [`CallError::NotFound`] and [`CallError::BadTarget`].
    pub fn resolve(&self, address: &str, namespace: &str) -> Result<Target, CallError> {
        let name = match ParsedAddress::parse(address)? {
            ParsedAddress::Url(base) => return Ok(Target::Url(base)),
            ParsedAddress::Name(name) => name,
        };
        let table = self.table.load();
        if let Some(endpoint) = table.endpoints.get(&*name) {
            return Ok(Target::Endpoint(Arc::clone(endpoint)));
        }

        let app = AppName::from_address(&name, namespace);
        if app.namespace().bytes().any(|byte| byte == b'.') {
            let reason = "an app id has at most one '.', in front of its namespace";
            return Err(CallError::BadTarget { target: address.to_owned(), reason });
        }
        if !app.is_in(namespace) && !self.border.load().allows(namespace, app) {
            return Err(without_grant(namespace, app));
        }
        let found = table.app(&app.address());
        found
            .map(|app| Target::App(Arc::clone(app)))
            .ok_or_else(|| not_found(app.id(), app.namespace()))
    }

    /// Like [`Directory::resolve`], but also looks the app up on other hosts with the resolver of
    /// [`Directory::set_lookup`]. The first call waits for the first lookup, until `deadline`, unless the app also has
    /// an instance on this machine. As a last resort, an id without a namespace matches an app of this machine in any
    /// namespace on this side of the [border](super::Border), unless ids are [strict](Directory::set_strict_ids).
    ///
    /// # Errors
    /// As `resolve`, and [`CallError::Unresolved`] or [`CallError::NoRouteToPeer`] when the lookup fails.
    pub async fn find(
        self: &Arc<Self>,
        address: &str,
        namespace: &str,
        deadline: Deadline,
    ) -> Result<Target, CallError> {
        let found = self.resolve_with_lookup(address, namespace, deadline).await;
        self.check_admitted(&found)?;
        let is_unknown = matches!(
            found,
            Err(CallError::NotFound { .. }
                | CallError::Unresolved { .. }
                | CallError::NoRouteToPeer { .. })
        );

        // An address with a dot names its namespace and matches nothing here, since no app id has a dot.
        let is_near = |other: &str| !self.is_across_border(namespace, AppName::new(other, address));
        if is_unknown
            && !self.has_strict_ids.load(Relaxed)
            && let Some(app) = self.table.load().of_any_namespace(address, is_near)
        {
            return Ok(Target::App(Arc::clone(app)));
        }

        match found {
            Err(CallError::NotFound { app, namespace }) if self.lacks_peers.load(Relaxed) => {
                let reason = "this runtime has not reached its store yet".to_owned();
                Err(CallError::Unresolved { app, namespace, reason })
            }
            found => found,
        }
    }

    /// What [`Directory::find`] would return without waiting in the usual case: `app_id` is that of an app in the caller's
    /// `namespace` that has instances. `None` in any other case.
    #[must_use]
    pub fn find_at_once(&self, app_id: &str, namespace: &str) -> Option<Arc<Instances>> {
        let table = self.table.load();
        let app = table.by_id.get(app_id)?.iter().find(|app| app.is_of(namespace))?;
        match &app.lookup {
            Some(resolved) => resolved.used(),
            // Its lookup on other hosts has yet to begin.
            None if self.lookup.load().is_some() => return None,
            None => {}
        }
        let is_shut_out = app.is_only_of_peers() && self.shut_out.load().is_some();
        (!is_shut_out).then(|| Arc::clone(app))
    }

    /// Fails if this process is [shut out](Directory::set_shut_out), and only other processes can have the app.
    fn check_admitted(&self, found: &Result<Target, CallError>) -> Result<(), CallError> {
        let Some(reason) = &*self.shut_out.load() else { return Ok(()) };
        let (app, namespace) = match found {
            Ok(Target::App(app)) if app.is_only_of_peers() => (app.app_id(), app.namespace()),
            Err(CallError::NotFound { app, namespace }) => (&**app, &**namespace),
            _ => return Ok(()),
        };
        let app = app.to_owned();
        let namespace = namespace_or_default(namespace).to_owned();
        Err(CallError::Unresolved { app, namespace, reason: String::clone(reason) })
    }

    async fn resolve_with_lookup(
        self: &Arc<Self>,
        address: &str,
        namespace: &str,
        deadline: Deadline,
    ) -> Result<Target, CallError> {
        let target = self.resolve(address, namespace);
        let (app, own_namespace) = match &target {
            Ok(Target::App(app)) if let Some(resolved) = &app.lookup => {
                resolved.used();
                return target;
            }
            Ok(Target::App(app)) => (app.app_id(), app.namespace()),
            Err(CallError::NotFound { app, namespace }) => (&**app, &**namespace),
            _ => return target,
        };
        let Some(lookup) = self.lookup.load_full() else { return target };

        let key = key(app, own_namespace);
        let own_namespace = namespace_or_default(own_namespace);
        let Some(resolved) = lookup.resolve(self, &key, app, own_namespace) else { return target };
        if matches!(&target, Ok(Target::App(app)) if !app.channels().is_empty()) {
            return target;
        }

        let settled = Box::pin(resolved.settled(deadline)).await;
        match (self.resolve(address, namespace), settled) {
            (Err(CallError::NotFound { .. }), Err(unknown)) => Err(unknown),
            (found, _) => found,
        }
    }

    /// The current instances of the app of `before`. A restarted app is a new instance, perhaps of another process.
    pub(crate) fn again(&self, before: &Arc<Instances>) -> Arc<Instances> {
        let key = key(before.app_id(), before.namespace());
        let now = self.table.load().app(&key).map_or_else(|| Arc::clone(before), Arc::clone);
        if now.channels().is_empty()
            && let Some(lookup) = &*self.lookup.load()
        {
            lookup.refresh_soon(&key);
        }
        now
    }
}

impl Table {
    /// An app by `id.namespace`. One that recently lost its last instance is still found, without instances.
    fn app(&self, key: &str) -> Option<&Arc<Instances>> {
        let listed = self.apps.get(key);
        if listed.is_some_and(|app| !app.channels().is_empty()) {
            return listed;
        }
        self.absent.get(key).filter(|app| app.may_return()).or(listed)
    }

    /// An app of this machine in any namespace: the default namespace first, then alphabetically.
    fn of_any_namespace(
        &self,
        app_id: &str,
        is_near: impl Fn(&str) -> bool,
    ) -> Option<&Arc<Instances>> {
        let is_here = |app: &&Arc<Instances>| {
            app.app_id() == app_id && app.is_of_this_machine() && is_near(app.namespace())
        };
        let order = |app: &&Arc<Instances>| {
            (app.channels().is_empty(), !app.is_of(DEFAULT_NAMESPACE), app.namespace().to_owned())
        };
        self.apps.values().chain(self.absent.values()).filter(is_here).min_by_key(order)
    }
}

pub(super) fn not_found(app_id: &str, namespace: &str) -> CallError {
    CallError::NotFound {
        app: app_id.to_owned(),
        namespace: namespace_or_default(namespace).to_owned(),
    }
}

/// A parsed address; the target need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ParsedAddress<'a> {
    Url(Base),
    /// The name of an endpoint or the id of an app.
    Name(Cow<'a, str>),
}

impl<'a> ParsedAddress<'a> {
    /// Parses an address from a path or header. It may be percent-encoded, and path normalisation may have merged the
    /// slashes of a URL.
    fn parse(text: &'a str) -> Result<Self, CallError> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if !text.is_empty() && text.bytes().all(plain) {
            return Ok(Self::Name(Cow::Borrowed(text)));
        }

        let bad = |reason| CallError::BadTarget { target: text.to_owned(), reason };
        let decoded =
            percent_decode_str(text).decode_utf8().map_err(|_| bad("it is not valid UTF-8"))?;
        for scheme in ["http:/", "https:/"] {
            if let Some(rest) = strip_prefix_ignoring_case(&decoded, scheme) {
                let rest = rest.trim_start_matches('/');
                let url = format!("{scheme}/{rest}");
                let base = Base::parse(&url)?;
                // Responses are cached by the URL without its login, so one user could get another's.
                if base.has_login() {
                    let reason = "send the user and password in the header Authorization, or put them in an HTTPEndpoint";
                    return Err(CallError::BadTarget { target: url, reason });
                }
                return Ok(Self::Url(base));
            }
        }

        if decoded.is_empty() {
            return Err(bad("it is empty"));
        }

        if !decoded.bytes().all(plain) {
            return Err(bad("a name has letters, digits, '-', '_' and at most one '.'"));
        }
        Ok(Self::Name(decoded))
    }
}

fn strip_prefix_ignoring_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let head = text.get(..prefix.len())?;
    head.eq_ignore_ascii_case(prefix).then(|| &text[prefix.len()..])
}

/// Splits what follows `/invoke/` in a path into the address and the method path behind `/method/`. The address may be
/// a URL with slashes of its own. The method path keeps its percent-encoding and has no leading slash.
#[must_use]
pub fn split_invocation(rest: &str) -> Option<(&str, &str)> {
    const SEPARATOR: &[u8] = b"/method/";
    // For a short path, this is much cheaper than preparing a search.
    let (target, method) =
        match rest.as_bytes().windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
            Some(start) => (&rest[..start], &rest[start + SEPARATOR.len()..]),
            None => (rest.strip_suffix("/method")?, ""),
        };
    (!target.is_empty()).then_some((target, method))
}

#[cfg(test)]
mod tests {
    use super::{Directory, ParsedAddress, split_invocation};
    use crate::{AppChannel, AppProtocol, AppTarget, Base, ChannelSettings, HttpEndpoint};

    #[test]
    fn addresses() {
        for (text, expected) in [
            ("orders", "name orders"),
            ("orders.prod", "name orders.prod"),
            ("my%2Dapp", "name my-app"),
            ("https%3A%2F%2Fapi.example.com", "url https://api.example.com"),
            ("http://localhost:8080/base/", "url http://localhost:8080/base"),
            ("HTTPS:/Api.Example.com:444", "url https://api.example.com:444"),
            ("http://[::1]:80", "url http://[::1]:80"),
        ] {
            let read = match ParsedAddress::parse(text) {
                Ok(ParsedAddress::Url(base)) => format!("url {}", base.as_str()),
                Ok(ParsedAddress::Name(name)) => format!("name {name}"),
                Err(error) => panic!("{text}: {error}"),
            };
            assert_eq!(read, expected, "{text}");
        }
        for bad in [
            "",
            "a/b",
            "a b",
            "%FF",
            "http://",
            "https://user:pw@host",
            "http://h/a?b",
            "http://h/a%252fb",
            "http://h:99999/",
            "http://h:/",
            "ftp://h/",
            "..%2f",
        ] {
            assert!(ParsedAddress::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn splitting() {
        assert_eq!(split_invocation("orders/method/a/b"), Some(("orders", "a/b")));
        assert_eq!(split_invocation("orders/method/"), Some(("orders", "")));
        assert_eq!(split_invocation("orders/method"), Some(("orders", "")));
        let url = split_invocation("https://h:1/x/method/a/method/b");
        assert_eq!(url, Some(("https://h:1/x", "a/method/b")));
        assert_eq!(split_invocation("/method/x"), None);
        assert_eq!(split_invocation("orders"), None);
    }

    #[tokio::test]
    async fn only_an_app_with_instances_in_the_namespace_of_the_caller_is_found_at_once() {
        let directory = Directory::new();
        let channel = || {
            let host = "127.0.0.1".to_owned();
            let target = AppTarget { protocol: AppProtocol::Http, host, port: 1, socket: None };
            AppChannel::new(target, ChannelSettings::default(), outrigger_sim::SimWorld::new(1))
        };
        let _live = directory.register("shop", "live", channel());
        let default = directory.register("shop", "", channel());
        let _portless = directory.register_without_port("worker", "");
        let namespace_found =
            |id, from| directory.find_at_once(id, from).map(|app| app.namespace().to_owned());

        assert_eq!(namespace_found("shop", "live").as_deref(), Some("live"));
        assert!(directory.find_at_once("shop", "default").is_some_and(|app| app.is_of("")));
        assert_eq!(namespace_found("shop", "test"), None);
        assert_eq!(namespace_found("worker", ""), None);
        drop(default);
        assert_eq!(namespace_found("shop", ""), None);

        let base = Base::parse("http://shop.example").unwrap();
        let name = "shop".to_owned();
        let endpoint = HttpEndpoint { name, base, headers: Vec::new(), tls: None, own: None };
        directory.set_endpoints(vec![endpoint]);
        assert_eq!(namespace_found("shop", "live"), None, "the endpoint comes first");
    }

    #[test]
    fn an_app_without_a_namespace_is_in_the_default_one() {
        let directory = Directory::new();
        let _here = directory.register_without_port("shop", "");
        for (address, from) in
            [("shop", ""), ("shop.default", ""), ("shop", "default"), ("shop.default", "prod")]
        {
            assert!(directory.resolve(address, from).is_ok(), "{address} from {from:?}");
        }
        assert!(directory.resolve("shop", "prod").is_err());
    }
}
