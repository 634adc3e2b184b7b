//! What can be wrong with the settings of a name resolution.

use std::{io, path::PathBuf};

/// A mistake, worded as the reason why the name resolution cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Mistake {
    #[error("there is only version v1 of it")]
    Version,
    #[error(
        "{0} is not supported; use static, structuredformat, dns, nameformat, kubernetes or consul. Services in a \
         cloud's service registry can be resolved with dns"
    )]
    Unsupported(String),
    #[error("it has no cells; for apps of this machine, use static with apps: {{}}")]
    CellsUnsupported,
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("{field} must {rule}")]
    Shape { field: String, rule: &'static str },
    #[error("{field} must be {expected}, not {given:?}")]
    Value { field: &'static str, expected: &'static str, given: String },
    #[error("{0:?} is not the address of a DNS server")]
    DnsServer(String),
    #[error("{0} is none of header, hashed and pins")]
    UnknownFieldOfCells(String),
    #[error("the cell {0:?} is not the name of a namespace")]
    CellName(String),
    #[error("it has none of domain, ipv4 and ipv6")]
    NoHost,
    #[error("weight must be a number: {0:?}")]
    Weight(String),
    #[error("{0:?} ends in something that is not a port")]
    TemplatePort(String),
    #[error("in {0:?} only {{id}} and {{namespace}} are valid placeholders")]
    Placeholder(String),
    #[error("{0:?} is the same for all apps: {{id}} stands for the app's id")]
    SameForAllApps(String),
    #[error(transparent)]
    Consul(#[from] outrigger_consul::SettingsError),
    /// The report of a parser of YAML or of addresses.
    #[error("{0}")]
    Syntax(String),
    #[error("{}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error("{}: it is larger than 16 MiB", .0.display())]
    TooLarge(PathBuf),
    #[error("{place}: {mistake}")]
    At { place: String, mistake: Box<Self> },
}

impl Mistake {
    pub(super) fn shape(field: impl Into<String>, rule: &'static str) -> Self {
        Self::Shape { field: field.into(), rule }
    }

    /// The same mistake, found in the field or file `place`.
    pub(super) fn at(self, place: String) -> Self {
        Self::At { place, mistake: Box::new(self) }
    }
}
