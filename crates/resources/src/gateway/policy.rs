//! `RoutePolicy`: who may use a route, how often, and with which requests.

use super::{one_of, section, wrong};
use crate::fields::{Fields, Report};
use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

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
        Self { modified: std::fs::metadata(&path).and_then(|it| it.modified()).ok(), path }
    }
}

impl RoutePolicy {
    /// Whether it keeps anybody out.
    #[must_use]
    pub fn restricts(&self) -> bool {
        self.jwt.is_some() || self.api_key.is_some() || self.allow.is_some()
    }

    pub(super) fn read(report: &mut Report, spec: &mut Fields<'_>) -> Self {
        let jwt = section(report, spec, "jwt", |report, it| Jwt {
            issuer: it.required(report, "issuer"),
            audience: it.required(report, "audience"),
            jwks_url: it.string(report, "jwksURL"),
            require_expiry: it.switch(report, "requireExpiry").unwrap_or_default(),
        });
        let api_key = section(report, spec, "apiKey", |report, it| {
            it.text(report, "header").unwrap_or("x-api-key").to_owned()
        });
        let has_subjects = jwt.is_some() || api_key.is_some();
        let rate_limit = section(report, spec, "rateLimit", |report, it| {
            let (calls, period) =
                (it.integer(report, "calls", 1..=u32::MAX), it.duration(report, "period", None));
            let is_by_subject = one_of(report, it, "by", &["subject", "client"])
                .map_or(has_subjects, |by| by == "subject");
            if calls.is_none() || period.is_none_or(|it| it.is_zero()) {
                wrong(report, it, "calls", "and period are needed, as in {calls: 100, period: 1m}");
            } else if is_by_subject && !has_subjects {
                wrong(report, it, "by", "can be subject only with jwt or apiKey");
            }
            RateLimit {
                calls: calls.unwrap_or(1),
                period: period.unwrap_or_default(),
                is_by_subject,
            }
        });
        let openapi = section(report, spec, "openapi", |report, it| {
            (
                File::read(report, it, "file"),
                one_of(report, it, "mode", &["enforce", "report"]) != Some("report"),
            )
        });
        let (allow, proto) = (
            spec.string(report, "allow"),
            section(report, spec, "grpcJson", |report, it| File::read(report, it, "proto")),
        );
        Self { jwt, api_key, allow, rate_limit, openapi, proto }
    }
}
