//! The path templates of `google.api.http`, such as `/v1/{name=shelves/*}/books:search`.

use crate::RuleError;
use percent_encoding::percent_decode_str;
use std::ops::Range;

#[derive(Debug, Default)]
pub(crate) struct Template {
    /// Literals, `*`, and at most one `**`.
    segments: Vec<String>,
    /// The custom verb with its colon, or nothing.
    suffix: String,
    /// The field that each variable names, and its segments.
    pub(crate) variables: Vec<(String, Range<usize>)>,
}

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, RuleError> {
        let mut rest =
            text.strip_prefix('/').ok_or_else(|| RuleError::RelativePath(text.to_owned()))?;
        let mut template = Self::default();

        // After a variable, the verb is all that follows and may have colons of its own.
        let colon = rest.rfind("}:").map(|at| at + 1).or_else(|| rest.rfind(':'));
        if let Some(colon) = colon.filter(|colon| !rest[*colon..].contains(['/', '}'])) {
            template.suffix = rest[colon..].to_owned();
            rest = &rest[..colon];
        }

        loop {
            let start = template.segments.len();
            if let Some((variable, after)) =
                rest.strip_prefix('{').and_then(|rest| rest.split_once('}'))
            {
                let (field, pattern) = variable.split_once('=').unwrap_or((variable, "*"));
                template.segments.extend(pattern.split('/').map(str::to_owned));
                template.variables.push((field.to_owned(), start..template.segments.len()));
                rest = after;
            } else {
                let (segment, after) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                template.segments.push(segment.to_owned());
                rest = after;
            }

            if rest.is_empty() {
                break;
            }
            rest = rest
                .strip_prefix('/')
                .ok_or_else(|| RuleError::TextAfterVariable(text.to_owned()))?;
        }

        let is_literal = |segment: &str| !segment.contains(['{', '}', '*', '?', '#', ' ']);
        if let Some(odd) = template
            .segments
            .iter()
            .find(|segment| !is_literal(segment) && *segment != "*" && *segment != "**")
        {
            return Err(RuleError::Segment { path: text.to_owned(), segment: odd.clone() });
        }
        if template.segments.iter().filter(|segment| *segment == "**").count() > 1 {
            return Err(RuleError::SeveralWildcards(text.to_owned()));
        }
        Ok(template)
    }

    /// Whether it ends in a custom verb, such as `:cancel`.
    pub(crate) fn has_verb(&self) -> bool {
        !self.suffix.is_empty()
    }

    /// Whether a path with further segments after `prefix` can match. The prefix is without its first slash.
    pub(crate) fn matches_under(&self, prefix: &str) -> bool {
        let mut segments = self.segments.iter();
        for part in prefix.split_terminator('/') {
            let Some(segment) = segments.next() else { return false };
            if segment == "**" {
                return true;
            }
            if segment != "*" && !percent_decode_str(part).eq(percent_decode_str(segment)) {
                return false;
            }
        }
        segments.next().is_some()
    }

    /// The text of each variable, if `path` matches. The path is without its first slash.
    pub(crate) fn capture(&self, path: &str) -> Option<Vec<String>> {
        let path = path.strip_suffix(&self.suffix)?;
        if !self.suffix.is_empty() && (path.is_empty() || path.ends_with('/')) {
            return None;
        }
        let deep = self.segments.iter().position(|segment| segment == "**");
        let count = path.split('/').count();
        if count + usize::from(deep.is_some()) < self.segments.len()
            || deep.is_none() && count > self.segments.len()
        {
            return None;
        }
        let parts: Vec<_> = path.split('/').collect();

        // What follows a `**` is counted from the end.
        let at = |index| {
            if deep.is_some_and(|deep| index > deep) {
                index + count - self.segments.len()
            } else {
                index
            }
        };

        let fits = |(index, segment): (usize, &String)| {
            segment.starts_with('*')
                || percent_decode_str(parts[at(index)]).eq(percent_decode_str(segment))
        };
        let text = |(_, range): &(String, Range<usize>)| {
            let text = parts[at(range.start)..at(range.end)].join("/");
            // Where slashes separate segments, an encoded one stays encoded, or the server could not tell them apart.
            if range.len() > 1 || deep == Some(range.start) {
                text.replace("%2F", "%252F").replace("%2f", "%252f")
            } else {
                text
            }
        };

        self.segments
            .iter()
            .enumerate()
            .all(fits)
            .then(|| self.variables.iter().map(text).collect())
    }
}
