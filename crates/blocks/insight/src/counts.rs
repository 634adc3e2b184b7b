//! The counts of an edge: latency histograms, merging, and the names of operations.

use crate::tables::{Counts, Edge, Example};
use outrigger_server::observation::EdgeKind;

/// The upper bounds of the buckets in microseconds: 1, 2, 3 and 5 times each power of ten, from 0.1 ms to 5,000 s. One more
/// bucket holds the rest. Stored histograms depend on them.
pub(crate) const BOUNDS_US: [u64; 32] = {
    let mut bounds = [0; 32];
    let mut index = 0;
    while index < 32 {
        bounds[index as usize] = [100, 200, 300, 500][index as usize % 4] * 10_u64.pow(index / 4);
        index += 1_u32;
    }
    bounds
};
/// The longest name of an operation or target.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// Adds `count` operations with this latency to a histogram.
pub(crate) fn add_latency(histogram: &mut Vec<u64>, latency_us: u64, count: u64) {
    let bucket = BOUNDS_US.partition_point(|bound| *bound < latency_us);
    if histogram.len() <= bucket {
        histogram.resize(bucket + 1, 0);
    }
    histogram[bucket] += count;
}

fn add_histogram(sum: &mut Vec<u64>, more: &[u64]) {
    sum.resize(sum.len().max(more.len()), 0);
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

/// Replaces `latest` if `other` is later.
pub(crate) fn keep_later(latest: &mut Option<Example>, other: Option<&Example>) {
    if other
        .is_some_and(|other| latest.as_ref().is_none_or(|latest| latest.time_ms <= other.time_ms))
    {
        *latest = other.cloned();
    }
}

impl Counts {
    /// Adds the counts of `other`, which are the later ones.
    pub(crate) fn merge(&mut self, other: &Self) {
        if other.total() > 0 {
            self.note_shortest(other.shortest_us);
        }

        let earlier = if other.failed_in_a_row == other.total() { self.failed_in_a_row } else { 0 };
        if earlier == 0 {
            self.failing_since_ms = other.failing_since_ms;
        }

        self.failed_in_a_row = earlier + other.failed_in_a_row;
        add_histogram(&mut self.ok, &other.ok);
        add_histogram(&mut self.degraded, &other.degraded);
        add_histogram(&mut self.failed, &other.failed);
        self.retries += other.retries;
        self.untraced += other.untraced;
        self.untimed += other.untimed;
        self.resent += other.resent;
        self.unresolved += other.unresolved;
        self.longest_us = self.longest_us.max(other.longest_us);
        self.first_ms = [self.first_ms, other.first_ms]
            .into_iter()
            .filter(|ms| *ms > 0)
            .min()
            .unwrap_or_default();
        keep_later(&mut self.last_failure, other.last_failure.as_ref());
        keep_later(&mut self.last_degraded, other.last_degraded.as_ref());
        keep_later(&mut self.last_resent, other.last_resent.as_ref());
    }

    /// To be called before operations of this latency are added.
    pub(crate) fn note_shortest(&mut self, latency_us: u64) {
        let is_first = self.ok.is_empty() && self.degraded.is_empty() && self.failed.is_empty();
        self.shortest_us = if is_first { latency_us } else { self.shortest_us.min(latency_us) };
    }

    /// Whether an operation has failed, openly or behind a fallback.
    pub(crate) fn has_trouble(&self) -> bool {
        self.last_failure.is_some() || self.last_degraded.is_some()
    }

    pub(crate) fn total(&self) -> u64 {
        self.ok.iter().chain(&self.degraded).chain(&self.failed).sum()
    }

    /// The latency in milliseconds below which this share of the operations lies, interpolated within its bucket.
    pub(crate) fn percentile_ms(&self, share: f64) -> Option<f64> {
        let mut all = self.ok.clone();
        add_histogram(&mut all, &self.degraded);
        add_histogram(&mut all, &self.failed);

        let mut rank = share * self.total() as f64;
        for (bucket, count) in all.iter().enumerate().filter(|(_, count)| **count > 0) {
            let count = *count as f64;
            if rank <= count {
                let upper = BOUNDS_US
                    .get(bucket)
                    .map_or(self.longest_us, |bound| self.longest_us.min(*bound));
                let lower = bucket
                    .checked_sub(1)
                    .and_then(|below| BOUNDS_US.get(below))
                    .map_or(self.shortest_us, |bound| self.shortest_us.max(*bound))
                    .min(upper);
                return Some(
                    (lower as f64 + (upper - lower) as f64 * rank / count).round() / 1_000.0,
                );
            }
            rank -= count;
        }
        None
    }
}

impl Edge {
    /// Adds the counts of `later`, and takes what it says about its store.
    pub(crate) fn merge(&mut self, later: &Self) {
        self.counts.merge(&later.counts);
        self.is_of_gateway |= later.is_of_gateway;
        self.shared_prefix.clone_from(&later.shared_prefix);
        // A call that its caller has left does not say what it has called.
        if !self.is_outside() {
            self.location.clone_from(&later.location);
        }
    }

    /// Whether these are calls of an endpoint or a URL, and not of an app.
    pub(crate) fn is_outside(&self) -> bool {
        self.kind() == EdgeKind::Call && self.location.is_some()
    }
}

/// Appends `name`, cut at [`NAME_BYTES_MAX`].
pub(crate) fn push_name(out: &mut String, name: &str) {
    out.push_str(&name[..name.floor_char_boundary(NAME_BYTES_MAX)]);
}

/// Appends a path, or the name of a job, with `{id}` for each segment that is an id, and for the id in `order-17`.
/// If it `is_path`, an id keeps its extension or verb, as in `{id}.pdf` and `{id}:cancel`.
pub(crate) fn push_without_ids(out: &mut String, path: &str, is_path: bool) {
    let path = &path[..path.floor_char_boundary(NAME_BYTES_MAX)];
    if !path.bytes().any(|byte| byte.is_ascii_digit()) {
        return out.push_str(path);
    }

    for segment in path.split_inclusive('/') {
        let name = segment.trim_end_matches('/');
        let name = if is_path { without_suffix(name) } else { name };
        let after_word = name
            .split_inclusive(['-', '_', ':'])
            .take_while(|word| !is_id(word.trim_end_matches(['-', '_', ':'])));
        let words: usize = after_word.map(str::len).sum();
        out.push_str(&name[..words]);
        if words < name.len() {
            out.push_str("{id}");
        }
        out.push_str(&segment[name.len()..]);
    }
}

/// A segment of a path without its last `.` or `:`, if only letters follow that.
fn without_suffix(segment: &str) -> &str {
    let is_word =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic());
    let parts = segment.rsplit_once(['.', ':']).filter(|(_, suffix)| is_word(suffix));
    parts.map_or(segment, |(stem, _)| stem)
}

