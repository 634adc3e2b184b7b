//! The external systems of a test: which name a URL has, and which systems are real.

use http::Uri;
use outrigger_node::{BINDING_DOMAIN, resources};
use outrigger_resources::{Body, ValueSource};
use outrigger_settings::app::AppSettings;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

pub(super) struct Externals {
    stubs_at: SocketAddr,
    /// The endpoints and bindings, with the URLs that their files give.
    named: BTreeMap<String, Option<Uri>>,
    /// Names and hosts.
    real: BTreeSet<String>,
}

impl Externals {
    pub(super) fn new<'a>(
        apps: impl Iterator<Item = &'a AppSettings>,
        real: &[String],
        stubs_at: SocketAddr,
    ) -> Self {
        let folders = BTreeSet::from_iter(apps.map(|app| &app.resources));
        let resources = folders.into_iter().flat_map(|paths| resources::read(paths).resources);
        let mut named = BTreeMap::<String, Option<Uri>>::new();
        for resource in resources {
            let url = match &resource.body {
                Body::HttpEndpoint(endpoint) => endpoint.base_url.parse().ok(),
                Body::Component(component) if component.type_name.starts_with("bindings.") => {
                    match component.entry("url").map(|entry| &entry.value) {
                        Some(ValueSource::Literal(url))
                            if component.type_name == "bindings.http" =>
                        {
                            url.parse().ok()
                        }
                        _ => None,
                    }
                }
                _ => continue,
            };
            named.insert(resource.head().name.clone(), url);
        }

        let hosts = real.iter().filter_map(|name| named.get(name)?.as_ref()?.host());
        let real =
            hosts.chain(real.iter().map(String::as_str)).map(str::to_ascii_lowercase).collect();
        Self { stubs_at, named, real }
    }

    pub(super) fn stub_address(&self, name: &str) -> Option<SocketAddr> {
        (!self.real.contains(&name.to_ascii_lowercase())).then_some(self.stubs_at)
    }

    /// An endpoint or binding that would be real only because it has the host of one that was asked for.
    pub(super) fn real_by_accident(&self, asked_for: &[String]) -> Option<&str> {
        let is_asked_for =
            |name: &str| asked_for.iter().any(|asked| asked.eq_ignore_ascii_case(name));
        self.named.iter().find_map(|(name, url)| {
            let host = url.as_ref()?.host()?;
            (self.stub_address(host).is_none() && !is_asked_for(host) && !is_asked_for(name))
                .then_some(&**name)
        })
    }

    /// Whether `target` is an endpoint, a binding or a host, and so no app.
    pub(super) fn has(&self, target: &str) -> bool {
        self.named.contains_key(target) || target.contains(['.', ':']) || target == "localhost"
    }

    /// The target of a request, and its path below that target's URL.
    pub(super) fn resolve<'a>(&'a self, authority: &'a str, path: &'a str) -> (&'a str, &'a str) {
        let below = |(name, url): (&'a String, &Option<Uri>)| {
            let url = url.as_ref()?;
            let rest = path.strip_prefix(url.path().trim_end_matches('/'))?;
            let is_same_host =
                url.authority()?.as_str().rsplit('@').next()?.eq_ignore_ascii_case(authority);
            (is_same_host && (rest.is_empty() || rest.starts_with('/')))
                .then_some((name.as_str(), rest))
        };
        match self.named.iter().filter_map(below).min_by_key(|(_, rest)| rest.len()) {
            Some((name, "")) => (name, "/"),
            Some(found) => found,
            None => (authority.trim_end_matches(BINDING_DOMAIN), path),
        }
    }
}
