//! Settings of cache, fallback and fault injection policies.

use super::setting::{
    ANY, COUNTS, Check, Given, HEADER, HEADERS_MAX, PERCENT, Setting, SettingsTable, Slot, settings,
};
use crate::{codes, fields::Report};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_resilience::{
    Abort, FAULTS_FOR_DEFAULT, FAULTS_FOR_MAX, Fault, FaultRule, HeaderIs,
    cache::{CacheSettings, Early},
};
use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

/// Bytes that a cache may hold.
const MEMORY: RangeInclusive<i64> = 1_024..=1 << 40;
/// Bytes that one answer may have to be kept.
const BODY: RangeInclusive<i64> = 1..=64 << 20;

/// A response cache, and the single flight before it.
#[derive(Clone, Debug, PartialEq)]
pub struct CachePolicy {
    /// What is kept, and for how long.
    pub settings: CacheSettings,
    /// `keyHeaders`, in lower case.
    pub key_headers: Vec<String>,
    /// `coalesce: any`: answers without a lifetime go to all who waited for them too.
    pub coalesce_any: bool,
    refresh_ahead: bool,
}

impl Default for CachePolicy {
    fn default() -> Self {
        // Services that say nothing of caching do not expect any.
        let settings = CacheSettings { heuristic_share: 0.0, ..CacheSettings::default() };
        Self { settings, key_headers: Vec::new(), coalesce_any: false, refresh_ahead: true }
    }
}

impl SettingsTable for CachePolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// answers kept at most, over all targets that name the policy; what was asked for again stays longest
        "maxEntries" => |to| Slot::Whole(&mut to.settings.bounds.entries_max, COUNTS),
        /// their bytes
        "maxBytes" => |to| Slot::Whole(&mut to.settings.bounds.bytes_max, MEMORY),
        /// a longer body is passed on as it comes, and not kept; so is one that takes longer than 5 s, and a stream of events.
        /// Only what is to be kept is held in memory
        "maxBody" => |to| Slot::Whole(&mut to.settings.body_max, BODY),
        /// for how long an answer is fresh that says nothing of it. It declares that such answers may be shared by all callers of
        /// this app that `keyHeaders` does not tell apart; what was asked for with a cookie is not kept all the same
        "freshFor" => |to| Slot::Time(&mut to.settings.fresh_for),
        /// how much longer an answer that does not say is given while it is asked for anew, behind the caller's back
        "staleWhileRevalidate" => |to| Slot::Time(&mut to.settings.stale_while_revalidate),
        /// how much longer when the target fails (no answer, or 5xx)
        "staleIfError" => |to| Slot::Time(&mut to.settings.stale_if_error),
        /// how long a 404, 405, 410, 414 or 501 is kept that does not say
        "negative" => |to| Slot::Time(&mut to.settings.negative_for),
        /// an answer that is asked for often is asked for anew before it expires, by one caller, the likelier the nearer the end
        "refreshAhead" => |to| Slot::Switch(&mut to.refresh_ahead),
        /// lifetimes are shortened by up to that share, so that answers kept together do not expire together
        "jitterPercent" => |to| Slot::Percent(&mut to.settings.jitter, PERCENT),
        /// request headers whose values keep callers apart, whatever `Vary` says
        "keyHeaders" or "none" => |to| Slot::Texts(&mut to.key_headers, HEADER),
        /// `any`: an answer without a lifetime is not kept, but goes to all who waited for it
        "coalesce" => |to| Slot::word(&mut to.coalesce_any, &[("kept", false), ("any", true)]),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        if self.key_headers.len() > HEADERS_MAX {
            given.refuse(report, "keyHeaders", &format!("names more than {HEADERS_MAX} headers"));
        }
        self.key_headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
        self.settings.body_max = self.settings.body_max.min(self.settings.bounds.bytes_max);
        if !self.refresh_ahead {
            self.settings.early = Early::Off;
        }
    }
}

