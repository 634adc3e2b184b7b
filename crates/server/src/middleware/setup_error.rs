//! [`SetupError`]: why the settings of a handler are refused.

use outrigger_calls::BoxError;
use outrigger_conditions::ConditionError;
use outrigger_resources::PlainValueError;

/// Why a handler cannot be built from its settings.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// No handler has this type.
    #[error("the type {0} is not served; these are: {served}", served = super::TYPES.join(", "))]
    UnknownType(String),
    /// An entry is unknown, and looks like a typo of the second name.
    #[error("there is no entry {0}: did you mean {1}?")]
    Misspelt(String, String),
    /// This entry is required.
    #[error("it needs the entry {0}")]
    Missing(String),
    /// This entry is no switch.
    #[error("{0} needs true or false")]
    Switch(String),
    /// This entry is no regular expression.
    #[error("{0} is not a valid regular expression: {1}")]
    Pattern(String, regex::Error),
    /// The URL of an identity provider is invalid.
    #[error(transparent)]
    Url(BoxError),
    /// The value of `authStyle`.
    #[error("authStyle must be 0, 1 or 2, not {0}")]
    AuthStyle(String),
    /// The value of `headerName`.
    #[error("{0} is not a valid header name")]
    HeaderName(String),
    /// The issuer stands for many tenants, which only discovery or this placeholder can tell apart.
    #[error("no token has this issuer: remove jwksURL, or write {0} in place of the tenant")]
    IssuerOfTenants(&'static str),
    /// The value of `maxRequestsPerSecond`.
    #[error("maxRequestsPerSecond must be a number above 0, not {0}")]
    Rate(String),
    /// The rule does not compile.
    #[error(transparent)]
    Rule(#[from] ConditionError),
    /// `routes` is neither YAML nor JSON.
    #[error(transparent)]
    RoutesSyntax(#[from] PlainValueError),
    /// `routes` is no mapping.
    #[error("routes must be a mapping of paths to paths")]
    RoutesShape,
    /// The target of this route is no path.
    #[error("the route {0} must lead to a path")]
    RouteTarget(String),
    /// This route is no path.
    #[error("{0} must be a path, with {{name}} for what varies")]
    RouteSource(String),
    /// This route is malformed, or conflicts with another.
    #[error("{0}: {1}")]
    Route(String, matchit::InsertError),
}
