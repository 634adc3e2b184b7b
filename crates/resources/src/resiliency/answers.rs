//! Settings of cache, fallback and fault injection policies.

use super::setting::{
    ANY, COUNTS, Check, HEADER, HEADERS_MAX, PERCENT, Section, Setting, SettingsTable, Slot,
    settings,
};
use crate::{codes, fields::Report, spellings};
use outrigger_resilience::{
    Abort, FAULTS_FOR_DEFAULT, FAULTS_FOR_MAX, Fault, FaultRule, HeaderIs,
    cache::{CacheSettings, Early},
};
use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

/// The range of a cache's capacity, in bytes.
const MEMORY: RangeInclusive<i64> = 1_024..=1 << 40;
/// The range of the size limit for one cached body, in bytes.
const BODY: RangeInclusive<i64> = 1..=64 << 20;

/// A response cache with single flight.
#[derive(Clone, Debug, PartialEq)]
pub struct CachePolicy {
    /// The cache's settings.
    pub settings: CacheSettings,
    /// `keyHeaders`, in lower case.
    pub key_headers: Vec<String>,
    /// `coalesce: any`: responses without a lifetime are also shared with all waiting callers.
    pub coalesce_any: bool,
    refresh_ahead: bool,
}

impl Default for CachePolicy {
    fn default() -> Self {
        // Services that send no caching headers do not expect to be cached.
        let settings = CacheSettings { heuristic_share: 0.0, ..CacheSettings::default() };
        Self { settings, key_headers: Vec::new(), coalesce_any: false, refresh_ahead: true }
    }
}

impl SettingsTable for CachePolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// the maximum number of cached responses, over all targets that name the policy; responses that are requested
        /// again stay longest
        "maxEntries" => |to| Slot::Whole(&mut to.settings.bounds.entries_max, COUNTS),
        /// the maximum size of all cached responses, in bytes
        "maxBytes" => |to| Slot::Whole(&mut to.settings.bounds.bytes_max, MEMORY),
        /// the maximum size of a cached body, in bytes. A longer body is streamed and not cached; so is one that takes
        /// longer than 5 s, and an event stream. Only cacheable responses are buffered
        "maxBody" => |to| Slot::Whole(&mut to.settings.body_max, BODY),
        /// the lifetime of a response without an explicit one. Setting it declares that such responses may be shared by
        /// all callers of this app with equal `keyHeaders` and credentials; responses to requests with a cookie are still not cached
        "freshFor" => |to| Slot::Time(&mut to.settings.fresh_for),
        /// how long an expired response is served while it is refreshed in the background, unless the response sets
        /// this itself
        "staleWhileRevalidate" => |to| Slot::Time(&mut to.settings.stale_while_revalidate),
        /// how long an expired response is served when the target fails (no response, or 5xx)
        "staleIfError" => |to| Slot::Time(&mut to.settings.stale_if_error),
        /// the lifetime of a 404, 405, 410, 414 or 501 without an explicit one
        "negative" => |to| Slot::Time(&mut to.settings.negative_for),
        /// one caller refreshes a frequently requested response before it expires, more likely the nearer the expiry
        "refreshAhead" => |to| Slot::Switch(&mut to.refresh_ahead),
        /// lifetimes are shortened by up to this share, so that responses cached together do not expire together
        "jitterPercent" => |to| Slot::Percent(&mut to.settings.jitter, PERCENT),
        /// request headers whose values are part of the cache key, whatever `Vary` says
        "keyHeaders" or "none" => |to| Slot::Texts(&mut to.key_headers, HEADER),
        /// `any`: a response without a lifetime is not cached, but shared with all callers that waited for it
        "coalesce" => |to| Slot::word(&mut to.coalesce_any, &[("kept", false), ("any", true)]),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        if self.key_headers.len() > HEADERS_MAX {
            section.refuse(report, "keyHeaders", &format!("names more than {HEADERS_MAX} headers"));
        }
        self.key_headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
        self.settings.body_max = self.settings.body_max.min(self.settings.bounds.bytes_max);
        if !self.refresh_ahead {
            self.settings.early = Early::Off;
        }
    }
}