/// What to answer when a call has failed for good.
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
    /// `message`: the words of a status.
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
    "is no method of gRPC; write package.Service/Method, or package.Service/* for all of a service",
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
        /// the last good answer (2xx) to the same `GET`, if it is no older. *The same* is everything that was asked, headers
        /// included, but for those of tracing, of conditions, and of who passed the call on; nothing with `no-store` or `Vary: *`
        /// is kept
        "lastGood" or "none" => |to| Slot::Span(to.last_good.get_or_insert_default()),
        /// another app or endpoint is asked, under its own policy and access list; once, and not if the call may have been carried
        /// out and may not be repeated
        "target" or "none" => |to| Slot::Text(to.target.get_or_insert_default(), ANY),
        /// ... if so much of the call's time is left
        "minTime" => |to| Slot::Time(&mut to.min_time),
        /// a constant
        "answer" or "none" => |to| Slot::mapping(to.answer()),
        /// its status
        "answer.status" => |to| Slot::Whole(&mut to.answer().status, 200..=599),
        /// its headers
        "answer.headers" or "none" => |to| Slot::Headers(&mut to.answer().headers),
        /// its body
        "answer.body" or "empty" => |to| Slot::Text(&mut to.answer().body, ANY),
        /// which answers are failures; no answer always is one
        "httpStatusCodes" or "`500-599`" => |to| Slot::Statuses(&mut to.statuses, 500..=599),
        /// `all`: also calls of methods that change something
        "methods" => |to| Slot::word(&mut to.all_methods, &[("safe", false), ("all", true)]),
        /// of last good answers, over all targets that name the policy
        "maxBytes" => |to| Slot::Whole(&mut to.max_bytes, MEMORY),
        /// of one of them
        "maxBody" => |to| Slot::Whole(&mut to.max_body, BODY),
        /// a feature flag; see [below](#a-flag-that-pauses-a-target)
        "flag" or "none" => |to| Slot::Text(to.flag.get_or_insert_default(), FLAG),
        /// methods that change nothing: `package.Service/Method`, or `package.Service/*`. Without `methods: all` only these are
        /// answered
        "gRPCSafeMethods" or "none" => |to| Slot::Texts(&mut to.grpc_safe, METHOD),
        /// which statuses are failures: unknown, deadline exceeded, internal, unavailable, data loss. No answer always is one
        "gRPCStatusCodes" or "`2,4,13-15`" => |to| Slot::Statuses(&mut to.grpc_statuses, 1..=16),
        /// a constant for gRPC
        "gRPCAnswer" or "none" => |to| Slot::mapping(to.grpc()),
        /// status 0 and this message, as its service encodes it, in base64. An empty one has all fields at their defaults
        "gRPCAnswer.data" or "empty" => |to| Slot::Text(&mut to.grpc().data, ANY),
        /// instead of `data`: no message, but this status
        "gRPCAnswer.status" or "none" => |to| Slot::Whole(to.grpc().status.get_or_insert_default(), 1..=16),
        /// the words of that status
        "gRPCAnswer.message" or "empty" => |to| Slot::Text(&mut to.grpc().words, ANY),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        given.some_of(report, &["lastGood", "target", "answer", "gRPCAnswer"]);
        let says_safe = self.all_methods || given.has("gRPCSafeMethods");
        for key in
            ["gRPCStatusCodes", "gRPCAnswer"].iter().filter(|key| given.has(key) && !says_safe)
        {
            let message = format!(
                "{} has no effect: nothing says which gRPC methods change nothing; name them in gRPCSafeMethods, or say \
                 methods: all",
                given.path(key)
            );
            report.warn(codes::NO_EFFECT, given.position(key), message);
        }
        self.max_body = self.max_body.min(self.max_bytes);
        for method in &mut self.grpc_safe {
            *method = method.trim_start_matches('/').to_owned();
        }
        let Some(answer) = &mut self.grpc_answer else { return };
        if answer.status.is_some() && given.has("gRPCAnswer.data") {
            let why = "cannot stand beside status: a call of gRPC that fails has no message";
            given.refuse(report, "gRPCAnswer.data", why);
        }
        if answer.status.is_none() && given.has("gRPCAnswer.message") {
            let why = "needs a status: these are the words of a failure; an answer goes into data";
            given.refuse(report, "gRPCAnswer.message", why);
        }
        match STANDARD.decode(answer.data.trim()) {
            Ok(message) => answer.message = message,
            Err(_) => {
                let why = "must be a message as its service encodes it, in base64";
                given.refuse(report, "gRPCAnswer.data", why);
            }
        }
    }
}

