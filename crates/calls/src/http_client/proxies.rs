//! Which proxy leads to an external service: `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, read as Go's standard library reads them.
//!
//! Beyond Go's rule for loopback, no proxy is used for a name or address that would mean something else at the proxy, or nothing.

use super::{ProxyRoute, host::is_local_host, proxy_route::BadProxy};
use crate::Base;
use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use std::{net::IpAddr, sync::Arc};

/// The names of Kubernetes' Services and pods, in the form of `NO_PROXY`.
const CLUSTER_DOMAINS: &str = ".svc,.cluster.local";

/// The proxies of a process.
#[derive(Debug)]
pub(crate) struct Proxies {
    http: Option<Result<Base, BadProxy>>,
    https: Option<Result<Base, BadProxy>>,
    /// The entries of `NO_PROXY`, and our own.
    exceptions: String,
}

impl Proxies {
    /// Reads the variables through `environment`. Upper case comes first, and an empty value counts as none.
    pub(crate) fn read(environment: &dyn Fn(&str) -> Option<String>) -> Self {
        let variable = |name: &str| {
            let values = [environment(name), environment(&name.to_ascii_lowercase())];
            values.into_iter().flatten().find(|value| !value.trim().is_empty())
        };
        let proxy = |name: &'static str| {
            let value = variable(name)?;
            let scheme = if value.contains("://") { "" } else { "http://" };
            Some(Base::parse(&format!("{scheme}{}", value.trim())).map_err(|_| BadProxy(name)))
        };
        let listed = variable("NO_PROXY").unwrap_or_default();
        let api_server = variable("KUBERNETES_SERVICE_HOST").unwrap_or_default();
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            exceptions: format!("{listed},{api_server},{CLUSTER_DOMAINS}").to_ascii_lowercase(),
        }
    }

    /// The route to `service`; `None` if it is reached directly.
    pub(crate) fn route(&self, service: &Base) -> Option<Arc<ProxyRoute>> {
        let proxy = if service.https() { self.https.as_ref()? } else { self.http.as_ref()? };
        let host = service.host().trim_end_matches('.').to_ascii_lowercase();
        let is_short_name = !host.contains(['.', ':']);
        if is_short_name || is_local_host(&host) || self.is_exception(&host, service.port()) {
            return None;
        }
        let target = host_and_port(service.host(), service.port());
        Some(Arc::new(ProxyRoute::new(proxy.clone(), target, !service.https())))
    }

    /// The library matches domains and networks. Ports and wildcards are Go's additions.
    fn is_exception(&self, host: &str, port: u16) -> bool {
        let mut patterns = Vec::new();
        for entry in self.exceptions.split(',').map(str::trim) {
            if entry == "*" {
                return true;
            }
            let (pattern, only_port) = split_port(entry);
            let pattern = pattern.trim_start_matches('*').trim_end_matches('.');
            let is_for_subdomains = pattern.strip_prefix('.') == Some(host);
            if only_port.is_none_or(|only| only == port) && !is_for_subdomains {
                patterns.push(pattern);
            }
        }

        let matcher = Matcher::builder().http("http://any").no(patterns.join(",")).build_lossy();
        let url = format!("http://{}", host_and_port(host, port)).parse::<Uri>();
        url.is_ok_and(|url| matcher.intercept(&url).is_none())
    }
}

fn split_port(entry: &str) -> (&str, Option<u16>) {
    if entry.parse::<IpAddr>().is_err()
        && let Some((host, port)) = entry.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        return (host.trim_matches(['[', ']']), Some(port));
    }
    (entry, None)
}

fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
impl Proxies {
    pub(crate) fn of(variables: &[(&str, &str)]) -> Self {
        Self::read(&|name| {
            variables
                .iter()
                .find(|variable| variable.0 == name)
                .map(|variable| variable.1.to_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Proxies;
    use crate::base_url::Base;

    fn proxy(variables: &[(&str, &str)], url: &str) -> Option<String> {
        let route = Proxies::of(variables).route(&Base::parse(url).unwrap())?;
        Some(route.proxy().unwrap().root().to_owned())
    }

    #[test]
    fn each_scheme_has_its_variable() {
        let both = [("HTTP_PROXY", "upper:1"), ("http_proxy", "lower:1"), ("ALL_PROXY", "all:1")];
        assert_eq!(proxy(&both, "http://a.test").unwrap(), "http://upper:1");
        assert_eq!(proxy(&both, "https://a.test"), None);
        let lower = [("HTTPS_PROXY", ""), ("https_proxy", "https://ann:p@lower/")];
        assert_eq!(proxy(&lower, "https://a.test").unwrap(), "https://lower");
    }

    #[test]
    fn exceptions_are_reached_directly() {
        for (list, direct, proxied) in [
            ("", "localhost a.localhost 127.0.0.2 [::1] 0.0.0.0 [fe80::1]", "a.test 192.0.2.1"),
            ("", "vault a.b.svc a.b.svc.cluster.local. 192.0.2.9", "svc.test [2001:db8::1]"),
            ("*", "a.test 192.0.2.1", ""),
            ("x, A.test", "a.test b.A.test:81", "ba.test"),
            (".a.test,*.b.test", "x.a.test x.b.test", "a.test b.test"),
            ("a.test:80,192.0.2.1:81", "a.test 192.0.2.1:81", "a.test:81 192.0.2.1"),
            ("192.0.2.0/30,2001:db8::/64", "192.0.2.3 [2001:db8::5]", "192.0.2.4"),
            ("2001:db8::1,[2001:db8::2]:81", "[2001:db8::1] [2001:db8::2]:81", "[2001:db8::2]"),
        ] {
            let variables =
                [("HTTP_PROXY", "p"), ("no_proxy", list), ("KUBERNETES_SERVICE_HOST", "192.0.2.9")];
            for host in direct.split_whitespace() {
                assert!(proxy(&variables, &format!("http://{host}")).is_none(), "{list}: {host}");
            }
            for host in proxied.split_whitespace() {
                assert!(proxy(&variables, &format!("http://{host}")).is_some(), "{list}: {host}");
            }
        }
    }
}
