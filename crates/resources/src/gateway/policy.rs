//! `RoutePolicy`: who may use a route, how often, and with which requests.

use super::{
    Compression, Connections, ExternalAuth, PolicyOptions, ProxyVersion, one_of, options::Notes,
    section, wrong,
};
use crate::fields::{Fields, Report};
use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

/// The default size from which a response is compressed.
const COMPRESSED_FROM: u64 = 1_024;

/// The shortest timeout, and the shortest pause between probes.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// The checks of a route, in the order in which they apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutePolicy {
    /// The tokens that are accepted.
    pub jwt: Option<Jwt>,
    /// The header in which an API key is accepted.
    pub api_key: Option<String>,
    /// A CEL condition on `request`.
    pub allow: Option<String>,
    /// The limit of each client.
    pub rate_limit: Option<RateLimit>,
    /// The OpenAPI document, and whether a request that breaks it is refused, and not only counted.
    pub openapi: Option<(File, bool)>,
    /// The `.proto` file by which JSON requests become gRPC calls.
    pub proto: Option<File>,
}

/// The tokens of one issuer for one audience.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jwt {
    /// The issuer.
    pub issuer: String,
    /// The audience.
    pub audience: String,
    /// Where the issuer's keys are, if it has no OpenID configuration.
    pub jwks_url: Option<String>,
    /// Whether a token without `exp` is refused.
    pub require_expiry: bool,
}

/// So many calls in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// The calls.
    pub calls: u32,
    /// The period.
    pub period: Duration,
    /// Whether they are counted for each subject, and not for each address.
    pub is_by_subject: bool,
}

/// A file that a document names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its path.
    pub path: PathBuf,
    /// When it was modified, so that the document changes with it.
    modified: Option<SystemTime>,
}

impl File {
    fn read(report: &mut Report, fields: &mut Fields<'_>, name: &'static str) -> Self {
        let path =
            report.origin(fields.position()).file.with_file_name(fields.required(report, name));
        Self {
            modified: std::fs::metadata(&path).and_then(|metadata| metadata.modified()).ok(),
            path,
        }
    }
}

impl RoutePolicy {
    /// Whether these fields keep anybody out. [`super::GatewayResource::restricts`] also knows of its options.
    #[must_use]
    pub fn restricts(&self) -> bool {
        self.jwt.is_some() || self.api_key.is_some() || self.allow.is_some()
    }

    pub(super) fn read(report: &mut Report, spec: &mut Fields<'_>, notes: &mut Notes<'_>) -> Self {
        let mut options = PolicyOptions::read(report, spec);
        let jwt = section(report, spec, "jwt", |report, jwt| {
            let audiences = jwt.texts(report, "audience").unwrap_or_default();
            if audiences.is_empty() || audiences.iter().any(|audience| audience.trim().is_empty()) {
                jwt.missing(report, "audience");
            }

            let mut audiences = audiences.into_iter();
            let audience = audiences.next().unwrap_or_default();
            options.more_audiences = audiences.collect();
            options.omits_large_claims = jwt.switch(report, "omitLargeClaims").unwrap_or(false);
            options.token_cookie = jwt.string(report, "cookie");
            Jwt {
                issuer: jwt.required(report, "issuer"),
                audience,
                jwks_url: jwt.string(report, "jwksURL"),
                require_expiry: jwt.switch(report, "requireExpiry").unwrap_or_default(),
            }
        });

        let api_key = section(report, spec, "apiKey", |report, api_key| {
            api_key.text(report, "header").unwrap_or("x-api-key").to_owned()
        });
        let has_subjects = jwt.is_some() || api_key.is_some() || options.external_auth.is_some();
        let rate_limit = section(report, spec, "rateLimit", |report, limit| {
            let calls = limit.integer(report, "calls", 1..=u32::MAX);
            let period = limit.duration(report, "period", None);
            let is_by_subject = one_of(report, limit, "by", &["subject", "client"])
                .map_or(has_subjects, |by| by == "subject");
            if calls.is_none() || period.is_none_or(|period| period.is_zero()) {
                wrong(
                    report,
                    limit,
                    "calls",
                    "and period are needed, as in {calls: 100, period: 1m}",
                );
            }

            options.is_limit_shared = limit.switch(report, "shared").unwrap_or(false);
            RateLimit {
                calls: calls.unwrap_or(1),
                period: period.unwrap_or_default(),
                is_by_subject,
            }
        });

        let openapi = section(report, spec, "openapi", |report, openapi| {
            (
                File::read(report, openapi, "file"),
                one_of(report, openapi, "mode", &["enforce", "report"]) != Some("report"),
            )
        });
        let allow = spec.string(report, "allow");
        let proto = section(report, spec, "grpcJson", |report, grpc_json| {
            File::read(report, grpc_json, "proto")
        });
        notes.keep(0, &options);
        Self { jwt, api_key, allow, rate_limit, openapi, proto }
    }
}

