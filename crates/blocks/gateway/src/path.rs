//! Paths that servers read in different ways: those with encoded slashes, backslashes or empty segments.
//!
//! An id may well be `2026%2Freport`, so such a path goes to the backend as it was sent. But some servers decode or merge slashes
//! before they route. So `routing` lets the path pass only if each of its [`readings`] would reach that backend too.

use outrigger_calls::{BadPath, CanonicalPath};

const SLASH: &str = "/";
const ENCODED_SLASH: &str = "%2F";
const ENCODED_BACKSLASH: &str = "%5C";

/// The path of a request.
///
/// # Errors
/// If it is invalid, or has a dot segment in some reading. That could lead out of any prefix, and clients resolve them before they send.
pub(crate) fn parse(raw: &str) -> Result<CanonicalPath, BadPath> {
    let path = CanonicalPath::parse(raw)?;
    if path.ambiguity().is_some() {
        pieces(&path)?;
    }
    Ok(path)
}

/// The one form of a path that has no other reading.
pub(crate) fn canonical(path: &str) -> Result<CanonicalPath, BadPath> {
    let path = CanonicalPath::parse(path)?;
    match path.ambiguity() {
        Some(ambiguity) => Err(ambiguity),
        None => Ok(path),
    }
}

/// The texts between everything that some server takes for a slash, in their canonical form. Each has the separator before it.
fn pieces(path: &CanonicalPath) -> Result<Vec<(&'static str, String)>, BadPath> {
    let uniform = path
        .as_str()
        .replace("%2f", ENCODED_SLASH)
        .replace("%5c", ENCODED_BACKSLASH)
        .replace('\\', ENCODED_BACKSLASH);
    let mut pieces = Vec::new();
    for segment in uniform.split(SLASH).skip(1) {
        let mut separator = SLASH;
        for part in segment.split(ENCODED_SLASH) {
            for text in part.split(ENCODED_BACKSLASH) {
                let piece = CanonicalPath::parse(text)?;
                if let Some(dots) = piece.ambiguity() {
                    return Err(dots);
                }
                pieces.push((separator, piece.as_str()[SLASH.len()..].to_owned()));
                separator = ENCODED_BACKSLASH;
            }
            separator = ENCODED_SLASH;
        }
    }
    Ok(pieces)
}

/// What servers make of `path`. They differ in which separators they take for a slash, and in whether they merge slashes.
pub(crate) fn readings(path: &CanonicalPath) -> Result<Vec<String>, BadPath> {
    const TAKEN_FOR_SLASH: [&[&str]; 4] =
        [&[], &[ENCODED_SLASH], &[ENCODED_BACKSLASH], &[ENCODED_SLASH, ENCODED_BACKSLASH]];
    let pieces = pieces(path)?;
    let mut readings = Vec::new();
    for decoded in TAKEN_FOR_SLASH {
        for merges in [false, true] {
            let mut reading = String::new();
            for (separator, text) in &pieces {
                let separator = if decoded.contains(separator) { SLASH } else { separator };
                if !(merges && separator == SLASH && reading.ends_with(SLASH)) {
                    reading.push_str(separator);
                }
                reading.push_str(text);
            }
            if !readings.contains(&reading) {
                readings.push(reading);
            }
        }
    }
    Ok(readings)
}

#[cfg(test)]
mod tests {
    use super::{parse, readings};
    use outrigger_calls::BadPath;

    #[test]
    fn a_path_is_read_with_and_without_its_hidden_slashes() {
        let all = |raw| readings(&parse(raw).unwrap()).unwrap();
        assert_eq!(all("/%61/b%2fc"), ["/a/b%2Fc", "/a/b/c"]);
        assert_eq!(all("/a//b/"), ["/a//b/", "/a/b/"]);
        assert_eq!(all(r"/a/\b"), ["/a/%5Cb", "/a//b", "/a/b"]);
    }

    #[test]
    fn a_dot_segment_is_found_behind_any_separator() {
        for raw in ["/a/../b", "/a//../b", "/a%2F..%2Fb", "/a%2f%2e", r"/a\..;x\b", "/a%5c..%5Cb"] {
            assert_eq!(parse(raw), Err(BadPath::DotSegment), "{raw}");
        }
        assert!(parse("/a%2F..b%2F.c").is_ok());
    }
}
