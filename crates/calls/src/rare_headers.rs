//! [`RareHeaders`]: cheap look-ups of headers that most requests do not have.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Up to this many names, comparing them all costs less than hashing the wanted one. Most differ in kind or length.
const COMPARED_NAMES_MAX: usize = 16;

/// Look-ups that are quick if the header is absent, and a little slower than the usual ones if it is present.
///
/// The name is best a `static`: each use of a `const` one builds and drops a copy.
pub trait RareHeaders {
    /// The same as [`HeaderMap::contains_key`].
    fn has_rare(&self, name: &HeaderName) -> bool;

    /// The same as [`HeaderMap::get`].
    fn get_rare(&self, name: &HeaderName) -> Option<&HeaderValue>;
}

impl RareHeaders for HeaderMap {
    #[inline]
    fn has_rare(&self, name: &HeaderName) -> bool {
        if self.keys_len() > COMPARED_NAMES_MAX {
            return self.contains_key(name);
        }
        self.keys().any(|present| present == name)
    }

    #[inline]
    fn get_rare(&self, name: &HeaderName) -> Option<&HeaderValue> {
        if self.has_rare(name) { self.get(name) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::{COMPARED_NAMES_MAX, RareHeaders};
    use http::{HeaderMap, HeaderName};

    #[test]
    fn rare_look_ups_agree_with_the_usual_ones() {
        let numbered = (0..2 * COMPARED_NAMES_MAX).map(|number| format!("X-{number}"));
        let names = ["Host".to_owned(), "te".to_owned()].into_iter().chain(numbered);
        let names: Vec<HeaderName> = names.map(|name| name.parse().unwrap()).collect();
        let mut headers = HeaderMap::new();
        for (number, added) in names.iter().enumerate() {
            for name in &names {
                assert_eq!(headers.has_rare(name), headers.contains_key(name));
                assert_eq!(headers.get_rare(name), headers.get(name));
            }
            headers.append(added, number.into());
            headers.append(added, 0.into());
        }
    }
}
