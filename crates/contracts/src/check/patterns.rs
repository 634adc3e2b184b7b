//! Rewrites patterns that JavaScript takes only without its `u` flag, such as `[\w-.]`, in the validator's strict syntax.

use crate::schemas::children;
use jsonschema::{FancyRegex, PatternOptions};
use serde_json::{Value, json};

/// Letters that mean something after a backslash. Those of other dialects, such as `\h` and `\Q`, are among them: JavaScript
/// reads them as plain letters, which would refuse the very requests that the author meant to allow.
const ESCAPES: &str = "bBdDsSwWfnrtvkpPAzZaeEGhHKNQRVX";

/// The most bytes of a compiled pattern. The default is too small for a long blob, as in `[0-9a-f]{262144}`.
const COMPILED_MAX: usize = 64 << 20;
/// An upper count from here on is taken as no limit. It could not be compiled, and only a string of a gibibyte reaches it.
const ENDLESS: u64 = 1 << 30;

pub(super) fn options() -> PatternOptions<FancyRegex> {
    PatternOptions::fancy_regex().size_limit(COMPILED_MAX)
}

/// Rewrites the patterns in `schema` and in the schemas inside it.
pub(super) fn adapt(schema: &mut Value) {
    if let Some(Value::String(pattern)) = schema.get_mut("pattern") {
        *pattern = adapted(pattern);
    }
    if let Some(Value::Object(members)) = schema.get_mut("patternProperties") {
        *members = std::mem::take(members)
            .into_iter()
            .map(|(name, schema)| (adapted(&name), schema))
            .collect();
    }
    children(schema).for_each(|(_, inner)| adapt(inner));
}

/// A pattern that works is left alone. So is one that cannot be made to work, for the error to quote it as it was written.
fn adapted(pattern: &str) -> String {
    let works = |pattern: &str| {
        jsonschema::options()
            .with_pattern_options(options())
            .build(&json!({"pattern": pattern}))
            .is_ok()
    };
    match Reader(pattern).strict() {
        Some(strict) if strict != pattern && !works(pattern) && works(&strict) => strict,
        _ => pattern.to_owned(),
    }
}

/// What is left of a pattern. Its methods return nothing if the pattern ends too early or has half a character.
struct Reader<'a>(&'a str);

impl Reader<'_> {
    fn strict(mut self) -> Option<String> {
        let mut out = String::new();
        while let Some(next) = self.character() {
            match next {
                // A backreference.
                '\\' if self.0.starts_with(|next| matches!(next, '1'..='9')) => out.push(next),
                '\\' => out += &self.escape()?,
                '[' => out += &self.class()?,
                '{' if self.is_at_count() => out += &self.count()?,
                '{' | '}' | ']' => out += &literal(next),
                _ => out.push(next),
            }
        }
        Some(out)
    }

    fn character(&mut self) -> Option<char> {
        let next = self.0.chars().next()?;
        self.0 = &self.0[next.len_utf8()..];
        Some(next)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.0.strip_prefix(prefix) else { return false };
        self.0 = rest;
        true
    }

    fn number(&mut self, length: usize, radix: u32) -> Option<u32> {
        let (digits, rest) = self.0.split_at_checked(length)?;
        let number =
            digits.chars().try_fold(0, |sum, digit| Some(sum * radix + digit.to_digit(radix)?))?;
        self.0 = rest;
        Some(number)
    }

    /// Also `{,5}` and `{1, 5}`, which JavaScript reads as text, although no author means that.
    fn is_at_count(&self) -> bool {
        let rest =
            self.0.trim_start_matches(|character| matches!(character, '0'..='9' | ',' | ' '));
        rest.len() < self.0.len() && rest.starts_with('}')
    }

    /// After `{`.
    fn braces(&mut self) -> Option<String> {
        let (inner, rest) = self.0.split_once('}')?;
        self.0 = rest;
        Some(format!("{{{inner}}}"))
    }

    fn count(&mut self) -> Option<String> {
        let count = self.braces()?;
        Some(match count.trim_end_matches('}').split_once(',') {
            Some((start, most)) if most.parse().is_ok_and(|count: u64| count >= ENDLESS) => {
                format!("{start},}}")
            }
            _ => count,
        })
    }

    /// After a backslash.
    fn escape(&mut self) -> Option<String> {
        let octal_digits = if self.0.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
        if let Some(code) = (1..=octal_digits).rev().find_map(|length| self.number(length, 8)) {
            return char::from_u32(code).map(literal);
        }

        let next = self.character()?;
        Some(match next {
            'p' | 'P' | 'u' | 'x' if self.skip("{") => format!("\\{next}{}", self.braces()?),
            'c' => format!("\\c{}", self.character()?),
            'x' => literal(self.number(2, 16).and_then(char::from_u32).unwrap_or(next)),
            'u' => literal(self.code_point()?),
            _ if ESCAPES.contains(next) => format!("\\{next}"),
            _ => literal(next),
        })
    }

    /// After `\u`: four digits, or a pair of surrogates.
    fn code_point(&mut self) -> Option<char> {
        let Some(first) = self.number(4, 16) else { return Some('u') };
        if char::from_u32(first).is_some() || !self.skip("\\u") {
            return char::from_u32(first);
        }
        let pair = [first.try_into().ok()?, self.number(4, 16)?.try_into().ok()?];
        char::decode_utf16(pair).next()?.ok()
    }

    /// After `[`.
    fn class(&mut self) -> Option<String> {
        let is_negated = self.skip("^");
        if self.skip("]") {
            return Some(if is_negated { r"[\s\S]" } else { r"[^\s\S]" }.to_owned());
        }

        let mut out = if is_negated { "[^" } else { "[" }.to_owned();
        while !self.skip("]") {
            let first = self.member()?;
            out += &first;
            if !self.0.starts_with("-]") && self.skip("-") {
                let last = self.member()?;
                out += if is_set(&first) || is_set(&last) { r"\-" } else { "-" };
                out += &last;
            }
        }
        Some(out + "]")
    }

    fn member(&mut self) -> Option<String> {
        let member = match self.character()? {
            '\\' => self.escape()?,
            other => literal(other),
        };
        Some(if member == "-" { r"\-".to_owned() } else { member })
    }
}

/// Whether a member of a class stands for many characters, so that it cannot be an end of a range.
fn is_set(member: &str) -> bool {
    member
        .strip_prefix('\\')
        .is_some_and(|class| class.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']))
}

fn literal(character: char) -> String {
    if r"^$\.*+?()[]{}|".contains(character) { format!("\\{character}") } else { character.into() }
}
