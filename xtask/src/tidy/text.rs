//! Checks of single files: heads, names, sizes and forms that hide mistakes.

use super::Source;
use std::path::{Path, PathBuf};

const BLOB_BYTES_MAX: u64 = 256 * 1024;
const LINES_AIM: usize = 400;
const LINES_MAX: usize = 800;

/// Forbidden file and folder names: they say nothing about their content.
const VAGUE_NAMES: [&str; 6] = ["util", "utils", "common", "helpers", "misc", "types"];

/// Paths that may name the foreign API: the wire-level crates, documentation, tests and examples.
const FOREIGN_WORD_HOMES: &[&str] = &[
    "xtask/src/test/slow.rs",
    "crates/server/",
    "crates/policies/",
    "crates/settings/",
    "crates/telemetry/",
    "crates/changes/src/tests/",
    "crates/changes/src/wording.rs",
    "crates/command/",
    "crates/credentials/src/pod/reviews.rs",
    "crates/node/",
    "crates/controller/",
    "crates/kubernetes/",
    "crates/connectors/",
    "crates/consul/",
    "crates/blocks/cryptography/",
    "crates/blocks/secrets/",
    "xtask/src/tools.rs",
    "xtask/src/tools/",
    "crates/resources/",
    "crates/proto/",
    "crates/outrigger/",
    "crates/testkit/",
    "clients/",
    "components/",
    "deploy/",
    "docs/",
    "tests/",
    "examples/",
    "benches/",
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
];

/// Protocol files, whose folders are their package names.
const FOREIGN_LAYOUT: &str = "crates/proto/proto";

/// Signs of code for one operating system.
const SYSTEM_WORDS: [&str; 4] = ["target_os", "prctl", "inotify::", "\"/proc/"];

/// Spelled so that this file does not contain it.
const FOREIGN_WORD: &str = concat!("da", "pr");
const UNFINISHED: &str = concat!("TO", "DO");
const STATEMENT_FORM: &str = concat!("matches", "!(");

/// Finds files too large to review. `Cargo.lock`, the OpenAPI document and generated code are exempt.
pub(super) fn blobs(paths: &[PathBuf]) -> Vec<String> {
    let too_large = |path: &&PathBuf| {
        !["Cargo.lock", "docs/reference/openapi.json"]
            .iter()
            .any(|exempt| path.as_os_str() == *exempt)
            && !is_generated(path)
            && path.metadata().is_ok_and(|metadata| metadata.len() > BLOB_BYTES_MAX)
    };

    let finding = |path: &PathBuf| {
        format!(
            "{}: larger than {} KiB; history keeps it for ever",
            path.display(),
            BLOB_BYTES_MAX / 1024
        )
    };
    paths.iter().filter(too_large).map(finding).collect()
}

pub(super) fn check(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    let mut find = |what: String| findings.push(format!("{}: {what}", source.shown()));
    let foreign_layout = source.path.starts_with(FOREIGN_LAYOUT);
    if !foreign_layout && let Some(name) = vague_name(&source.path) {
        find(format!("`{name}` is too vague a name; say what is in it"));
    }

    let foreign_allowed = is_at_the_wire(&source.path)
        || FOREIGN_WORD_HOMES
            .iter()
            .any(|home| source.path.starts_with(home.trim_end_matches('/')));
    if !foreign_allowed && source.text.to_ascii_lowercase().contains(FOREIGN_WORD) {
        find("names the foreign API; pass the word in from the crates at the wire".to_owned());
    }

    if source.is_rust() && !is_generated(&source.path) {
        rust_file(source, &mut find);
        if let Some(word) = system_word(source) {
            find(format!("`{word}` depends on the operating system; use the crate `platform`"));
        }
    }
    findings
}

/// The first sign of code for one operating system in a file of the product, outside its tests and the crate `platform`.
fn system_word(source: &Source) -> Option<&'static str> {
    let path = &source.path;
    let has_part = |name: &str| path.iter().any(|part| part == name);
    let is_product = path.starts_with("crates") && has_part("src") && !has_part("tests");
    if !is_product || path.starts_with("crates/platform") {
        return None;
    }
    let code = source.text.split("#[cfg(test)]").next()?;
    SYSTEM_WORDS.into_iter().find(|word| code.contains(word))
}

/// Whether a program has written the file.
pub(super) fn is_generated(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "generated")
}

/// Whether the file belongs to the API, the error codes, the metrics or the commands of a block.
fn is_at_the_wire(path: &Path) -> bool {
    let part = path.strip_prefix("crates/blocks").ok().and_then(|rest| rest.iter().nth(2));
    let stem = part.and_then(|part| Path::new(part).file_stem());
    stem.is_some_and(|stem| ["api", "codes", "metrics", "command"].iter().any(|name| stem == *name))
}