/// Whether it can stand in a header as the name of a feature flag.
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
    /// What is done, and to which calls.
    pub rules: Vec<FaultRule>,
    headers: BTreeMap<String, String>,
    delay: Faulty<(Duration, Option<Duration>)>,
    abort: Faulty<(Option<u16>, Option<u16>, bool)>,
    drop: Faulty<()>,
    corrupt: Faulty<u32>,
    bandwidth: Faulty<u64>,
}

/// A fault, where there is one: the share of the calls it is done to, and what it is like.
type Faulty<T> = Option<(f64, T)>;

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

/// The fault, which there is from now on; done to all calls unless it is said to how many.
fn all<T: Default>(fault: &mut Faulty<T>) -> &mut (f64, T) {
    fault.get_or_insert_with(|| (1.0, T::default()))
}

impl SettingsTable for FaultPolicy {
    const ROWS: &'static [Setting<Self>] = settings! {
        /// without it nothing is done
        "enabled" => |to| Slot::Switch(&mut to.enabled),
        /// how long after coming into force they end; a day at most. An edited policy begins anew, an unchanged one does not, nor
        /// does a reload for other reasons; a runtime that starts again does
        "for" => |to| Slot::Span(&mut to.lasts),
        /// only calls that have all of these; `*` for any value
        "headers" or "all calls" => |to| Slot::Headers(&mut to.headers),
        /// waits
        "delay" or "none" => |to| Slot::mapping(all(&mut to.delay)),
        /// of the calls
        "delay.percent" => |to| Slot::Percent(&mut all(&mut to.delay).0, PERCENT),
        /// at least
        "delay.min" or "required" => |to| Slot::Span(&mut all(&mut to.delay).1.0),
        /// at most; drawn between the two
        "delay.max" or "`min`" => |to| Slot::Span(all(&mut to.delay).1.1.get_or_insert_default()),
        /// ends a call before it is made (marked `outrigger-fault: abort`), in one of three ways
        "abort" or "none" => |to| Slot::mapping(all(&mut to.abort)),
        /// of the calls
        "abort.percent" => |to| Slot::Percent(&mut all(&mut to.abort).0, PERCENT),
        /// with this status
        "abort.httpStatus" or "one of three" => |to| Slot::Whole(all(&mut to.abort).1.0.get_or_insert_default(), 400..=599),
        /// with this status of gRPC
        "abort.grpcStatus" or "one of three" => |to| Slot::Whole(all(&mut to.abort).1.1.get_or_insert_default(), 1..=16),
        /// as a connection that broke
        "abort.reset" or "one of three" => |to| Slot::Switch(&mut all(&mut to.abort).1.2),
        /// never answers
        "drop" or "none" => |to| Slot::mapping(all(&mut to.drop)),
        /// of the calls
        "drop.percent" => |to| Slot::Percent(&mut all(&mut to.drop).0, PERCENT),
        /// flips bits of answers
        "corrupt" or "none" => |to| Slot::mapping(all(&mut to.corrupt)),
        /// of the answers
        "corrupt.percent" => |to| Slot::Percent(&mut all(&mut to.corrupt).0, PERCENT),
        /// one bit in about so many bytes
        "corrupt.every" or "1000" => |to| Slot::Whole(&mut all(&mut to.corrupt).1, COUNTS),
        /// slows answers down
        "bandwidth" or "none" => |to| Slot::mapping(all(&mut to.bandwidth)),
        /// of the answers
        "bandwidth.percent" => |to| Slot::Percent(&mut all(&mut to.bandwidth).0, PERCENT),
        /// to so much
        "bandwidth.bytesPerSecond" or "required" => |to| Slot::Whole(&mut all(&mut to.bandwidth).1, 1..=1 << 40),
    };

    fn complete(&mut self, report: &mut Report, given: &Given<'_>) {
        if self.lasts > FAULTS_FOR_MAX {
            given.refuse(report, "for", "must be a day at most");
        }
        given.some_of(report, &["delay", "abort", "drop", "corrupt", "bandwidth"]);
        given.one_of(report, &["abort.httpStatus", "abort.grpcStatus", "abort.reset"]);
        let delay = self.delay.map(|(share, (least, most))| {
            let most = most.unwrap_or(least);
            given.ordered(report, ("delay.min", least), ("delay.max", most));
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
