//! `Gateway`: addresses, listeners and their TLS.

use super::{
    Acme, ClientValidation, GatewayOptions, Listener, ListenerOptions, TcpListener, each, hostname,
    one_of, options::Notes, port, section, wrong,
};
use crate::{
    fields::{Fields, Report},
    spellings,
};
use std::{collections::BTreeMap, net::IpAddr};

const PROXY_PROTOCOL: &str = "outrigger.dev/proxy-protocol";
const ACME: &str = "outrigger.dev/acme";
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// The TLS options with which clouds name a certificate. Any other option may ask for a protection, so it is refused.
const CLOUD_CERTIFICATES: [&str; 3] = [
    "networking.gke.io/pre-shared-certs",
    "networking.gke.io/cert-manager-certs",
    "application-networking.k8s.aws/certificate-arn",
];

pub(super) fn read(
    report: &mut Report,
    spec: &mut Fields<'_>,
    notes: &mut Notes<'_>,
) -> Vec<Listener> {
    // These tell a controller what to deploy.
    for field in ["gatewayClassName", "infrastructure", "allowedListeners"] {
        spec.get(field);
    }

    let mut gateway = GatewayOptions::default();
    let addresses = addresses(report, spec, &mut gateway.notices);
    let has_proxy_protocol = has_proxy_protocol(report, spec, notes.0);
    let frontend = section(report, spec, "tls", |report, tls| {
        section(report, tls, "frontend", Frontend::read)
    });
    let frontend = frontend.flatten().unwrap_or_default();
    let listeners = each(report, spec, "listeners", |report, entry| {
        let protocol = entry.text(report, "protocol").unwrap_or_default().to_ascii_uppercase();
        if matches!(protocol.as_str(), "TCP" | "TLS" | "UDP") {
            let listener = tcp_listener(report, entry, &protocol, &mut gateway.notices)?;
            let addresses = addresses.clone();
            gateway.tcp_listeners.push(TcpListener { addresses, has_proxy_protocol, ..listener });
            return None;
        }

        let mut listener = Listener {
            name: entry.required(report, "name"),
            addresses: addresses.clone(),
            port: port(report, entry),
            hostname: entry
                .text(report, "hostname")
                .map(|text| hostname(report, entry, "hostname", text))
                .unwrap_or_default(),
            certificates: Vec::new(),
        };

        let kinds = section(report, entry, "allowedRoutes", |report, allowed| {
            route_kinds(report, allowed, &mut gateway.notices)
        });
        let mut options = ListenerOptions {
            route_kinds: kinds.unwrap_or_default(),
            has_proxy_protocol,
            ..ListenerOptions::default()
        };
        section(report, entry, "tls", |report, settings| {
            tls(report, settings, &mut listener, &mut options)
        });

        let has_certificate = !listener.certificates.is_empty() || options.acme.is_some();
        if one_of(report, entry, "protocol", &["HTTP", "HTTPS"]) == Some("HTTPS") {
            if !has_certificate {
                // The file was written for a cloud, which holds the certificate.
                listener.certificates.push(folder_name(report, entry));
                gateway.notices.push(format!(
                    "{} names no certificate, so it takes the folder {} of --tls-dir",
                    entry.path(),
                    listener.name
                ));
            }
            options.client_validation =
                options.client_validation.or_else(|| frontend.of(listener.port));
        } else if has_certificate || options.client_validation.is_some() {
            wrong(report, entry, "tls", "needs the protocol HTTPS");
        }
        gateway.listeners.push(options);
        Some(listener)
    });

    let listeners: Vec<_> = listeners.into_iter().flatten().collect();
    if listeners.is_empty() && gateway.tcp_listeners.is_empty() {
        wrong(
            report,
            spec,
            "listeners",
            "needs one for HTTP, HTTPS, TCP, or TLS with tls.mode: Passthrough",
        );
    }
    frontend.refuse_unused(report, spec, &listeners, &gateway.listeners);
    notes.keep(0, &gateway);
    listeners
}