fn rust_file(source: &Source, find: &mut impl FnMut(String)) {
    if !source.text.starts_with("//!") {
        find("does not open with a `//!` head that says what it is for".to_owned());
    }

    let lines: Vec<&str> = source.text.lines().collect();
    if lines.len() > LINES_MAX {
        find(format!("{} lines; split it by operation or by lifecycle", lines.len()));
    }

    for (number, line) in lines.iter().enumerate() {
        let mut at = |what: &str| find(format!("line {}: {what}", number + 1));
        if !line.is_ascii() {
            at("a character outside ASCII; use an escape");
        }
        let code = line.trim();
        if code.starts_with("pub use") && code.trim_end_matches(';').ends_with("::*") {
            at("a re-export of everything; a name has one home");
        }

        let undated = |rest: &str| !is_dated(rest);
        if after_comment_marker(code, UNFINISHED).is_some_and(undated) {
            at("unfinished work needs a date and a name: (yyyy-mm-dd, who)");
        }
        if code.starts_with(STATEMENT_FORM) && is_statement(&lines, number) {
            at("the result is dropped; wrap it in assert!");
        }
    }
}

/// The first path component that is a vague name or has the suffix `v2`.
fn vague_name(path: &Path) -> Option<String> {
    path.components().find_map(|part| {
        let name = part.as_os_str().to_str()?;
        let stem = name.split('.').next().unwrap_or(name);
        let twin = stem
            .strip_suffix("v2")
            .is_some_and(|rest| rest.is_empty() || rest.ends_with(['-', '_']));
        (twin || VAGUE_NAMES.contains(&stem)).then(|| name.to_owned())
    })
}

fn after_comment_marker<'a>(code: &'a str, word: &str) -> Option<&'a str> {
    let comment = code.find("//").map(|at| &code[at..])?;
    comment.find(word).map(|at| &comment[at + word.len()..])
}

/// `(2026-11-21, who)`.
fn is_dated(rest: &str) -> bool {
    let Some(inside) = rest.strip_prefix('(').and_then(|rest| rest.split(')').next()) else {
        return false;
    };
    let Some((date, who)) = inside.split_once(',') else { return false };
    let digits = date.bytes().enumerate().all(|(at, byte)| match at {
        4 | 7 => byte == b'-',
        _ => byte.is_ascii_digit(),
    });
    date.len() == 10 && digits && !who.trim().is_empty()
}

/// Whether the expression that starts on line `number` is a statement: the previous line ends a statement or opens a
/// block, and the expression ends with `;`.
fn is_statement(lines: &[&str], number: usize) -> bool {
    let before = lines[..number].iter().rev().map(|line| line.trim());
    let previous = before.into_iter().find(|line| !line.is_empty() && !line.starts_with("//"));
    if !previous.is_some_and(|line| line.ends_with([';', '{', '}'])) {
        return false;
    }

    let mut depth = 0_i32;
    for line in &lines[number..] {
        for (at, character) in line.char_indices() {
            match character {
                '(' => depth += 1,
                ')' => {
                    depth -= 1;
                    if depth == 0 {
                        return line[at + 1..].trim_start().starts_with(';');
                    }
                }
                _ => {}
            }
        }
    }
    false
}

/// The largest files above the aim, so that the next split is no surprise.
pub(super) fn size_report(sources: &[Source]) -> Vec<String> {
    let mut sizes: Vec<(usize, String)> = sources
        .iter()
        .filter(|source| source.is_rust() && !is_generated(&source.path))
        .map(|source| (source.text.lines().count(), source.shown()))
        .filter(|(lines, _)| *lines > LINES_AIM)
        .collect();
    sizes.sort();
    sizes.iter().rev().map(|(lines, path)| format!("    size: {lines:>4} lines  {path}")).collect()
}

#[cfg(test)]
mod tests {
    use super::{Source, check};

    fn findings(path: &str, text: &str) -> usize {
        check(&Source { path: path.into(), text: text.to_owned() }).len()
    }

    #[test]
    fn good_files_pass() {
        let good = "//! Head.\nfn f(a: u8) -> bool {\n    matches!(a, 1)\n}\n// TODO(2026-11-21, ada): later\n";
        assert_eq!(findings("crates/a/src/b.rs", good), 0);
    }

    #[test]
    fn each_bad_form_is_found() {
        assert_eq!(findings("crates/a/src/util.rs", "//! Head.\n"), 1);
        assert_eq!(findings("crates/a/src/wire_v2.rs", "//! Head.\n"), 1);
        assert_eq!(findings("crates/a/src/b.rs", "fn f() {}\n"), 1);
        assert_eq!(findings("crates/a/src/b.rs", "//! Head.\npub use a::*;\n"), 1);
        assert_eq!(findings("crates/a/src/b.rs", concat!("//! Head.\n// TO", "DO: later\n")), 1);
        assert_eq!(findings("crates/a/src/b.rs", "//! Head \u{2192}.\n"), 1);
        assert_eq!(findings("crates/a/src/b.rs", concat!("//! Da", "pr.\n")), 1);
        assert_eq!(findings("docs/a.md", concat!("Da", "pr\n")), 0);

        let linux = "//! Head.\nconst A: &str = \"/proc/self\";\n";
        assert_eq!(findings("crates/a/src/b.rs", linux), 1);
        assert_eq!(findings("crates/platform/src/b.rs", linux), 0);
        let dropped = "//! Head.\nfn f(a: u8) {\n    matches!(a, 1);\n}\n";
        assert_eq!(findings("crates/a/src/b.rs", dropped), 1);
        let kept = "//! Head.\nfn f(a: u8) {\n    let b =\n    matches!(a, 1);\n}\n";
        assert_eq!(findings("crates/a/src/b.rs", kept), 0);
    }
}
