//! The listeners of a Gateway, with their certificates. A mistake in one costs only that listener.

use super::{
    Planner, content_of,
    model::{Gateway, Listener},
    status::{Reason, Refusal, condition},
    workload::PROXY_PROTOCOL,
};
use crate::{
    api::{Kind, SECRET, SERVICE, items},
    gateway_marks::{GATEWAY, GROUP},
    gateways::{
        cluster::{
            CONFIG_MAP, GRPC_ROUTE, HTTP_ROUTE, Key, TCP_ROUTE, TLS_ROUTE, members, pick, text,
        },
        documents::{self, Files, TLS_FOLDER, add_folder},
    },
    status::Condition,
};
use outrigger_gateway::resolved::{is_authority, is_certificate};
use outrigger_kubernetes::names::{DIRECT_PORT, HEALTH_PORT, METRICS_PORT};
use serde_json::{Value, json};

const ACME: &str = "outrigger.dev/acme";
const ACME_AUTHORITY: &str = "outrigger.dev/acme-ca";
const TLS_OPTIONS: [&str; 3] = [ACME, ACME_AUTHORITY, "outrigger.dev/acme-email"];

/// What a Secret or a `ConfigMap` is used as.
struct Material {
    what: &'static str,
    kinds: &'static [Kind],
    entries: &'static [&'static str],
    /// Gets exactly those entries.
    is_valid: fn(&Files) -> bool,
    wrong_kind: Reason,
    invalid: Reason,
}

const CERTIFICATE: Material = Material {
    what: "a certificate in tls.crt and its key in tls.key",
    kinds: &[SECRET],
    entries: &["tls.crt", "tls.key"],
    is_valid: |entries| is_certificate(&entries["tls.crt"], &entries["tls.key"]),
    wrong_kind: Reason::InvalidCertificateRef,
    invalid: Reason::InvalidCertificateRef,
};

const AUTHORITY: Material = Material {
    what: "a certificate in ca.crt, and no ca.crl",
    kinds: &[CONFIG_MAP, SECRET],
    entries: &["ca.crt"],
    is_valid: |entries| is_authority(&entries["ca.crt"]),
    wrong_kind: Reason::InvalidCACertificateKind,
    invalid: Reason::InvalidCACertificateRef,
};

fn is_http(listener: &Value) -> bool {
    matches!(text(&listener["protocol"]), "HTTP" | "HTTPS")
}

fn is_tcp(listener: &Value) -> bool {
    matches!(text(&listener["protocol"]), "TCP" | "TLS")
}

fn is_passthrough(listener: &Value) -> bool {
    listener["tls"]["mode"] == "Passthrough"
}

/// For a listener for TCP or TLS. It yields to one for HTTP or HTTPS, which release 0.4 has served beside it.
fn check_tcp(listener: &Value, listeners: &[Value]) -> Result<(), Refusal> {
    let port = &listener["port"];
    let is_rival = |other: &Value| {
        let differs = other["protocol"] != listener["protocol"]
            || is_passthrough(other) != is_passthrough(listener);
        (is_http(other) || is_tcp(other)) && other["port"] == *port && differs
    };
    let tls = &listener["tls"];
    if listeners.iter().any(is_rival) {
        Err(Reason::ProtocolConflict
            .because(format!("port {port} has a listener for another protocol or TLS mode")))
    } else if listener["protocol"] == "TLS" && !is_passthrough(listener) {
        Err(Reason::UnsupportedValue.because("the protocol TLS needs tls.mode: Passthrough"))
    } else if members(&tls["options"]).next().is_some() || !tls["frontendValidation"].is_null() {
        Err(Reason::UnsupportedValue
            .because("with Passthrough, TLS options and client certificates are up to the backend"))
    } else {
        Ok(())
    }
}

fn check(listener: &Value, listeners: &[Value]) -> Result<(), Refusal> {
    let port = &listener["port"];
    let tls = &listener["tls"];
    let has_certificate =
        !items(&tls["certificateRefs"]).is_empty() || !text(&tls["options"][ACME]).is_empty();
    let is_rival = |other: &Value| {
        is_http(other) && other["port"] == *port && other["protocol"] != listener["protocol"]
    };
    let unknown = members(&tls["options"]).find(|(name, _)| !TLS_OPTIONS.contains(&name.as_str()));
    if !is_http(listener) && !is_tcp(listener) {
        Err(Reason::UnsupportedProtocol.because("only HTTP, HTTPS, TCP and TLS are supported"))
    } else if [HEALTH_PORT, METRICS_PORT, DIRECT_PORT].iter().any(|reserved| *port == *reserved) {
        Err(Reason::PortUnavailable
            .because(format!("the gateway's pods need port {port} for themselves")))
    } else if is_tcp(listener) {
        check_tcp(listener, listeners)
    } else if listeners.iter().any(is_rival) {
        Err(Reason::ProtocolConflict
            .because(format!("port {port} has listeners for HTTP and for HTTPS")))
    } else if let Some((name, _)) = unknown {
        Err(Reason::UnsupportedValue.because(format!("the TLS option {name} is not supported")))
    } else if listener["protocol"] == "HTTPS" && !has_certificate {
        Err(Reason::UnsupportedValue
            .because(format!("HTTPS needs tls.certificateRefs or the TLS option {ACME}")))
    } else {
        Ok(())
    }
}

