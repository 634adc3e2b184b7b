//! `spec.idempotency` of kind `Configuration`: which requests have idempotency keys, and what is kept of them.

use crate::{
    codes,
    fields::{Fields, Report},
    spellings::Glob,
};
use std::{ops::RangeInclusive, time::Duration};

/// The lifetimes that a key may have.
const LIFETIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);

/// How an app's runtime treats the header `Idempotency-Key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// `paths`: the paths of the app whose calls are checked, with all below them, in lower case; empty for all.
    pub paths: Vec<Glob>,
    /// `required`: whether a `POST` or `PATCH` without a key is refused.
    pub is_required: bool,
    /// `lifetime`: how long a response is kept.
    pub lifetime: Duration,
    /// `scopeHeaders`: headers, in lower case, whose values tell the users of one caller apart.
    pub scope_headers: Vec<String>,
    /// `storeServerErrors`: whether a response with a status of 5xx is kept too.
    pub stores_server_errors: bool,
    /// `onInterruption: repeat`: whether a request whose outcome is unknown is handled again.
    pub repeats_interrupted: bool,
}

impl Idempotency {
    /// What `--idempotency-keys` alone does.
    pub const DEFAULT: Self = Self {
        paths: Vec::new(),
        is_required: false,
        lifetime: Duration::from_secs(86_400),
        scope_headers: Vec::new(),
        stores_server_errors: false,
        repeats_interrupted: false,
    };

    /// Reads the section over `earlier`, that of an earlier file. `None` with `enabled: false`.
    pub(super) fn read(
        report: &mut Report,
        fields: &mut Fields<'_>,
        earlier: Option<Self>,
    ) -> Option<Self> {
        let mut settings = earlier.unwrap_or(Self::DEFAULT);
        if let Some(paths) = fields.texts(report, "paths") {
            let glob = |path: &String| {
                let glob =
                    Glob::parse(&format!("/{}", path.trim_matches('/')).to_ascii_lowercase())
                        .map_err(|bad| {
                            let message = format!("{}: {bad}", fields.path_of("paths"));
                            report.error(codes::BAD_VALUE, fields.position_of("paths"), message);
                        });
                glob.ok()
            };
            settings.paths = paths.iter().filter_map(glob).collect();
        }

        settings.is_required = fields.switch(report, "required").unwrap_or(settings.is_required);
        settings.lifetime = fields.duration(report, "lifetime", None).unwrap_or(settings.lifetime);
        if !LIFETIMES.contains(&settings.lifetime) {
            let message =
                format!("{} must be between a second and a year", fields.path_of("lifetime"));
            report.error(codes::BAD_VALUE, fields.position_of("lifetime"), message);
        }

        if let Some(names) = fields.texts(report, "scopeHeaders") {
            settings.scope_headers =
                names.iter().map(|name| name.trim().to_ascii_lowercase()).collect();
        }
        settings.stores_server_errors =
            fields.switch(report, "storeServerErrors").unwrap_or(settings.stores_server_errors);
        let repeats =
            fields.choice(report, "onInterruption", &[("refuse", false), ("repeat", true)]);
        settings.repeats_interrupted = repeats.unwrap_or(settings.repeats_interrupted);
        fields.switch(report, "enabled").unwrap_or(true).then_some(settings)
    }
}
