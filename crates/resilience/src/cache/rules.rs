//! The rules of RFC 9111 for one response: whether it is cacheable, its freshness lifetime, and its age on arrival.

use super::{CacheSettings, Directives, RequestHead, ResponseHead};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use outrigger_kernel::{Wall, whole_millis};
use std::time::Duration;

/// An apparent age below this counts as zero: dates are truncated to seconds, and the response was in transit.
const AGE_MIN: Duration = Duration::from_secs(2);
/// The maximum number of header names in `Vary`.
const VARY_MAX: usize = 16;

/// The statuses that are cacheable by default (RFC 9110 section 15.1), except 206.
const HEURISTIC: [u16; 11] = [200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501];

/// Why a response is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Uncacheable {
    /// The request is not a `GET` of the whole resource.
    #[error("only whole answers to GET are kept")]
    Method,
    /// The status is not cacheable.
    #[error("the status does not allow it")]
    Status,
    /// The request or the response said `no-store`.
    #[error("no-store")]
    NoStore,
    /// The response is for one user only.
    #[error("the answer is for one user only")]
    Private,
    /// The response varies with more than a cache can see.
    #[error("the answer varies with too much")]
    Varies,
    /// The response is stale on arrival and has no validator.
    #[error("the answer has no lifetime")]
    NoLifetime,
    /// The body exceeds `body_max`.
    #[error("the answer is too long")]
    TooLong,
    /// The response was requested before a write and may not reflect it.
    #[error("the answer may be from before a write")]
    Outdated,
}

/// The age of a response on arrival, and how long it may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) age: Duration,
    pub(super) fresh_for: Duration,
    pub(super) stale_for: Duration,
    pub(super) on_error_for: Duration,
    /// Every use needs revalidation.
    pub(super) always_revalidate: bool,
    /// The response must not be served stale.
    pub(super) never_stale: bool,
    /// The response may be served to any caller, even one with `Authorization`.
    pub(super) shareable: bool,
}

/// Checks that the response may be stored, and computes its validity.
pub(super) fn validity_of(
    settings: &CacheSettings,
    request: &RequestHead<'_>,
    response: &ResponseHead<'_>,
    arrived: Wall,
    took: Duration,
) -> Result<Validity, Uncacheable> {
    let request_directives = Directives::of(request.headers);
    let directives = Directives::of(response.headers);
    check_storable(settings, request, response, &request_directives, &directives)?;

    let date = time(response.headers, &header::DATE);
    let age = age_on_arrival(response.headers, date, arrived, took);
    let fresh_for = explicitly_fresh(settings, response.headers, &directives, date, arrived)
        .or_else(|| heuristically_fresh(settings, request, response, date, arrived))
        .ok_or(Uncacheable::NoLifetime)?;
    let always_revalidate = directives.no_cache;
    let never_stale = directives.must_revalidate
        || directives.no_cache
        || (settings.shared && (directives.proxy_revalidate || directives.s_maxage.is_some()));
    let stale = |own: Option<Duration>, usual| {
        if never_stale { Duration::ZERO } else { own.unwrap_or(usual) }
    };
    let validity = Validity {
        age,
        fresh_for,
        stale_for: stale(directives.stale_while_revalidate, settings.stale_while_revalidate),
        on_error_for: stale(directives.stale_if_error, settings.stale_if_error),
        always_revalidate,
        never_stale,
        shareable: !settings.shared || is_shareable(&directives),
    };

    let is_useful = fresh_for > age
        || !(validity.stale_for.is_zero() && validity.on_error_for.is_zero())
        || has_validator(response.headers);
    if is_useful { Ok(validity) } else { Err(Uncacheable::NoLifetime) }
}

fn check_storable(
    settings: &CacheSettings,
    request: &RequestHead<'_>,
    response: &ResponseHead<'_>,
    request_directives: &Directives,
    directives: &Directives,
) -> Result<(), Uncacheable> {
    if request.method != Method::GET || request.headers.contains_key(header::RANGE) {
        return Err(Uncacheable::Method);
    }
    let status = response.status;
    let is_final = !status.is_informational() && status != StatusCode::PARTIAL_CONTENT;
    if !is_final || status == StatusCode::NOT_MODIFIED {
        return Err(Uncacheable::Status);
    }

    let is_understood = HEURISTIC.contains(&status.as_u16());
    if directives.must_understand && !is_understood {
        return Err(Uncacheable::Status);
    }
    if request_directives.no_store
        || (directives.no_store && !(directives.must_understand && is_understood))
    {
        return Err(Uncacheable::NoStore);
    }

    if settings.shared {
        if directives.private {
            return Err(Uncacheable::Private);
        }
        if is_authorized(request.headers) && !is_shareable(directives) {
            return Err(Uncacheable::Private);
        }
        // The RFC allows this, but a cookie is usually meant for one user.
        if response.headers.contains_key(header::SET_COOKIE) {
            return Err(Uncacheable::Private);
        }
    }

    let explicit = directives.public
        || directives.max_age.is_some()
        || (settings.shared && directives.s_maxage.is_some())
        || (!settings.shared && directives.private)
        || response.headers.contains_key(header::EXPIRES);
    if explicit || is_understood { Ok(()) } else { Err(Uncacheable::Status) }
}

/// Whether a request has credentials, or had some that a gateway has replaced by their subject.
pub(super) fn is_authorized(headers: &http::HeaderMap) -> bool {
    headers.contains_key(header::AUTHORIZATION) || headers.contains_key(crate::header::SUBJECT)
}