impl Planner<'_> {
    pub(super) fn add_listeners(&mut self, gateway: &mut Gateway<'_>) {
        let spec = &gateway.version["spec"];
        let mut listeners = Vec::from_iter(
            items(&spec["listeners"]).iter().map(|listener| Listener::new(listener, spec)),
        );
        let mut accepted =
            Vec::from_iter(listeners.iter_mut().filter(|listener| listener.refusal.is_none()));

        // Each is checked with those before it, and ACME needs one for HTTP.
        accepted.sort_by_key(|listener| listener.spec["protocol"] != "HTTP");
        let mut served = Vec::new();
        for listener in accepted {
            let mut files = Files::new();
            let Some(translated) = self.translate_listener(gateway.key, listener, &mut files)
            else {
                continue;
            };
            served.push(translated);
            files.extend(self.gateway_document(gateway, &served));
            if let Err(mistake) = self.compiler.check(&files) {
                listener.refusal = Some(mistake.into());
                served.pop();
            } else {
                listener.is_served = true;
                gateway.files.extend(files);
            }
        }
        gateway.listeners = listeners;
    }

    /// The listener as pods get it; `None` if it lacks a certificate.
    fn translate_listener(
        &mut self,
        gateway: &Key,
        listener: &mut Listener,
        files: &mut Files,
    ) -> Option<Value> {
        let Listener { spec, validation, unresolved, refusal, .. } = listener;
        let mut translated = pick(spec, &["name", "port", "protocol", "hostname"]);
        if spec["protocol"] == "TLS" {
            translated["tls"] = pick(&spec["tls"], &["mode"]);
        }
        if spec["protocol"] != "HTTPS" {
            return Some(translated);
        }

        let mut folder = |reference: &Value, material: &Material| {
            let content = self.material(gateway, reference, material, unresolved)?;
            Some(json!({"name": add_folder(files, TLS_FOLDER, text(&reference["name"]), content)}))
        };
        let mut tls = pick(&spec["tls"], &["mode", "options"]);
        if !validation.is_null() {
            let references = items(&validation["caCertificateRefs"]).iter();
            let authorities =
                Vec::from_iter(references.filter_map(|reference| folder(reference, &AUTHORITY)));
            if authorities.is_empty() {
                *refusal = Some(
                    Reason::NoValidCACertificate.because("client certificates cannot be checked"),
                );
                return None;
            }
            tls["frontendValidation"] = pick(validation, &["mode"]);
            tls["frontendValidation"]["caCertificateRefs"] = authorities.into();
        }

        let references = items(&spec["tls"]["certificateRefs"]);
        let certificates = Vec::from_iter(
            references.iter().filter_map(|reference| folder(reference, &CERTIFICATE)),
        );
        if certificates.is_empty() && !references.is_empty() {
            return None;
        }

        tls["certificateRefs"] = certificates.into();
        if let Some(name) =
            tls.get_mut("options").and_then(|options| options.get_mut(ACME_AUTHORITY))
        {
            *name = folder(&json!({"name": name}), &AUTHORITY)?["name"].take();
        }
        translated["tls"] = tls;
        Some(translated)
    }

    /// The entries that `reference` stands for. An object that has become invalid keeps its last good ones, but one that is deleted
    /// or no longer granted does not.
    fn material(
        &mut self,
        gateway: &Key,
        reference: &Value,
        material: &Material,
        unresolved: &mut Option<Refusal>,
    ) -> Option<Files> {
        let resolved = match gateway.target(reference, material.kinds) {
            Some(key) => self.referred(gateway, &key, material.invalid).map(|object| (key, object)),
            None => Err(material
                .wrong_kind
                .because(format!("{reference} is not of a kind that has certificates"))),
        };

        let (key, object) = match resolved {
            Ok(target) => target,
            Err(refusal) => {
                *unresolved = Some(refusal);
                return None;
            }
        };
        let mut content = content_of(object);
        // Its owner would believe that it is in force.
        let has_revocations =
            material.entries == AUTHORITY.entries && content.contains_key("ca.crl");
        content.retain(|name, _| material.entries.contains(&name.as_str()));

        let is_valid = !has_revocations
            && content.len() == material.entries.len()
            && (material.is_valid)(&content);
        let content = self.good_or_kept(object, material.what, is_valid.then_some(content));
        if !is_valid {
            let refusal = unresolved
                .insert(material.invalid.because(format!("{key} must have {}", material.what)));
            if content.is_some() {
                refusal.note_last_good();
            }
        }
        content
    }

    /// `pending` is why the gateway's pods serve nothing yet.
    pub(super) fn listener_status(
        &self,
        gateway: &Value,
        listener: &Listener,
        pending: Option<&Refusal>,
    ) -> Value {
        let refusal = listener.refusal.as_ref();
        let unresolved = listener.unresolved.as_ref();
        let invalid =
            refusal.or(unresolved).map(|refusal| Reason::Invalid.because(&refusal.message));
        let conflicted = match refusal {
            Some(conflict) if conflict.reason == Reason::ProtocolConflict => {
                conflict.as_condition("Conflicted", true)
            }
            _ => Condition::new("Conflicted", false, "NoConflicts", ""),
        };

        let wanted = [
            condition("Accepted", refusal),
            conflicted,
            condition("ResolvedRefs", unresolved),
            condition("Programmed", if listener.is_served { pending } else { invalid.as_ref() }),
        ];

        let before = items(&gateway["status"]["listeners"])
            .iter()
            .find(|status| status["name"] == listener.name());
        let kinds: Value =
            listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name})).collect();
        json!({
            "name": listener.name(),
            "supportedKinds": kinds,
            "attachedRoutes": listener.attached_routes,
            "conditions": self.conditions(&wanted, gateway, before.unwrap_or(&Value::Null)),
        })
    }

    /// The document of `gateway` with these listeners.
    fn gateway_document(&self, gateway: &Gateway<'_>, listeners: &[Value]) -> Files {
        // A new Service gets the same address family as that of the API server.
        let api_server = self.cluster.get(&Key::new(SERVICE, "default", "kubernetes"));
        let is_ipv6 =
            api_server.is_some_and(|service| text(&service["spec"]["clusterIP"]).contains(':'));
        let address = if is_ipv6 { "::" } else { "0.0.0.0" };
        let annotations = pick(&gateway.version["annotations"], &[PROXY_PROTOCOL]);
        let spec = json!({"addresses": [{"value": address}], "listeners": listeners});
        documents::annotated(GATEWAY, &gateway.key.name, &annotations, &spec)
    }
}

