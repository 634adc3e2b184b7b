//! Kind `HTTPEndpoint`: an external HTTP service, callable by name.

use crate::{
    codes,
    component::secret_store,
    fields::{Fields, Report},
    issue::Origin,
    value::{Head, NamedValue, ValueSource, named_values, value_source},
};
use std::time::Duration;

/// An external HTTP service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpEndpoint {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `spec.baseUrl`: absolute, `http` or `https`.
    pub base_url: String,
    /// `spec.addresses`, an Outrigger extension: addresses to use in place of resolving the URL's host. Each is
    /// `host:port`, optionally followed by `weight=N`.
    pub addresses: Vec<String>,
    /// `spec.records` and `spec.name`, Outrigger extensions: the DNS records that locate the service.
    pub records: EndpointRecords,
    /// `spec.connections`, an Outrigger extension: the limits on the connections to each address.
    pub connections: Option<ConnectionLimits>,
    /// `spec.headers`: added to every call.
    pub headers: Vec<NamedValue>,
    /// `spec.clientTLS`.
    pub client_tls: Option<ClientTls>,
    /// `auth.secretStore`: where secret references are looked up.
    pub secret_store: Option<String>,
    /// Where the document begins.
    pub origin: Origin,
}

/// The DNS records that locate a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum EndpointRecords {
    /// `address`: A and AAAA, of the host in the URL.
    #[default]
    Address,
    /// `srv`: SRV, of `name`, or of the usual name for the URL.
    Srv(Option<String>),
}

/// The limits on the connections to one address; `None` uses the general default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// `max`: the maximum number of open connections.
    pub max: Option<u32>,
    /// `perSecond`: the maximum number of new connections per second.
    pub per_second: Option<u32>,
    /// `maxAge`: the age at which a connection is replaced.
    pub max_age: Option<Duration>,
    /// `idleFor`: how long an unused connection is kept.
    pub idle_for: Option<Duration>,
}

/// TLS of the client. All three are PEM text once resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientTls {
    /// `rootCA`: trusted instead of the system's roots.
    pub root_ca: Option<ValueSource>,
    /// `certificate` of the client.
    pub certificate: Option<ValueSource>,
    /// `privateKey` of the client's certificate.
    pub private_key: Option<ValueSource>,
    /// `renegotiation`.
    pub renegotiation: Renegotiation,
}

/// Whether the server may ask for a new handshake. Only [`Renegotiation::Never`] exists in TLS 1.3; the others are read
/// and reported as having no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Renegotiation {
    /// `RenegotiateNever`.
    #[default]
    Never,
    /// `RenegotiateOnceAsClient`.
    OnceAsClient,
    /// `RenegotiateFreelyAsClient`.
    FreelyAsClient,
}

impl HttpEndpoint {
    pub(crate) fn read(report: &mut Report, fields: &mut Fields<'_>, head: Head) -> Option<Self> {
        let origin = report.origin(fields.position());
        let secret_store = secret_store(report, fields);
        let Some(mut spec) = fields.object(report, "spec") else {
            fields.missing(report, "spec");
            return None;
        };
        let base_url = spec.required(report, "baseUrl");
        if !base_url.is_empty() && !is_absolute_http(&base_url) {
            let message = format!("\"{base_url}\" is not an absolute http or https URL");
            report.error(codes::BAD_URL, spec.position_of("baseUrl"), message);
        }

        let addresses = spec.texts(report, "addresses").unwrap_or_default();
        let records = read_records(report, &mut spec);
        let connections =
            spec.object(report, "connections").map(|fields| read_limits(report, fields));
        let headers = named_values(report, &mut spec, "headers");
        let client_tls = spec.object(report, "clientTLS").map(|tls| read_tls(report, tls));
        spec.finish_spec(report);
        Some(Self {
            head,
            base_url,
            addresses,
            records,
            connections,
            headers,
            client_tls,
            secret_store,
            origin,
        })
    }
}

fn is_absolute_http(url: &str) -> bool {
    let lower = url.to_ascii_lowercase();
    let rest = lower.strip_prefix("http://").or_else(|| lower.strip_prefix("https://"));
    let host = rest.map(|rest| rest.split(['/', '?', '#']).next().unwrap_or_default());
    host.is_some_and(|host| !host.is_empty() && !host.starts_with(':'))
        && !url.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn read_records(report: &mut Report, spec: &mut Fields<'_>) -> EndpointRecords {
    let by_srv = spec.choice(report, "records", &[("address", false), ("srv", true)]);
    let name = spec.string(report, "name");
    if by_srv != Some(true) {
        if name.is_some() {
            let message = format!("{} has no effect without records: srv", spec.path_of("name"));
            report.warn(codes::NO_EFFECT, spec.position_of("name"), message);
        }
        return EndpointRecords::Address;
    }

    if spec.has("addresses") {
        let message = format!(
            "{} cannot be combined with records: srv: both locate the service",
            spec.path_of("addresses")
        );
        report.error(codes::BAD_VALUE, spec.position_of("addresses"), message);
    }
    EndpointRecords::Srv(name)
}

fn read_limits(report: &mut Report, mut fields: Fields<'_>) -> ConnectionLimits {
    let mut span = |report: &mut Report, name: &'static str| {
        let time = fields.duration(report, name, None)?;
        if time.is_zero() {
            let message = format!("{} must be longer than zero", fields.path_of(name));
            report.error(codes::BAD_VALUE, fields.position_of(name), message);
        }
        Some(time)
    };

    let max_age = span(report, "maxAge");
    let idle_for = span(report, "idleFor");
    let limits = ConnectionLimits {
        max: fields.integer(report, "max", 1..=65_536),
        per_second: fields.integer(report, "perSecond", 1..=100_000),
        max_age,
        idle_for,
    };
    fields.finish(report);
    limits
}

fn read_tls(report: &mut Report, mut fields: Fields<'_>) -> ClientTls {
    let mut part = |report: &mut Report, name: &'static str| {
        let mut part = fields.object(report, name)?;
        let source = value_source(report, &mut part);
        part.finish(report);
        source
    };

    let root_ca = part(report, "rootCA");
    let certificate = part(report, "certificate");
    let private_key = part(report, "privateKey");
    if certificate.is_some() != private_key.is_some() {
        let missing = if certificate.is_some() { "privateKey" } else { "certificate" };
        fields.missing(report, missing);
    }

    let choices = [
        ("RenegotiateNever", Renegotiation::Never),
        ("RenegotiateOnceAsClient", Renegotiation::OnceAsClient),
        ("RenegotiateFreelyAsClient", Renegotiation::FreelyAsClient),
    ];
    let renegotiation = fields.choice(report, "renegotiation", &choices).unwrap_or_default();
    if renegotiation != Renegotiation::Never {
        let message = "renegotiation has no effect: it does not exist in TLS 1.3";
        report.warn(codes::NO_EFFECT, fields.position_of("renegotiation"), message);
    }
    fields.finish(report);
    ClientTls { root_ca, certificate, private_key, renegotiation }
}

#[cfg(test)]
mod tests {
    use super::is_absolute_http;

    #[test]
    fn urls() {
        for good in ["http://a", "HTTPS://a:8443/x?y", "http://[::1]:80/"] {
            assert!(is_absolute_http(good), "{good}");
        }
        for bad in ["a.example", "ftp://a", "http://", "http:///x", "http://:80", "http://a b"] {
            assert!(!is_absolute_http(bad), "{bad}");
        }
    }
}
