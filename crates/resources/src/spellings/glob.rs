//! Glob patterns for names, in the syntax of Go's `path.Match`: `*`, `?`, `[a-z]`, `[^a-z]` and `\` to escape.

use super::Misspelt;
use std::{iter::Peekable, ops::RangeInclusive, str::Chars};

/// A pattern that matches whole names. `*` and `?` do not match a slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Glob(Vec<Token>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Star,
    /// One character that is in the ranges, or outside them if the class is negated.
    Class {
        ranges: Vec<RangeInclusive<char>>,
        is_negated: bool,
    },
}

impl Glob {
    /// Parses a pattern.
    ///
    /// # Errors
    /// [`Misspelt`] for a malformed class, or a backslash at the end.
    pub fn parse(text: &str) -> Result<Self, Misspelt> {
        let single = |c: char, is_negated| Token::Class { ranges: vec![c..=c], is_negated };
        let mut rest = text.chars().peekable();
        let mut tokens = Vec::new();
        while let Some(next) = rest.next() {
            let token = match next {
                '*' => Some(Token::Star),
                '?' => Some(single('/', true)),
                '[' => class(&mut rest),
                '\\' => rest.next().map(|c| single(c, false)),
                c => Some(single(c, false)),
            };
            let reason = "write a class like [a-z], and \\ before a literal [ or \\";
            tokens.push(token.ok_or_else(|| Misspelt::new(text, "a pattern", reason))?);
        }
        Ok(Self(tokens))
    }

    /// Whether the pattern matches all of `name`. Takes time proportional to the product of both lengths.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        // `reached[n]`: the first `n` tokens match the characters read so far.
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;

        let skip_stars = |reached: &mut [bool]| {
            for (at, token) in self.0.iter().enumerate() {
                reached[at + 1] |= reached[at] && *token == Token::Star;
            }
        };
        skip_stars(&mut reached);
        for c in name.chars() {
            reached[self.0.len()] = false;
            for (at, token) in self.0.iter().enumerate().rev() {
                match token {
                    Token::Star => reached[at] &= c != '/',
                    Token::Class { ranges, is_negated } => {
                        let fits = ranges.iter().any(|range| range.contains(&c)) != *is_negated;
                        reached[at + 1] |= std::mem::take(&mut reached[at]) && fits;
                    }
                }
            }
            skip_stars(&mut reached);
        }
        reached[self.0.len()]
    }
}

/// Reads a class after its `[`.
fn class(rest: &mut Peekable<Chars<'_>>) -> Option<Token> {
    let member = |rest: &mut Peekable<Chars<'_>>| match rest.next()? {
        '-' | ']' => None,
        '\\' => rest.next(),
        c => Some(c),
    };
    let is_negated = rest.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || rest.next_if_eq(&']').is_none() {
        let low = member(rest)?;
        let high = if rest.next_if_eq(&'-').is_some() { member(rest)? } else { low };
        ranges.push(low..=high);
    }
    Some(Token::Class { ranges, is_negated })
}

#[cfg(test)]
mod tests {
    use super::Glob;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, matching, others) in [
            ("charge", &["charge"][..], &["", "Charge", "charge-2", "recharge"][..]),
            ("*", &["", "a-b.c"], &["a/b"]),
            (
                "order-*-v?",
                &["order--v1", "order-eu-v-v\u{fc}"],
                &["order-v1", "order-a-v", "order-a-v/"],
            ),
            ("a*b*c", &["abc", "abbcbc"], &["abcb", "a/bc"]),
            ("*/*", &["/", "a/b"], &["a", "a/b/c"]),
            ("v[1-3x][^0-9]", &["v2a", "vx-"], &["v4a", "v22", "v2"]),
            (r"\*[\]]", &["*]"], &["a]"]),
        ] {
            let glob = Glob::parse(pattern).unwrap();
            matching.iter().for_each(|name| assert!(glob.matches(name), "{pattern} {name}"));
            others.iter().for_each(|name| assert!(!glob.matches(name), "{pattern} {name}"));
        }
        for malformed in ["[", "[]", "[^]", "[a", "[a-]", "[-a]", "a\\"] {
            assert!(Glob::parse(malformed).is_err(), "{malformed}");
        }
    }
}
