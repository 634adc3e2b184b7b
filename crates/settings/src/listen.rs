//! Where to listen: a port and an IP address, as the settings give them.

use crate::{Layers, catalogue::row};
use outrigger_command::failure::{Exit, Failure};
use std::net::IpAddr;

/// A port setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// The number; 0 lets the system choose.
    pub number: u16,
    /// Whether the port was set explicitly, so that no other may be used.
    pub explicit: bool,
    /// The flag that changes it.
    pub flag: &'static str,
}

impl Port {
    /// The port that the setting `key` names.
    pub(crate) fn read(layers: &Layers, key: &str) -> Self {
        Self {
            number: layers.port(key).unwrap_or_default(),
            explicit: layers.is_set(key),
            flag: row(key).flag,
        }
    }
}

/// Parses `text`, which is a value of the setting `key`.
pub(crate) fn address(layers: &Layers, key: &str, text: &str) -> Result<IpAddr, Failure> {
    let text = if text == "localhost" { "127.0.0.1" } else { text };
    text.trim_matches(['[', ']']).parse().map_err(|_| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{text:?} is not an IP address"))
            .at(layers.origin(key))
            .help("use an address such as 127.0.0.1 or ::1")
    })
}