/// Whether a shared cache may use the response for requests with `Authorization` (RFC 9111 section 3.5).
fn is_shareable(directives: &Directives) -> bool {
    directives.public || directives.s_maxage.is_some() || directives.must_revalidate
}

fn explicitly_fresh(
    settings: &CacheSettings,
    headers: &HeaderMap,
    directives: &Directives,
    date: Option<Wall>,
    arrived: Wall,
) -> Option<Duration> {
    let shared_max_age = if settings.shared { directives.s_maxage } else { None };
    if let Some(seconds) = shared_max_age.or(directives.max_age) {
        return Some(seconds);
    }
    headers.contains_key(header::EXPIRES).then(|| {
        // An invalid date, such as "0", counts as in the past.
        let expires = time(headers, &header::EXPIRES).unwrap_or_default();
        expires.since(date.unwrap_or(arrived))
    })
}

fn heuristically_fresh(
    settings: &CacheSettings,
    request: &RequestHead<'_>,
    response: &ResponseHead<'_>,
    date: Option<Wall>,
    arrived: Wall,
) -> Option<Duration> {
    // A request with a cookie belongs to one user, so its response may too.
    let is_personal = settings.shared && request.headers.contains_key(header::COOKIE);
    if !HEURISTIC.contains(&response.status.as_u16()) || is_personal {
        return None;
    }
    if response.status.is_client_error() || response.status.is_server_error() {
        return Some(settings.negative_for);
    }
    if !settings.fresh_for.is_zero() {
        return Some(settings.fresh_for);
    }

    let modified = time(response.headers, &header::LAST_MODIFIED);
    let guess = modified.map(|modified| {
        let unchanged_for = date.unwrap_or(arrived).since(modified).as_secs_f64();
        let share = settings.heuristic_share.clamp(0.0, 1.0);
        // A NaN share counts as zero.
        let guess = Duration::try_from_secs_f64(unchanged_for * share).unwrap_or_default();
        guess.min(settings.heuristic_max)
    });
    // Without a lifetime, the response is still useful for revalidation.
    guess.or_else(|| has_validator(response.headers).then_some(Duration::ZERO))
}

/// RFC 9111 section 4.2.3.
fn age_on_arrival(
    headers: &HeaderMap,
    date: Option<Wall>,
    arrived: Wall,
    took: Duration,
) -> Duration {
    let apparent = date.map(|date| arrived.since(date)).filter(|age| *age >= AGE_MIN);
    let apparent = apparent.unwrap_or_default();
    let claimed = headers.get(header::AGE).and_then(|value| value.to_str().ok());
    let claimed = claimed.and_then(|age| age.trim().parse::<u32>().ok()).unwrap_or(0);
    apparent.max(Duration::from_secs(claimed.into()).saturating_add(took))
}

pub(super) fn time(headers: &HeaderMap, name: &HeaderName) -> Option<Wall> {
    let text = headers.get(name)?.to_str().ok()?;
    let time = httpdate::parse_http_date(text).ok()?;
    let since = time.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(Wall(whole_millis(since)))
}

pub(super) fn has_validator(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ETAG) || headers.contains_key(header::LAST_MODIFIED)
}

/// The request headers that the response's `Vary` names, with their values in the request.
pub(super) fn varied(
    request: &HeaderMap,
    response: &HeaderMap,
) -> Result<Vec<(HeaderName, Vec<HeaderValue>)>, Uncacheable> {
    let mut chosen: Vec<(HeaderName, Vec<HeaderValue>)> = Vec::new();
    for value in response.get_all(header::VARY) {
        let text = value.to_str().map_err(|_| Uncacheable::Varies)?;
        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            // "*" means that the response varies with more than the request's headers.
            let name = HeaderName::try_from(name).ok().filter(|name| name != "*");
            let name = name.ok_or(Uncacheable::Varies)?;
            if chosen.iter().all(|(other, _)| *other != name) {
                let values = header_values(request, &name);
                chosen.push((name, values));
            }
        }
    }
    if chosen.len() > VARY_MAX { Err(Uncacheable::Varies) } else { Ok(chosen) }
}

/// All values of a request header.
pub(super) fn header_values(request: &HeaderMap, name: &HeaderName) -> Vec<HeaderValue> {
    request.get_all(name).iter().cloned().collect()
}

/// Whether the request's conditional headers match the stored response (RFC 9110 section 13).
pub(super) fn is_not_modified(request: &HeaderMap, stored: &HeaderMap) -> bool {
    let tag = |value: &str| value.trim().trim_start_matches("W/").to_owned();
    let mut tags = request.get_all(header::IF_NONE_MATCH).iter().peekable();
    if tags.peek().is_some() {
        let etag = stored.get(header::ETAG).and_then(|value| value.to_str().ok()).map(tag);
        return tags.filter_map(|value| value.to_str().ok()).any(|listed| {
            listed.trim() == "*" || listed.split(',').any(|item| Some(tag(item)) == etag)
        });
    }
    let since = time(request, &header::IF_MODIFIED_SINCE);
    since
        .zip(time(stored, &header::LAST_MODIFIED))
        .is_some_and(|(since, modified)| modified <= since)
}

/// Whether a response header is stored with the response (RFC 9111 section 3.1).
pub(super) fn is_stored_header(name: &HeaderName, headers: &HeaderMap) -> bool {
    const HOP_BY_HOP: [&str; 8] = [
        "connection",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authentication-info",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];

    let listed = headers.get_all(header::CONNECTION).iter().any(|value| {
        let names = value.to_str().unwrap_or_default().split(',');
        names.into_iter().any(|item| item.trim().eq_ignore_ascii_case(name.as_str()))
    });
    !listed && !HOP_BY_HOP.contains(&name.as_str())
}
