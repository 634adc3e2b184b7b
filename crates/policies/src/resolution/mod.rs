//! Name resolution (`nameResolution` of the configuration): where apps are looked up that do not run on this machine.
//!
//! | component | apps are found |
//! |---|---|
//! | `static` | in a list that stands in the configuration |
//! | `structuredformat` | in a list that is text or a file, YAML or JSON |
//! | `dns`, `nameformat` | by A and AAAA, or SRV records of a name made of the app's id |
//! | `kubernetes` | the same, by the name that a headless service has |
//! | `consul` | by asking a Consul agent, with which apps can also be registered |
//! | `mdns`, `sqlite` | on this machine only, which needs nothing |
//!
//! The first app of the process whose configuration names a component sets it for all apps.

mod cells;
mod dns;
mod fields;
mod lists;
mod mistake;

use fields::ComponentFields;
use mistake::Mistake;
use outrigger_calls::{
    Lookup, LookupSettings,
    discovery::{Endpoint, EndpointAddress},
};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_consul::Consul;
use outrigger_kernel::World;
use outrigger_resources::{Configuration, NameResolution};
use std::sync::Arc;

/// The name resolution that a configuration defines.
#[derive(Default)]
pub struct Resolution {
    /// The lookup of apps on other hosts, if one is configured.
    pub lookup: Option<Arc<Lookup>>,
    /// The resolver, if it is Consul.
    pub consul: Option<Consul>,
    /// Notices for the user.
    pub notices: Vec<String>,
}

impl Resolution {
    /// Builds the name resolution of `configuration`. It contacts nothing yet.
    pub fn read(
        configuration: &Configuration,
        environment: &Environment,
        world: &Arc<dyn World>,
    ) -> Result<Self, Failure> {
        let NameResolution { component, version, configuration: given } =
            &configuration.name_resolution;
        let has_cells = ComponentFields::new(given.as_ref())
            .is_ok_and(|mut fields| fields.take("cells").is_some());
        let component = match component.as_deref() {
            Some(name) if !name.is_empty() => name,
            _ if has_cells => "default",
            _ => return Ok(Self::default()),
        };
        let fail = |reason: Mistake| {
            let what = format!("name resolution by {component} cannot be used");
            let failure = Failure::new("OUTR-0032", Exit::Usage, what).why(reason);
            match configuration.origins.last() {
                Some(origin) => failure.at(origin),
                None => failure,
            }
        };
        if version.as_deref().is_some_and(|version| !version.eq_ignore_ascii_case("v1")) {
            return Err(fail(Mistake::Version));
        }

        let mut fields = ComponentFields::new(given.as_ref()).map_err(&fail)?;
        let zone = fields.text("zone").map_err(&fail)?;
        let cells = fields.take("cells");
        let mut consul = None;
        let sources = match component.to_ascii_lowercase().trim_start_matches("nameresolution.") {
            "static" => lists::list(&mut fields, world),
            "structuredformat" => lists::structured(&mut fields, world),
            "dns" | "nameformat" => dns::by_name(&mut fields, world),
            "kubernetes" => dns::cluster(&mut fields, world),
            "consul" | "hashicorp.consul" => {
                let given = std::mem::take(&mut fields.0).into_iter().collect();
                let resolver = Consul::new(given, zone.as_deref(), environment, world);
                resolver.map(|resolver| consul.insert(resolver).sources()).map_err(Mistake::from)
            }
            "default" | "mdns" | "sqlite" | "hashicorp.sqlite" if has_cells => {
                Err(Mistake::CellsUnsupported)
            }
            "mdns" | "sqlite" | "hashicorp.sqlite" => {
                let message = format!(
                    "name resolution by {component}: apps of this machine are found without it; apps of other hosts are \
                     found by static, dns, structuredformat, kubernetes or consul"
                );
                return Ok(Self { notices: vec![message], ..Self::default() });
            }
            other => Err(Mistake::Unsupported(other.to_owned())),
        };

        let sources = sources.map_err(&fail)?;
        let cells = cells::read(cells.as_ref()).map_err(&fail)?;
        let notices = fields.unread().map(|name| {
            format!("name resolution by {component} has no setting called {name}; it has no effect")
        });
        let ignored = consul.iter().flat_map(Consul::ignored_settings).map(|path| {
            format!("name resolution by {component} does not use {path}; it has no effect")
        });
        let notices = notices.chain(ignored).collect();
        let settings =
            LookupSettings { zone: zone.map(Into::into), cells, ..LookupSettings::default() };
        let lookup = Lookup::new(Arc::clone(world), sources, settings);
        Ok(Self { lookup: Some(lookup), consul, notices })
    }
}