impl PolicyOptions {
    fn read(report: &mut Report, spec: &mut Fields<'_>) -> Self {
        let mut options =
            Self { max_body_bytes: size(report, spec, "maxBodySize"), ..Self::default() };
        section(report, spec, "addresses", |report, addresses| {
            options.allowed_addresses = addresses.texts(report, "allow").unwrap_or_default();
            options.denied_addresses = addresses.texts(report, "deny").unwrap_or_default();
            if addresses.has("allow") && options.allowed_addresses.is_empty() {
                wrong(report, addresses, "allow", "is empty: name the ranges, or remove it");
            }
        });
        options.external_auth =
            section(report, spec, "externalAuth", |report, auth| ExternalAuth {
                url: auth.required(report, "url"),
                subject_header: auth
                    .text(report, "subjectHeader")
                    .unwrap_or("x-auth-request-user")
                    .to_owned(),
                response_headers: auth.texts(report, "responseHeaders").unwrap_or_default(),
                sign_in: auth.string(report, "signIn"),
                session_cookie: auth.string(report, "sessionCookie"),
            });
        options.compression =
            section(report, spec, "compression", |report, compression| Compression {
                min_bytes: size(report, compression, "minSize").unwrap_or(COMPRESSED_FROM),
                types: compression.texts(report, "types").unwrap_or_default(),
            });
        options.request_id = section(report, spec, "requestId", |report, request_id| {
            // Caches and fallbacks know that these two differ between equal requests.
            one_of(report, request_id, "header", &["x-request-id", "x-correlation-id"])
                .unwrap_or("x-request-id")
                .to_owned()
        });
        options.connections = section(report, spec, "connections", Connections::read);
        for name in ["compression", "requestId"] {
            refuse_null(report, spec, name);
        }
        options
    }
}

impl Connections {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let default = Self::default();
        let check = section(report, fields, "healthCheck", |report, check| {
            (wait(report, check, "interval"), check.integer(report, "threshold", 1..=100))
        });
        refuse_null(report, fields, "healthCheck");
        let (interval, threshold) = check.unwrap_or_default();

        let versions = [("v1", ProxyVersion::V1), ("v2", ProxyVersion::V2)];
        Self {
            open_max: fields.integer(report, "maxOpen", 1..=u32::MAX),
            idle_timeout: wait(report, fields, "idleTimeout"),
            connect_timeout: wait(report, fields, "connectTimeout")
                .unwrap_or(default.connect_timeout),
            drain_timeout: fields
                .duration(report, "drainTimeout", None)
                .unwrap_or(default.drain_timeout),
            proxy_protocol: fields.choice(report, "proxyProtocol", &versions),
            probes_all: check.is_some(),
            probe_interval: interval.unwrap_or(default.probe_interval),
            failure_threshold: threshold.unwrap_or(default.failure_threshold),
        }
    }
}

fn wait(report: &mut Report, fields: &mut Fields<'_>, name: &'static str) -> Option<Duration> {
    let wait = fields.duration(report, name, None)?;
    if wait < WAIT_MIN {
        wrong(
            report,
            fields,
            name,
            &format!("is at least {WAIT_MIN:?}: remove it for the default"),
        );
    }
    Some(wait)
}

/// A section without a value would be taken for none.
fn refuse_null(report: &mut Report, fields: &mut Fields<'_>, name: &'static str) {
    if fields.has(name) && fields.get(name).is_none() {
        wrong(report, fields, name, "has no value: write {} for the defaults");
    }
}

fn size(report: &mut Report, fields: &mut Fields<'_>, name: &'static str) -> Option<u64> {
    let size = crate::spellings::size(fields.text(report, name)?);
    size.inspect_err(|_| wrong(report, fields, name, "is a size, such as 64Ki or 10Mi")).ok()
}
