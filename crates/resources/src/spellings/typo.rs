//! "Did you mean": the known name nearest to one that is not known.

use strsim::osa_distance;

/// Names longer than this are not compared: typing errors are in shorter ones, and the work stays small.
const LENGTH_MAX: usize = 64;

/// The name of `known` nearest to `name`, if it is near enough to have been meant.
#[must_use]
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > LENGTH_MAX {
        return None;
    }
    let name = name.to_ascii_lowercase();
    // A third of the letters may be wrong: two in `scpoes`, none in `id`.
    let tolerance = name.chars().count() / 3;
    let distance = |candidate: &str| osa_distance(&name, &candidate.to_ascii_lowercase());
    let scored = known.into_iter().map(|candidate| (distance(candidate), candidate));
    scored.filter(|(d, _)| *d <= tolerance).min_by_key(|(d, _)| *d).map(|(_, candidate)| candidate)
}

/// `name` in lower case, and without punctuation and blanks.
pub(crate) fn fold(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Whether `written` is `meant`, but for case, punctuation and at most one slip of a finger. This is stricter than [`nearest`].
#[must_use]
pub fn is_slip(written: &str, meant: &str) -> bool {
    let written = fold(written);
    let meant = fold(meant);
    let is_comparable = meant.len() <= LENGTH_MAX && written.len().abs_diff(meant.len()) <= 1;
    written == meant || is_comparable && osa_distance(&written, &meant) <= 1
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn near_and_far() {
        let known = ["scopes", "spec", "metadata", "value"];
        assert_eq!(nearest("scpoes", known), Some("scopes"));
        assert_eq!(nearest("Metdata", known), Some("metadata"));
        assert_eq!(nearest("vlaue", known), Some("value"));
        assert_eq!(nearest("id", known), None);
        assert_eq!(nearest("unrelated", known), None);
    }
}