/// A listener for another protocol than HTTP, without the settings of its gateway. `None` if it cannot be served: as in the
/// Gateway API, that costs only this listener.
fn tcp_listener(
    report: &mut Report,
    entry: &mut Fields<'_>,
    protocol: &str,
    notices: &mut Vec<String>,
) -> Option<TcpListener> {
    let name = entry.required(report, "name");
    let is_tls = protocol == "TLS";
    let is_served = if is_tls { is_passthrough(report, entry) } else { protocol == "TCP" };
    if !is_served {
        let mode = if is_tls { ", and its tls.mode is not Passthrough" } else { "" };
        notices
            .push(format!("the listener {name} is not served: its protocol is {protocol}{mode}"));
        while entry.take_unread(|_| true).is_some() {}
        return None;
    }

    let written_hostname = if is_tls { entry.text(report, "hostname") } else { None };
    let kinds = section(report, entry, "allowedRoutes", |report, allowed| {
        route_kinds(report, allowed, notices)
    });
    Some(TcpListener {
        name,
        is_tls,
        port: port(report, entry),
        hostname: written_hostname
            .map(|text| hostname(report, entry, "hostname", text))
            .unwrap_or_default(),
        route_kinds: kinds.unwrap_or_default(),
        ..TcpListener::default()
    })
}

fn is_passthrough(report: &mut Report, entry: &mut Fields<'_>) -> bool {
    let Some(mut tls) = entry.object(report, "tls") else { return false };
    if one_of(report, &mut tls, "mode", &["Terminate", "Passthrough"]) != Some("Passthrough") {
        return false;
    }

    // The Gateway API ignores certificates in this mode. Any other field may ask for a protection, so it is refused.
    tls.get("certificateRefs");
    tls.finish(report);
    true
}

fn has_proxy_protocol(
    report: &mut Report,
    spec: &Fields<'_>,
    annotations: &BTreeMap<String, String>,
) -> bool {
    let Some((name, value)) =
        annotations.iter().find(|(name, _)| spellings::is_slip(name, PROXY_PROTOCOL))
    else {
        return false;
    };
    match spellings::switch(value) {
        Ok(is_on) if name == PROXY_PROTOCOL => is_on,
        _ => {
            wrong(
                report,
                spec,
                "listeners",
                &format!(
                    "cannot follow the annotation {name}: write {PROXY_PROTOCOL}: \"true\" or \"false\""
                ),
            );
            false
        }
    }
}

fn addresses(report: &mut Report, spec: &mut Fields<'_>, notices: &mut Vec<String>) -> Vec<IpAddr> {
    let addresses = each(report, spec, "addresses", |report, address| {
        let kind = address.text(report, "type").unwrap_or("IPAddress");
        let value = address.text(report, "value").unwrap_or_default();
        if !spellings::is_slip(kind, "IPAddress") || !address.has("value") {
            notices.push(format!("{} is for a load balancer and has no effect; without an IP address the gateway listens at 127.0.0.1", address.path()));
            return None;
        }
        value
            .parse()
            .inspect_err(|_| wrong(report, address, "value", "is an IP address, such as 0.0.0.0"))
            .ok()
    });
    addresses.into_iter().flatten().collect()
}

fn route_kinds(
    report: &mut Report,
    allowed: &mut Fields<'_>,
    notices: &mut Vec<String>,
) -> Vec<String> {
    section(report, allowed, "namespaces", |report, namespaces| {
        namespaces.get("selector");
        if one_of(report, namespaces, "from", &["Same", "All", "Selector"]) == Some("Selector") {
            notices.push(format!("{} has no effect: the listener takes each route in the gateway's files that names it", namespaces.path_of("selector")));
        }
    });
    each(report, allowed, "kinds", |report, kind| {
        kind.get("group");
        kind.required(report, "kind")
    })
}