/// Formats an endpoint, for commands that show what a name resolves to.
pub fn format_endpoint(endpoint: &Endpoint) -> String {
    let mut message = match &endpoint.at {
        EndpointAddress::Address(address) => address.to_string(),
        EndpointAddress::Host(host, port) => format!("{host}:{port}"),
    };
    if endpoint.weight != 1 {
        message += &format!(" weight={}", endpoint.weight);
    }
    if let Some(zone) = &endpoint.zone {
        message += &format!(" zone={zone}");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::{Resolution, dns::template, format_endpoint};
    use outrigger_command::Environment;
    use outrigger_kernel::World;
    use outrigger_resources::{Configuration, NameResolution};
    use std::sync::Arc;

    fn read(component: &str, given: serde_json::Value) -> Result<Resolution, String> {
        let name_resolution = NameResolution {
            component: Some(component.to_owned()),
            version: None,
            configuration: Some(given),
        };
        let configuration = Configuration { name_resolution, ..Configuration::default() };
        let world: Arc<dyn World> = outrigger_sim::SimWorld::new(1);
        Resolution::read(&configuration, &Environment::default(), &world)
            .map_err(|failure| format!("{failure:?}"))
    }

    async fn endpoints(resolution: &Resolution, app: &str) -> Vec<String> {
        let lookup = resolution.lookup.as_ref().unwrap();
        let found = lookup.look(app, "default").await.unwrap();
        found.endpoints.iter().map(format_endpoint).collect()
    }

    #[tokio::test]
    async fn lists_are_read_in_every_form() {
        let list = read(
            "static",
            serde_json::json!({"apps": {
                "cart": "10.0.0.1:1, 10.0.0.2:2 weight=3 zone=b",
                "shop": ["[::1]:9"],
            }, "zone": "a"}),
        );
        let list = list.unwrap();
        assert_eq!(endpoints(&list, "cart").await, ["10.0.0.1:1", "10.0.0.2:2 weight=3 zone=b"]);
        assert_eq!(endpoints(&list, "shop").await, ["[::1]:9"]);
        assert!(endpoints(&list, "other").await.is_empty());

        let text = r#"{"appInstances": {"cart": [
            {"domain": "", "ipv4": "10.0.0.1", "ipv6": "", "port": 4433, "extendedInfo": {"zone": "b", "weight": "2"}},
            {"ipv6": "::1", "port": 4434}]}}"#;
        let structured = read(
            "structuredformat",
            serde_json::json!({"structuredType": "json", "stringValue": text}),
        );
        let meant = ["10.0.0.1:4433 weight=2 zone=b", "[::1]:4434"];
        assert_eq!(endpoints(&structured.unwrap(), "cart").await, meant);

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("apps.yaml");
        std::fs::write(&file, "appInstances:\n  cart:\n  - {ipv4: 10.0.0.1, port: 1}\n").unwrap();
        let given = serde_json::json!({"structuredType": "yamlFile", "filePath": file});
        let in_file = read("structuredformat", given).unwrap();
        assert_eq!(endpoints(&in_file, "cart").await, ["10.0.0.1:1"]);
        std::fs::write(&file, "appInstances:\n  cart:\n  - {ipv4: 10.0.0.1, port: 2}\n").unwrap();
        assert_eq!(endpoints(&in_file, "cart").await, ["10.0.0.1:2"], "it may change");
    }

    #[test]
    fn invalid_settings_are_rejected_with_the_reason() {
        let json = |text: &str| serde_json::from_str(text).unwrap();
        for (component, given, reason) in [
            ("static", "{}", "it has no apps"),
            ("static", r#"{"apps": {"cart": "10.0.0.1"}}"#, "apps.cart"),
            ("structuredformat", r#"{"structuredType": "xml"}"#, "structuredType must be"),
            ("structuredformat", r#"{"structuredType": "json", "stringValue": "["}"#, "at 1:"),
            (
                "structuredformat",
                r#"{"structuredType": "json", "stringValue": "{}"}"#,
                "appInstances",
            ),
            ("structuredformat", r#"{"structuredType": "jsonFile", "filePath": "/none"}"#, "/none"),
            ("dns", "{}", "it has no name"),
            ("dns", r#"{"name": "apps.example"}"#, "{id}"),
            ("dns", r#"{"name": "{id}.x", "servers": ["x"]}"#, "DNS server"),
            ("dns", r#"{"name": "{id}.x", "records": "mx"}"#, "address or srv"),
            ("kubernetes", r#"{"port": 0}"#, "port"),
            ("kubernetes", r#"{"template": "{{.ID}}-{{.Data.region}}"}"#, "only {id}"),
            ("aws.cloudmap", "{}", "aws.cloudmap is not supported"),
            ("consul", r#"{"selfRegistr": true}"#, "did you mean selfRegister"),
            ("static", "[]", "must be a mapping"),
        ] {
            let refused = read(component, json(given)).err().unwrap();
            assert!(refused.contains("OUTR-0032") && refused.contains(reason), "{refused}");
        }

        let consul = read("consul", json(r#"{"zone": "a", "cells": {}, "nonsense": 1}"#)).unwrap();
        assert!(consul.lookup.is_some() && consul.consul.is_some());
        assert!(matches!(&consul.notices[..], [notice] if notice.contains("nonsense")));

        let message = read("mdns", json("{}")).unwrap();
        assert!(message.lookup.is_none() && message.notices[0].contains("this machine"));
        let message = read("kubernetes", json(r#"{"nonsense": 1}"#)).unwrap();
        assert!(message.lookup.is_some() && message.notices[0].contains("nonsense"));
    }

    #[test]
    fn templates_of_all_kinds() {
        let name = |text: &str| template(text).unwrap();
        assert_eq!(name("{{.ID}}-x.{{.Namespace}}.svc:{{.Port}}").0, "{id}-x.{namespace}.svc");
        assert_eq!(name("{appid}.example:70"), ("{id}.example".to_owned(), Some(70)));
        for bad in ["x", "{id}:http", "{id}.{zone}"] {
            assert!(template(bad).is_err(), "{bad}");
        }
    }
}