/// A fallback: the response to give when a call has failed after all its attempts.
#[derive(Clone, Debug, PartialEq)]
pub struct FallbackPolicy {
    /// `lastGood`: how old the last good answer may be.
    pub last_good: Option<Duration>,
    /// `target`.
    pub target: Option<String>,
    /// `minTime`.
    pub min_time: Duration,
    /// `answer`.
    pub answer: Option<StaticAnswer>,
    /// `httpStatusCodes`.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// `methods: all`.
    pub all_methods: bool,
    /// `maxBytes`.
    pub max_bytes: usize,
    /// `maxBody`.
    pub max_body: usize,
    /// `flag`.
    pub flag: Option<String>,
    /// `gRPCSafeMethods`, without the slash that begins their path.
    pub grpc_safe: Vec<String>,
    /// `gRPCStatusCodes`.
    pub grpc_statuses: Vec<RangeInclusive<u16>>,
    /// `gRPCAnswer`.
    pub grpc_answer: Option<GrpcAnswer>,
}

/// `answer` of a fallback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticAnswer {
    /// `status`.
    pub status: u16,
    /// `headers`.
    pub headers: BTreeMap<String, String>,
    /// `body`.
    pub body: String,
}

impl Default for StaticAnswer {
    fn default() -> Self {
        Self { status: 200, headers: BTreeMap::new(), body: String::new() }
    }
}

/// `gRPCAnswer` of a fallback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrpcAnswer {
    /// `status`; `None` for an answer with a message.
    pub status: Option<u16>,
    /// `message`: the status message.
    pub words: String,
    /// `data`, decoded.
    pub message: Vec<u8>,
    data: String,
}

impl Default for FallbackPolicy {
    fn default() -> Self {
        Self {
            last_good: None,
            target: None,
            min_time: Duration::from_millis(50),
            answer: None,
            statuses: vec![500..=599],
            all_methods: false,
            max_bytes: 16 << 20,
            max_body: 1 << 20,
            flag: None,
            grpc_safe: Vec::new(),
            grpc_statuses: vec![2..=2, 4..=4, 13..=15],
            grpc_answer: None,
        }
    }
}

const FLAG: Check = Check(is_flag, "cannot be the name of a flag here");
const METHOD: Check = Check(
    is_method,
    "is not a gRPC method; write package.Service/Method, or package.Service/* for all of a service",
);

impl FallbackPolicy {
    fn answer(&mut self) -> &mut StaticAnswer {
        self.answer.get_or_insert_default()
    }

    fn grpc(&mut self) -> &mut GrpcAnswer {
        self.grpc_answer.get_or_insert_default()
    }
}

impl SettingsTable for FallbackPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// serves the last good response (2xx) to the same `GET`, up to this age. *The same* means the whole request,
        /// including its headers, except tracing, conditional and forwarding headers; responses with `no-store` or
        /// `Vary: *` are not stored
        "lastGood" or "none" => |to| Slot::Span(to.last_good.get_or_insert_default()),
        /// calls another app or endpoint, under its own policy and access list; once, and not if the call may have been
        /// executed and is not idempotent
        "target" or "none" => |to| Slot::Text(to.target.get_or_insert_default(), ANY),
        /// the time that must be left of the call for `target` to be tried
        "minTime" => |to| Slot::Time(&mut to.min_time),
        /// a constant response
        "answer" or "none" => |to| Slot::mapping(to.answer()),
        /// the status of the constant response
        "answer.status" => |to| Slot::Whole(&mut to.answer().status, 200..=599),
        /// the headers of the constant response
        "answer.headers" or "none" => |to| Slot::Headers(&mut to.answer().headers),
        /// the body of the constant response
        "answer.body" or "empty" => |to| Slot::Text(&mut to.answer().body, ANY),
        /// the statuses that count as failures; a missing response always does
        "httpStatusCodes" or "`500-599`" => |to| Slot::Statuses(&mut to.statuses, 500..=599),
        /// `all`: the fallback also applies to methods that are not safe
        "methods" => |to| Slot::word(&mut to.all_methods, &[("safe", false), ("all", true)]),
        /// the maximum size of all last good responses in bytes, over all targets that name the policy
        "maxBytes" => |to| Slot::Whole(&mut to.max_bytes, MEMORY),
        /// the maximum size of one last good body, in bytes
        "maxBody" => |to| Slot::Whole(&mut to.max_body, BODY),
        /// a feature flag; see [below](#a-flag-that-pauses-a-target)
        "flag" or "none" => |to| Slot::Text(to.flag.get_or_insert_default(), FLAG),
        /// the gRPC methods without side effects: `package.Service/Method`, or `package.Service/*`. Without `methods:
        /// all` the fallback applies only to these
        "gRPCSafeMethods" or "none" => |to| Slot::Texts(&mut to.grpc_safe, METHOD),
        /// the gRPC statuses that count as failures; by default unknown, deadline exceeded, internal, unavailable, data
        /// loss. A missing response always does
        "gRPCStatusCodes" or "`2,4,13-15`" => |to| Slot::Statuses(&mut to.grpc_statuses, 1..=16),
        /// a constant response for gRPC
        "gRPCAnswer" or "none" => |to| Slot::mapping(to.grpc()),
        /// the response message, as its service encodes it, in base64; sent with status 0. An empty message has all
        /// fields at their defaults
        "gRPCAnswer.data" or "empty" => |to| Slot::Text(&mut to.grpc().data, ANY),
        /// in place of `data`: an error with this status
        "gRPCAnswer.status" or "none" => |to| Slot::Whole(to.grpc().status.get_or_insert_default(), 1..=16),
        /// the message of that error status
        "gRPCAnswer.message" or "empty" => |to| Slot::Text(&mut to.grpc().words, ANY),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        section.some_of(report, &["lastGood", "target", "answer", "gRPCAnswer"]);
        let has_safe_methods = self.all_methods || section.has("gRPCSafeMethods");
        for key in ["gRPCStatusCodes", "gRPCAnswer"]
            .iter()
            .filter(|key| section.has(key) && !has_safe_methods)
        {
            let message = format!(
                "{} has no effect: no gRPC methods are marked as safe (read-only); name them in gRPCSafeMethods, or say \
                 methods: all",
                section.path(key)
            );
            report.warn(codes::NO_EFFECT, section.position(key), message);
        }

        self.max_body = self.max_body.min(self.max_bytes);
        for method in &mut self.grpc_safe {
            *method = method.trim_start_matches('/').to_owned();
        }

        let Some(answer) = &mut self.grpc_answer else { return };
        if answer.status.is_some() && section.has("gRPCAnswer.data") {
            let why = "cannot be combined with status: a failed gRPC call has no response message";
            section.refuse(report, "gRPCAnswer.data", why);
        }
        if answer.status.is_none() && section.has("gRPCAnswer.message") {
            let why = "needs a status: it is the message of an error; a response goes into data";
            section.refuse(report, "gRPCAnswer.message", why);
        }

        match spellings::base64(answer.data.trim()) {
            Some(message) => answer.message = message,
            None => {
                let why = "must be a message as its service encodes it, in base64";
                section.refuse(report, "gRPCAnswer.data", why);
            }
        }
    }
}

