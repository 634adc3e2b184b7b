//! The `Cache-Control` header of requests and responses (RFC 9111 section 5.2, RFC 5861), parsed leniently in the
//! direction that caches less: of a repeated directive the stricter form counts, and an invalid number counts as zero.

use http::{HeaderMap, header};
use std::time::Duration;

/// The maximum length of the header in bytes; a longer one is treated as `no-store`.
const BYTES_MAX: usize = 4_096;

/// The directives of a `Cache-Control` header, or of `Pragma: no-cache` if that header is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Directives {
    /// The response must not be stored.
    pub no_store: bool,
    /// A stored response must be revalidated before use.
    pub no_cache: bool,
    /// Response: must not be served stale.
    pub must_revalidate: bool,
    /// Response: shared caches must not serve it stale.
    pub proxy_revalidate: bool,
    /// Response: any cache may store it.
    pub public: bool,
    /// Response: only a single user's cache may store it.
    pub private: bool,
    /// Response: may be stored only if the cache understands the status.
    pub must_understand: bool,
    /// Request: must be answered from the cache, without contacting the origin.
    pub only_if_cached: bool,
    /// Response: its freshness lifetime. Request: the maximum age of the response.
    pub max_age: Option<Duration>,
    /// Response: its freshness lifetime in shared caches.
    pub s_maxage: Option<Duration>,
    /// Request: how long the response must remain fresh.
    pub min_fresh: Option<Duration>,
    /// Request: how stale the response may be.
    pub max_stale: Option<Duration>,
    /// Response: how long it may be served stale while it is refreshed.
    pub stale_while_revalidate: Option<Duration>,
    /// How long the response may be served stale when the origin fails.
    pub stale_if_error: Option<Duration>,
}

impl Directives {
    /// Parses the directives in `headers`.
    ///
    /// ```
    /// use http::HeaderMap;
    /// use outrigger_resilience::cache::Directives;
    /// use std::time::Duration;
    ///
    /// let mut headers = HeaderMap::new();
    /// headers.insert("cache-control", "Public, max-age=60, stale-if-error=\"300\"".parse()?);
    /// let directives = Directives::of(&headers);
    /// assert!(directives.public && !directives.private);
    /// assert_eq!(directives.max_age, Some(Duration::from_secs(60)));
    /// assert_eq!(directives.stale_if_error, Some(Duration::from_secs(300)));
    /// # Ok::<(), http::header::InvalidHeaderValue>(())
    /// ```
    #[must_use]
    pub fn of(headers: &HeaderMap) -> Self {
        let mut directives = Self::default();
        let mut bytes = 0;
        for value in headers.get_all(header::CACHE_CONTROL) {
            bytes += value.len();
            match value.to_str() {
                Ok(text) if bytes <= BYTES_MAX => {
                    split(text).for_each(|item| directives.read(item))
                }
                _ => directives.no_store = true,
            }
        }

        if bytes == 0 {
            let pragma = headers.get(header::PRAGMA).and_then(|value| value.to_str().ok());
            directives.no_cache = pragma.is_some_and(|pragma| {
                pragma.split(',').any(|item| item.trim().eq_ignore_ascii_case("no-cache"))
            });
        }
        directives
    }

    fn read(&mut self, directive: &str) {
        let (name, argument) = match directive.split_once('=') {
            Some((name, argument)) => (name.trim(), Some(argument.trim().trim_matches('"'))),
            None => (directive.trim(), None),
        };
        let seconds = |argument: Option<&str>| Some(argument.map_or(Duration::ZERO, seconds));
        let at_most = |before: Option<Duration>, argument| {
            seconds(argument).map(|now| before.map_or(now, |before| before.min(now)))
        };
        match name.to_ascii_lowercase().as_str() {
            "no-store" => self.no_store = true,
            // The forms that name header fields are applied to the whole response, as the RFC allows.
            "no-cache" => self.no_cache = true,
            "private" => self.private = true,
            "must-revalidate" => self.must_revalidate = true,
            "proxy-revalidate" => self.proxy_revalidate = true,
            "public" => self.public = true,
            "must-understand" => self.must_understand = true,
            "only-if-cached" => self.only_if_cached = true,
            "max-age" => self.max_age = at_most(self.max_age, argument),
            "s-maxage" => self.s_maxage = at_most(self.s_maxage, argument),
            "min-fresh" => self.min_fresh = seconds(argument),
            "max-stale" => self.max_stale = Some(argument.map_or(Duration::MAX, self::seconds)),
            "stale-while-revalidate" => {
                self.stale_while_revalidate = at_most(self.stale_while_revalidate, argument);
            }
            "stale-if-error" => self.stale_if_error = at_most(self.stale_if_error, argument),
            _ => {}
        }
    }
}

/// Splits at the commas outside quotes.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    text.split(move |character| {
        quoted ^= character == '"';
        character == ',' && !quoted
    })
}

/// Parses a number of seconds, capped at 2^31 as in RFC 9111 section 1.2.2.
fn seconds(text: &str) -> Duration {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let max = 1 << 31;
    let seconds = if is_number { text.parse().unwrap_or(max).min(max) } else { 0 };
    Duration::from_secs(seconds)
}

#[cfg(test)]
mod tests {
    use super::Directives;
    use http::{HeaderMap, HeaderValue};
    use proptest::prelude::*;
    use std::time::Duration;

    fn read(values: &[&str]) -> Directives {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append("cache-control", HeaderValue::from_str(value).unwrap());
        }
        Directives::of(&headers)
    }

    #[test]
    fn the_stricter_form_counts() {
        assert_eq!(read(&["max-age=60", "max-age=10"]).max_age, Some(Duration::from_secs(10)));
        assert_eq!(read(&["max-age=soon"]).max_age, Some(Duration::ZERO));
        assert_eq!(read(&["max-age=-1"]).max_age, Some(Duration::ZERO));
        let max = Some(Duration::from_secs(1 << 31));
        assert_eq!(read(&["max-age=99999999999999999999999"]).max_age, max);
        assert_eq!(read(&["max-stale"]).max_stale, Some(Duration::MAX));
    }

    #[test]
    fn commas_in_quotes_do_not_split() {
        let directives = read(&["private=\"a, no-store, b\", no-cache=\"set-cookie\""]);
        assert!(directives.private && directives.no_cache && !directives.no_store);
    }

    #[test]
    fn pragma_applies_only_without_cache_control() {
        let mut headers = HeaderMap::new();
        headers.insert("pragma", HeaderValue::from_static("x, No-Cache"));
        assert!(Directives::of(&headers).no_cache);
        headers.insert("cache-control", HeaderValue::from_static("max-age=1"));
        assert!(!Directives::of(&headers).no_cache);
    }

    proptest! {
        #[test]
        fn any_header_value_parses(bytes in proptest::collection::vec(any::<u8>(), 0..5_000)) {
            if let Ok(value) = HeaderValue::from_bytes(&bytes) {
                let mut headers = HeaderMap::new();
                headers.insert("cache-control", value);
                let directives = Directives::of(&headers);
                prop_assert!(bytes.len() <= 4_096 || directives.no_store);
            }
        }
    }
}