fn tls(
    report: &mut Report,
    tls: &mut Fields<'_>,
    listener: &mut Listener,
    options: &mut ListenerOptions,
) {
    one_of(report, tls, "mode", &["Terminate"]);
    listener.certificates = folders(report, tls, "certificateRefs", &["Secret"]);
    options.client_validation = section(report, tls, "frontendValidation", validation);
    options.acme = section(report, tls, "options", acme).flatten();
    if options.acme.is_none() {
        return;
    }
    if !listener.certificates.is_empty() {
        wrong(report, tls, "certificateRefs", "cannot be used together with ACME");
    } else if listener.hostname.is_empty() || listener.hostname.starts_with('*') {
        wrong(report, tls, "options", "asks for ACME, so the listener needs a hostname without *");
    }
}

fn acme(report: &mut Report, options: &mut Fields<'_>) -> Option<Acme> {
    for name in CLOUD_CERTIFICATES {
        options.get(name);
    }

    let directory = match options.text(report, ACME)? {
        "letsencrypt" => LETS_ENCRYPT,
        "letsencrypt-staging" => LETS_ENCRYPT_STAGING,
        url => url,
    };
    if !directory.starts_with("https://") {
        wrong(
            report,
            options,
            ACME,
            "is letsencrypt, letsencrypt-staging, or the https URL of a directory",
        );
    }

    Some(Acme {
        directory: directory.to_owned(),
        email: options.string(report, "outrigger.dev/acme-email"),
        trusted_root: options.string(report, "outrigger.dev/acme-ca"),
    })
}

fn folders(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    kinds: &[&'static str],
) -> Vec<String> {
    each(report, fields, name, |report, reference| {
        reference.get("group");
        reference.get("namespace");
        one_of(report, reference, "kind", kinds);
        folder_name(report, reference)
    })
}

fn folder_name(report: &mut Report, fields: &mut Fields<'_>) -> String {
    let name = fields.required(report, "name");
    if name.contains(['/', '\\']) || name.starts_with('.') {
        wrong(report, fields, "name", "is the name of a folder in that of --tls-dir");
    }
    name
}

fn validation(report: &mut Report, fields: &mut Fields<'_>) -> ClientValidation {
    let authorities = folders(report, fields, "caCertificateRefs", &["ConfigMap", "Secret"]);
    if authorities.is_empty() {
        fields.missing(report, "caCertificateRefs");
    }
    let is_optional = fields.choice(
        report,
        "mode",
        &[("AllowValidOnly", false), ("AllowInsecureFallback", true)],
    );
    ClientValidation { authorities, is_optional: is_optional.unwrap_or(false) }
}

/// `spec.tls.frontend`: the client certificates of all ports, and the exceptions.
#[derive(Default)]
struct Frontend {
    default: Option<ClientValidation>,
    by_port: BTreeMap<u16, Option<ClientValidation>>,
}

impl Frontend {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let below = |report: &mut Report, parent: &mut Fields<'_>, name| {
            section(report, parent, name, |report, inner| {
                section(report, inner, "validation", validation)
            })
            .flatten()
        };

        let mut frontend = Self { default: below(report, fields, "default"), ..Self::default() };
        each(report, fields, "perPort", |report, entry| {
            if !entry.has("tls") {
                entry.missing(report, "tls");
            }
            if frontend.by_port.insert(port(report, entry), below(report, entry, "tls")).is_some() {
                wrong(report, entry, "port", "is named twice");
            }
        });
        frontend
    }

    fn of(&self, port: u16) -> Option<ClientValidation> {
        self.by_port.get(&port).unwrap_or(&self.default).clone()
    }

    /// A mistyped port would leave the intended one open.
    fn refuse_unused(
        &self,
        report: &mut Report,
        spec: &Fields<'_>,
        listeners: &[Listener],
        options: &[ListenerOptions],
    ) {
        let guarded = listeners
            .iter()
            .zip(options)
            .filter(|(_, options)| options.client_validation.is_some());
        let guarded: Vec<u16> = guarded.map(|(listener, _)| listener.port).collect();
        let has_stray_port = self
            .by_port
            .iter()
            .any(|(port, validation)| validation.is_some() && !guarded.contains(port));
        if has_stray_port || self.default.is_some() && guarded.is_empty() {
            wrong(
                report,
                spec,
                "tls",
                "asks for client certificates at a port that has no HTTPS listener",
            );
        }
    }
}
