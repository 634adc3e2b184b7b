//! `selfRegister` and `advancedRegistration`: the definition of the service that an app is registered as.

use super::fields::{Fields, SettingsError};
use crate::{NAMESPACE_KEY, ZONE_KEY};
use serde_json::{Map, Value};

/// The fields of a service and of a check. The agent, too, reads their names in any case.
const KNOWN_OF_SERVICE: &[&str] = &[
    "kind",
    "id",
    "name",
    "tags",
    "port",
    "address",
    "taggedAddresses",
    "enableTagOverride",
    "meta",
    "weights",
    "check",
    "checks",
    "proxy",
    "connect",
];
const KNOWN_OF_CHECK: &[&str] = &[
    "checkID",
    "name",
    "notes",
    "status",
    "interval",
    "timeout",
    "ttl",
    "http",
    "method",
    "header",
    "body",
    "tcp",
    "tcpUseTLS",
    "grpc",
    "grpcUseTLS",
    "tlsServerName",
    "tlsSkipVerify",
    "args",
    "shell",
    "dockerContainerID",
    "aliasNode",
    "aliasService",
    "successBeforePassing",
    "failuresBeforeCritical",
    "deregisterCriticalServiceAfter",
];

/// The variable for the port of the app itself.
pub(crate) const APP_PORT: &str = "${APP_PORT}";

#[derive(Clone, Debug)]
pub(crate) struct ServiceSettings {
    /// The body of the registration, with the variables of the instance still in it.
    pub(crate) definition: Map<String, Value>,
    /// Whether the runtime adds a check, whose status it reports.
    pub(crate) has_own_check: bool,
    /// `selfDeregister`.
    pub(crate) is_removed_at_shutdown: bool,
}

impl ServiceSettings {
    pub(super) fn read(
        mut top: Fields,
        port_key: &str,
        zone: Option<&str>,
        ignored: &mut Vec<String>,
    ) -> Result<Option<Self>, SettingsError> {
        let is_removed_at_shutdown = top.switch("selfDeregister")?;
        let registers_itself = top.switch("selfRegister")?;
        let is_advanced = top.has("advancedRegistration");
        let mut fields = if is_advanced {
            top.section("advancedRegistration", KNOWN_OF_SERVICE, ignored)?
        } else if registers_itself {
            top
        } else {
            return Ok(None);
        };

        let mut meta = Map::new();
        for (key, value) in fields.pairs("meta")? {
            meta.insert(key, value.into());
        }
        meta.insert(port_key.to_owned(), "${DAPR_PORT}".into());
        meta.insert(NAMESPACE_KEY.to_owned(), "${NAMESPACE}".into());
        if let Some(zone) = zone {
            meta.insert(ZONE_KEY.to_owned(), zone.into());
        }

        let checks = read_checks(&mut fields, ignored)?;
        let has_own_check = !is_advanced && checks.is_empty();
        let mut definition = Map::new();
        definition.insert("tags".to_owned(), fields.texts("tags")?.into());
        definition.insert("meta".to_owned(), meta.into());
        definition.insert("checks".to_owned(), checks.into());
        if is_advanced {
            definition.extend(read_advanced(fields)?);
        } else {
            definition.insert("name".to_owned(), "${APP_ID}".into());
            definition.insert("port".to_owned(), APP_PORT.into());
        }
        Ok(Some(Self { definition, has_own_check, is_removed_at_shutdown }))
    }
}

/// The checks in `check` and `checks`.
fn read_checks(
    fields: &mut Fields,
    ignored: &mut Vec<String>,
) -> Result<Vec<Value>, SettingsError> {
    let mut given = Vec::from_iter(fields.take("check").map(|check| ("check", check)));
    given.extend(fields.list("checks")?.into_iter().map(|check| ("checks[]", check)));

    let mut checks = Vec::new();
    for (name, check) in given {
        let check = Fields::new(&fields.path_of(name), Some(check), KNOWN_OF_CHECK, ignored)?;
        checks.push(Value::Object(check.into_rest()));
    }
    Ok(checks)
}

/// The fields that only `advancedRegistration` has.
fn read_advanced(mut fields: Fields) -> Result<Map<String, Value>, SettingsError> {
    let name =
        fields.text("name")?.ok_or_else(|| fields.invalid("name", "be set to the app id"))?;
    let id = fields.text("id")?;
    let address = fields.text("address")?;
    let port = fields.text("port")?;
    if port.as_ref().is_some_and(|port| !port.starts_with('$') && port.parse::<u16>().is_err()) {
        return Err(fields.invalid("port", "be a port, or a variable such as ${APP_PORT}"));
    }

    let mut definition = fields.into_rest();
    for (field, text) in [("name", Some(name)), ("id", id), ("address", address), ("port", port)] {
        if let Some(text) = text {
            definition.insert(field.to_owned(), text.into());
        }
    }
    Ok(definition)
}
