//! Reads the settings of a name resolution, and keeps track of those that nobody has read.

use super::mistake::Mistake;
use outrigger_calls::discovery::{DnsClient, DnsSettings};
use outrigger_kernel::World;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

const DNS_PORT: u16 = 53;
/// Maximum number of DNS servers.
const SERVERS_MAX: usize = 3;

/// The settings of a component. Reading one removes it, so the remaining ones are unknown.
pub(super) struct ComponentFields(pub(super) BTreeMap<String, Value>);

impl ComponentFields {
    pub(super) fn new(given: Option<&Value>) -> Result<Self, Mistake> {
        match given {
            None | Some(Value::Null) => Ok(Self(BTreeMap::new())),
            Some(Value::Object(fields)) => Ok(Self(fields.clone().into_iter().collect())),
            Some(_) => Err(Mistake::shape("nameResolution.configuration", "be a mapping")),
        }
    }

    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        let key = self.0.keys().find(|key| key.eq_ignore_ascii_case(name))?.clone();
        self.0.remove(&key).filter(|value| !value.is_null())
    }

    pub(super) fn text(&mut self, name: &str) -> Result<Option<String>, Mistake> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text).filter(|text| !text.is_empty())),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(_) => Err(Mistake::shape(name, "be a string")),
        }
    }

    pub(super) fn port(&mut self) -> Result<Option<u16>, Mistake> {
        let Some(text) = self.text("port")? else { return Ok(None) };
        let port = text.parse().ok().filter(|port| *port != 0);
        port.map(Some).ok_or(Mistake::Value { field: "port", expected: "a port", given: text })
    }

    /// A client for the configured DNS servers, else for those of the system.
    pub(super) fn dns(&mut self, world: &Arc<dyn World>) -> Result<DnsClient, Mistake> {
        let Some(given) = self.take("servers") else {
            return Ok(DnsClient::system(Arc::clone(world)));
        };
        let texts =
            texts(&given).ok_or_else(|| Mistake::shape("servers", "be a list of addresses"))?;
        let servers = texts.iter().map(|text| {
            let whole = text.parse::<SocketAddr>().ok();
            let bare = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT)).ok();
            whole.or(bare).ok_or_else(|| Mistake::DnsServer(text.clone()))
        });
        let servers = servers.take(SERVERS_MAX).collect::<Result<Vec<_>, _>>()?;
        let settings = DnsSettings { servers, ..DnsSettings::system() };
        Ok(DnsClient::new(Arc::clone(world), settings))
    }

    pub(super) fn unread(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }
}

/// The strings of a list, or of one comma-separated string.
pub(super) fn texts(value: &Value) -> Option<Vec<String>> {
    let several = |text: &str| {
        let parts = text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty());
        parts.map(ToOwned::to_owned).collect()
    };
    match value {
        Value::String(text) => Some(several(text)),
        Value::Array(items) => {
            items.iter().map(|item| item.as_str().map(ToOwned::to_owned)).collect()
        }
        _ => None,
    }
}