/// Whether `text` is valid in a header as the name of a feature flag.
fn is_flag(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\';
    !text.is_empty() && text.len() <= 256 && text.bytes().all(fits)
}

fn is_method(text: &str) -> bool {
    let is_name = |text: &str, more: &str| {
        let fits = |byte: u8| {
            byte.is_ascii_alphanumeric() || byte == b'_' || more.contains(char::from(byte))
        };
        !text.is_empty() && text.bytes().all(fits)
    };
    let parts = text.strip_prefix('/').unwrap_or(text).split_once('/');
    parts.is_some_and(|(service, method)| {
        is_name(service, ".") && (method == "*" || is_name(method, ""))
    })
}

/// Fault injection.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultPolicy {
    /// `enabled`.
    pub enabled: bool,
    /// `for`.
    pub lasts: Duration,
    /// The faults, and the calls they apply to.
    pub rules: Vec<FaultRule>,
    headers: BTreeMap<String, String>,
    delay: OptionalFault<(Duration, Option<Duration>)>,
    abort: OptionalFault<(Option<u16>, Option<u16>, bool)>,
    drop: OptionalFault<()>,
    corrupt: OptionalFault<u32>,
    bandwidth: OptionalFault<u64>,
}

/// An optional fault: the share of the calls that get it, and its parameters.
type OptionalFault<T> = Option<(f64, T)>;

impl Default for FaultPolicy {
    fn default() -> Self {
        Self {
            enabled: false,
            lasts: FAULTS_FOR_DEFAULT,
            rules: Vec::new(),
            headers: BTreeMap::new(),
            delay: None,
            abort: None,
            drop: None,
            corrupt: None,
            bandwidth: None,
        }
    }
}

/// Returns the fault, creating it with a share of 100 % if it is absent.
fn all<T: Default>(fault: &mut OptionalFault<T>) -> &mut (f64, T) {
    fault.get_or_insert_with(|| (1.0, T::default()))
}

