//! The types of the values of protective settings, and which values of each can never match.

use crate::{
    mention::Noun,
    spellings::{is_slip, nearest},
    type_catalog::{self, Block},
    yaml::hidden::hidden_character,
};

/// The methods of HTTP and of its extensions, with blanks between them.
const METHODS: &str = "* GET HEAD POST PUT PATCH DELETE OPTIONS TRACE CONNECT QUERY PURGE ACL BASELINE-CONTROL BIND CHECKIN \
    CHECKOUT COPY LABEL LINK LOCK MERGE MKACTIVITY MKCALENDAR MKCOL MKREDIRECTREF MKWORKSPACE MOVE NOTIFY ORDERPATCH PROPFIND \
    PROPPATCH REBIND REPORT SEARCH SUBSCRIBE UNBIND UNCHECKOUT UNLINK UNLOCK UNSUBSCRIBE VERSION-CONTROL";

/// The type of a single value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A word, number or expression that the setting's reader checks.
    Text,
    /// A key or a token. Messages never show it.
    Secret,
    /// The name of something, which [`crate::system`] looks up.
    Name(Noun),
    Method,
    Header,
    /// A path with `*` and `**`.
    PathPattern,
    /// A path as a [`Glob`](crate::spellings::Glob).
    PathGlob,
    /// A path or a prefix of a route, without wildcards.
    RoutePath,
    /// A regular expression for a whole path.
    RouteExpression,
    /// `state.redis`, or `state.redis/v1`.
    ComponentType,
}

/// Why a value can never match. The messages follow a colon.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NeverMatches {
    #[error("it is empty")]
    Empty,
    #[error("{0:?} cannot be a part of it")]
    Character(char),
    #[error("names are compared as they are, so list each one in place of the wildcard")]
    Wildcard,
    #[error("variables and templates are not filled in here")]
    Template,
    #[error("a path has no named parameters here")]
    Parameter,
    #[error(
        "write only the path that the app sees, without a host and without empty or dot segments"
    )]
    NotAPath,
    #[error("in a regular expression, /.* stands for everything below a path")]
    GlobInExpression,
    #[error(
        "an expression has to match the whole path, so end it in .* for a prefix, or else in $"
    )]
    PrefixInExpression,
    #[error("it is no {what}{}", near.map(|near| format!("; did you mean {near}?")).unwrap_or_default())]
    Unknown { what: &'static str, near: Option<&'static str> },
}

impl Item {
    /// Whether a value can have blanks in it.
    pub(crate) fn may_have_blanks(self) -> bool {
        matches!(self, Self::Name(Noun::Topic | Noun::Secret | Noun::Component(_)))
    }

    pub(crate) fn check(self, text: &str) -> Result<(), NeverMatches> {
        if text.trim().is_empty() {
            return Err(NeverMatches::Empty);
        }
        if matches!(self, Self::Text | Self::Secret) {
            return Ok(());
        }
        if ["${", "$(", "{{"].iter().any(|start| text.contains(start)) {
            return Err(NeverMatches::Template);
        }

        let is_curly_quote = |c| matches!(c, '\u{2018}'..='\u{201f}');
        forbid(text, |c| c.is_control() || is_curly_quote(c) || hidden_character(c).is_some())?;
        match self {
            Self::Text | Self::Secret => Ok(()),
            // Such a name can have a star in it. Only a deny list refuses that, where a mistaken wildcard leaves something open.
            Self::Name(Noun::Topic) if text != "*" => forbid(text, |c| "=\"".contains(c)),
            Self::Name(Noun::Secret) if text != "*" => forbid(text, |c| c == '"'),
            Self::Name(_) | Self::Header | Self::ComponentType if text.contains('*') => {
                Err(NeverMatches::Wildcard)
            }
            Self::Name(_) if self.may_have_blanks() => forbid(text, |c| ",;=\"".contains(c)),
            // Braces are for templates such as `{appID}`.
            Self::Name(_) => forbid(text, |c| !c.is_ascii_alphanumeric() && !"-_.{}".contains(c)),
            Self::Header => forbid(text, |c| !c.is_ascii_alphanumeric() && !"-_.".contains(c)),
            Self::Method => method(text),
            Self::PathPattern => path(text, "?["),
            Self::PathGlob => path(text, ""),
            Self::RoutePath => path(text, "?[*"),
            Self::RouteExpression => path_expression(text),
            Self::ComponentType => component_type(text),
        }
    }
}