/// Whether a word is a number, or a long mix of letters and digits such as a hash or the start of a UUID. `v2` and `oauth2` are not.
fn is_id(word: &str) -> bool {
    // The two characters after a percent sign are part of another character.
    let unescaped =
        word.split('%').enumerate().flat_map(|(at, part)| part.bytes().skip(at.min(1) * 2));
    let digits = unescaped.filter(u8::is_ascii_digit).count();
    let is_hex = word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex
        || digits > 0 && digits == word.len()
        || digits >= 3
            && word.len() >= 12
            && !word.contains('.')
            && !is_camel_case(word)
            && !has_inner_number(word)
}

/// Whether a word is a name with one short number inside, such as `x509certificates`.
fn has_inner_number(word: &str) -> bool {
    let from_number = word.trim_start_matches(|character: char| character.is_ascii_alphabetic());
    let rest = from_number.trim_start_matches(|character: char| character.is_ascii_digit());
    from_number.len() - rest.len() <= 5
        && rest.len() >= 4
        && rest.bytes().all(|byte| byte.is_ascii_alphabetic())
}

/// Whether a word is a name with one or two short numbers, such as `computeSha256Checksum`.
fn is_camel_case(word: &str) -> bool {
    let mut numbers = word
        .split(|character: char| !character.is_ascii_digit())
        .filter(|digits| !digits.is_empty());
    let is_natural = |pair: &[u8]| match pair[0] {
        b'A'..=b'Z' => pair[1].is_ascii_lowercase(),
        b'0'..=b'9' => !pair[1].is_ascii_lowercase(),
        _ => true,
    };
    word.starts_with(char::is_alphabetic)
        && word.contains(char::is_uppercase)
        && word.as_bytes().windows(2).all(is_natural)
        && numbers.by_ref().take(2).all(|number| number.len() <= 4)
        && numbers.next().is_none()
}