impl SettingsTable for FaultPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// no fault is injected unless this is `true`
        "enabled" => |to| Slot::Switch(&mut to.enabled),
        /// how long faults are injected after the policy takes effect; a day at most. Editing the policy or restarting
        /// the runtime restarts this time; a reload that leaves the policy unchanged does not
        "for" => |to| Slot::Span(&mut to.lasts),
        /// applies only to calls that have all of these headers; `*` for any value
        "headers" or "all calls" => |to| Slot::Headers(&mut to.headers),
        /// delays calls
        "delay" or "none" => |to| Slot::mapping(all(&mut to.delay)),
        /// the share of the calls that is delayed
        "delay.percent" => |to| Slot::Percent(&mut all(&mut to.delay).0, PERCENT),
        /// the minimum delay
        "delay.min" or "required" => |to| Slot::Span(&mut all(&mut to.delay).1.0),
        /// the maximum delay; the delay is random between the two
        "delay.max" or "`min`" => |to| Slot::Span(all(&mut to.delay).1.1.get_or_insert_default()),
        /// fails a call before it is sent (marked `outrigger-fault: abort`), in one of three ways
        "abort" or "none" => |to| Slot::mapping(all(&mut to.abort)),
        /// the share of the calls that is aborted
        "abort.percent" => |to| Slot::Percent(&mut all(&mut to.abort).0, PERCENT),
        /// aborts with this HTTP status
        "abort.httpStatus" or "one of three" => |to| Slot::Whole(all(&mut to.abort).1.0.get_or_insert_default(), 400..=599),
        /// aborts with this gRPC status
        "abort.grpcStatus" or "one of three" => |to| Slot::Whole(all(&mut to.abort).1.1.get_or_insert_default(), 1..=16),
        /// aborts like a broken connection
        "abort.reset" or "one of three" => |to| Slot::Switch(&mut all(&mut to.abort).1.2),
        /// drops calls, so that they never get a response
        "drop" or "none" => |to| Slot::mapping(all(&mut to.drop)),
        /// the share of the calls that is dropped
        "drop.percent" => |to| Slot::Percent(&mut all(&mut to.drop).0, PERCENT),
        /// flips bits in responses
        "corrupt" or "none" => |to| Slot::mapping(all(&mut to.corrupt)),
        /// the share of the responses that is corrupted
        "corrupt.percent" => |to| Slot::Percent(&mut all(&mut to.corrupt).0, PERCENT),
        /// the mean number of bytes per flipped bit
        "corrupt.every" or "1000" => |to| Slot::Whole(&mut all(&mut to.corrupt).1, COUNTS),
        /// limits the bandwidth of responses
        "bandwidth" or "none" => |to| Slot::mapping(all(&mut to.bandwidth)),
        /// the share of the responses that is slowed down
        "bandwidth.percent" => |to| Slot::Percent(&mut all(&mut to.bandwidth).0, PERCENT),
        /// the bandwidth
        "bandwidth.bytesPerSecond" or "required" => |to| Slot::Whole(&mut all(&mut to.bandwidth).1, 1..=1 << 40),
    };

    fn complete(&mut self, report: &mut Report, section: &Section<'_>) {
        if self.lasts > FAULTS_FOR_MAX {
            section.refuse(report, "for", "must be a day at most");
        }
        section.some_of(report, &["delay", "abort", "drop", "corrupt", "bandwidth"]);
        section.one_of(report, &["abort.httpStatus", "abort.grpcStatus", "abort.reset"]);

        let delay = self.delay.map(|(share, (least, most))| {
            let most = most.unwrap_or(least);
            section.ordered(report, ("delay.min", least), ("delay.max", most));
            (share, Fault::Delay { least, most })
        });
        let abort = self.abort.and_then(|(share, (http, grpc, resets))| {
            let status = http.map(Abort::Http).or(grpc.map(Abort::Grpc));
            Some((share, Fault::Abort(status.or(resets.then_some(Abort::Reset))?)))
        });
        let corrupt = self.corrupt.map(|(share, every)| {
            (share, Fault::Corrupt { every: if every == 0 { 1_000 } else { every } })
        });
        let bandwidth =
            self.bandwidth.map(|(share, bytes_per_s)| (share, Fault::Bandwidth { bytes_per_s }));
        let headers = self.headers.iter().map(|(name, value)| HeaderIs {
            name: name.clone(),
            value: Some(value.clone()).filter(|value| value != "*"),
        });
        let headers: Vec<HeaderIs> = headers.collect();
        let dropped = self.drop.map(|(share, ())| (share, Fault::Drop));
        let faults = [delay, abort, dropped, corrupt, bandwidth].into_iter().flatten();
        let rule = |(share, fault)| FaultRule { fault, share, headers: headers.clone() };
        self.rules = faults.map(rule).collect();
    }
}