fn forbid(text: &str, is_forbidden: impl Fn(char) -> bool) -> Result<(), NeverMatches> {
    text.chars().find(|c| is_forbidden(*c)).map_or(Ok(()), |c| Err(NeverMatches::Character(c)))
}

fn method(text: &str) -> Result<(), NeverMatches> {
    if METHODS.split(' ').any(|method| method.eq_ignore_ascii_case(text)) {
        return Ok(());
    }
    Err(NeverMatches::Unknown {
        what: "method of HTTP, nor * for all",
        near: nearest(text, METHODS.split(' ')),
    })
}

/// Checks a path, in which the characters `not_special` have no meaning that their author could have intended.
fn path(text: &str, not_special: &str) -> Result<(), NeverMatches> {
    if text.split('/').any(|segment| segment.starts_with([':', '{', '<'])) {
        return Err(NeverMatches::Parameter);
    }

    let is_dots = |segment: &str| matches!(segment, "." | ".." | "..." | ".*" | ".+");
    if text.contains("//") || text.contains("v1.0/invoke/") || text.split('/').any(is_dots) {
        return Err(NeverMatches::NotAPath);
    }
    // The anchors of a regular expression, and several paths in one. Elsewhere these characters are legal.
    if let Some(sign) = text.chars().next_back().filter(|last| "$,;".contains(*last)) {
        return Err(NeverMatches::Character(sign));
    }
    if text.contains(",/") {
        return Err(NeverMatches::Character(','));
    }
    // As in `POST /orders`.
    if text.contains(" /") || text.trim() != text {
        return Err(NeverMatches::Character(' '));
    }
    forbid(&text.replace("[^", "["), |c| "#^|".contains(c) || not_special.contains(c))
}

fn path_expression(text: &str) -> Result<(), NeverMatches> {
    if text.trim_start_matches('^').starts_with(|c: char| c.is_alphanumeric()) {
        Err(NeverMatches::NotAPath)
    } else if text.contains("/:") && !text.contains("[^/:") {
        Err(NeverMatches::Parameter)
    } else if text.ends_with("/*") || text.ends_with("/**") || text.contains("/*/") {
        Err(NeverMatches::GlobInExpression)
    } else if text.starts_with('^') && !text.contains(['$', '*', '+', '[', '{', '(']) {
        Err(NeverMatches::PrefixInExpression)
    } else {
        Ok(())
    }
}

fn component_type(text: &str) -> Result<(), NeverMatches> {
    let text = text.to_ascii_lowercase();
    let (name, version) = text.split_once('/').unwrap_or((&text, "v1"));
    forbid(name, |c| !c.is_ascii_alphanumeric() && !"-_.".contains(c))?;
    if version.strip_prefix('v').is_none_or(|number| number.parse::<u32>().is_err()) {
        return Err(NeverMatches::Unknown { what: "type with a version such as /v1", near: None });
    }
    if type_catalog::find(name).is_some() {
        return Ok(());
    }

    // Any other name within a block may be the type of a pluggable component.
    let near = type_catalog::ALL
        .iter()
        .map(|candidate| candidate.name)
        .find(|candidate| is_slip(name, candidate));
    if near.is_some() || Block::of(name).is_none() {
        return Err(NeverMatches::Unknown { what: "type of component", near });
    }
    Ok(())
}