impl Listener {
    fn new(spec: &Value, gateway: &Value) -> Self {
        let allowed = items(&spec["allowedRoutes"]["kinds"]);
        let is_kind = |reference: &Value, kind: &Kind| {
            reference["kind"] == kind.name && reference["group"].as_str().unwrap_or(GROUP) == GROUP
        };
        let refusal = check(spec, items(&gateway["listeners"])).err();
        let mut kinds = match text(&spec["protocol"]) {
            "HTTP" | "HTTPS" => vec![HTTP_ROUTE, GRPC_ROUTE],
            "TCP" if refusal.is_none() => vec![TCP_ROUTE],
            "TLS" if refusal.is_none() => vec![TLS_ROUTE],
            _ => Vec::new(),
        };
        kinds.retain(|kind| {
            allowed.is_empty() || allowed.iter().any(|reference| is_kind(reference, kind))
        });

        let unknown =
            allowed.iter().find(|reference| !kinds.iter().any(|kind| is_kind(reference, kind)));
        let unresolved = unknown.map(|reference| {
            Reason::InvalidRouteKinds
                .because(format!("the kind {} is not supported", reference["kind"]))
        });
        let frontend = &gateway["tls"]["frontend"];
        let of_port =
            items(&frontend["perPort"]).iter().find(|entry| entry["port"] == spec["port"]);
        let inherited = &of_port.map_or(&frontend["default"], |entry| &entry["tls"])["validation"];
        let validation = spec["tls"].get("frontendValidation").unwrap_or(inherited);
        Self {
            spec: spec.clone(),
            kinds,
            refusal,
            unresolved,
            is_served: false,
            validation: if spec["protocol"] == "HTTPS" { validation.clone() } else { Value::Null },
            attached_routes: 0,
        }
    }
}
