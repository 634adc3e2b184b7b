//! [`ConsoleOptions`]: how browsers reach the console.

/// The settings of a console that concern its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleOptions {
    /// The [names](crate::host_name) under which browsers reach it, besides those of loopback.
    pub hosts: Vec<String>,
    /// Whether a proxy stands in front of it.
    pub is_behind_proxy: bool,
    /// The link from a trace to another tool, with `{id}` in it.
    pub trace_url: Option<String>,
}
