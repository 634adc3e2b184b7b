//! Name resolution (`nameResolution` of the configuration): where apps are looked up that do not run on this machine.
//!
//! | component | apps are found |
//! |---|---|
//! | `static` | in a list that stands in the configuration |
//! | `structuredformat` | in a list that is text or a file, YAML or JSON |
//! | `dns`, `nameformat` | by A and AAAA, or SRV records of a name made of the app's id |
//! | `kubernetes` | the same, by the name that a headless service has |
//! | `mdns`, `sqlite` | on this machine only, which needs nothing |
//!
//! The first app of the process whose configuration names a component sets it for all apps.

use outrigger_calls::{
    Cells, Lookup, LookupSettings,
    discovery::{
        AppSources, DnsApps, DnsClient, DnsSettings, Endpoint, EndpointAddress, FindError,
        FixedList, Found, ListedApps, Source, listed,
    },
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{AppName, BoxFuture, World};
use outrigger_resources::{Configuration, NameResolution, plain_value};
use serde_json::{Map, Value};
use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// The default port for other runtimes, as in deployments of Dapr.
const PEER_PORT: u16 = 50_002;
/// The domain of a cluster's services.
const CLUSTER_DOMAIN: &str = "cluster.local";
/// How long entries read from a file are cached.
const FILE_CACHE_TTL: Duration = Duration::from_secs(10);
/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum number of DNS servers.
const SERVERS_MAX: usize = 3;

/// The name resolution that a configuration defines.
#[derive(Default)]
pub struct Resolution {
    /// The lookup of apps on other hosts, if one is configured.
    pub lookup: Option<Arc<Lookup>>,
    /// Notices for the user.
    pub notices: Vec<String>,
}

impl Resolution {
    /// Builds the name resolution of `configuration`.
    pub fn read(configuration: &Configuration, world: &Arc<dyn World>) -> Result<Self, Failure> {
        let NameResolution { component, version, configuration: given } =
            &configuration.name_resolution;
        let has_cells =
            ComponentFields::new(given.as_ref()).is_ok_and(|mut it| it.take("cells").is_some());
        let Some(component) =
            component.as_deref().filter(|name| !name.is_empty()).or(has_cells.then_some("default"))
        else {
            return Ok(Self::default());
        };
        let fail = |reason: String| {
            let what = format!("name resolution by {component} cannot be used");
            let failure = Failure::new("OUTR-0032", Exit::Usage, what).why(reason);
            match configuration.origins.last() {
                Some(origin) => failure.at(origin),
                None => failure,
            }
        };
        if version.as_deref().is_some_and(|version| !version.eq_ignore_ascii_case("v1")) {
            return Err(fail("there is only version v1 of it".to_owned()));
        }
        let mut fields = ComponentFields::new(given.as_ref()).map_err(&fail)?;
        let zone = fields.text("zone").map_err(&fail)?;
        let sources = match component.to_ascii_lowercase().trim_start_matches("nameresolution.") {
            "static" => list(&mut fields, world),
            "structuredformat" => structured(&mut fields, world),
            "dns" | "nameformat" => by_name(&mut fields, world),
            "kubernetes" => cluster(&mut fields, world),
            "default" | "mdns" | "sqlite" | "hashicorp.sqlite" if has_cells => {
                Err("it has no cells; for apps of this machine, use static with apps: {}"
                    .to_owned())
            }
            "mdns" | "sqlite" | "hashicorp.sqlite" => {
                let message = format!(
                    "name resolution by {component}: apps of this machine are found without it; apps of other hosts are \
                     found by static, dns, structuredformat or kubernetes"
                );
                return Ok(Self { lookup: None, notices: vec![message] });
            }
            other => Err(format!(
                "{other} is not supported; use static, structuredformat, dns, nameformat or kubernetes. Services \
                 in Consul or a cloud's service registry can be resolved with dns"
            )),
        };
        let sources = sources.map_err(&fail)?;
        let cells = cells(fields.take("cells")).map_err(&fail)?;
        let notices = fields.unread().map(|name| {
            format!("name resolution by {component} has no setting called {name}; it has no effect")
        });
        let notices = notices.collect();
        let settings =
            LookupSettings { zone: zone.map(Into::into), cells, ..LookupSettings::default() };
        let lookup = Lookup::new(Arc::clone(world), sources, settings);
        Ok(Self { lookup: Some(lookup), notices })
    }
}

type Sources = Result<Arc<dyn AppSources>, String>;

/// The settings of a component. Reading one removes it, so the remaining ones are unknown.
struct ComponentFields(BTreeMap<String, Value>);

impl ComponentFields {
    fn new(given: Option<&Value>) -> Result<Self, String> {
        match given {
            None | Some(Value::Null) => Ok(Self(BTreeMap::new())),
            Some(Value::Object(fields)) => Ok(Self(fields.clone().into_iter().collect())),
            Some(_) => Err("nameResolution.configuration must be a mapping".to_owned()),
        }
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        let key = self.0.keys().find(|key| key.eq_ignore_ascii_case(name))?.clone();
        self.0.remove(&key).filter(|value| !value.is_null())
    }

    fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text).filter(|text| !text.is_empty())),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(_) => Err(format!("{name} must be a string")),
        }
    }

    fn port(&mut self) -> Result<Option<u16>, String> {
        let Some(text) = self.text("port")? else { return Ok(None) };
        let port = text.parse().ok().filter(|port| *port != 0);
        port.map(Some).ok_or_else(|| format!("port must be a port, not {text:?}"))
    }

    /// A client for the configured DNS servers, else for those of the system.
    fn dns(&mut self, world: &Arc<dyn World>) -> Result<DnsClient, String> {
        let Some(given) = self.take("servers") else {
            return Ok(DnsClient::system(Arc::clone(world)));
        };
        let texts = texts(&given).ok_or("servers must be a list of addresses")?;
        let servers = texts.iter().map(|text| {
            let whole = text.parse::<SocketAddr>().ok();
            let bare = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)).ok();
            whole.or(bare).ok_or_else(|| format!("{text:?} is not the address of a DNS server"))
        });
        let servers = servers.take(SERVERS_MAX).collect::<Result<Vec<_>, _>>()?;
        let settings = DnsSettings { servers, ..DnsSettings::system() };
        Ok(DnsClient::new(Arc::clone(world), settings))
    }

    fn unread(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }
}

/// The strings of a list, or of one comma-separated string.
fn texts(value: &Value) -> Option<Vec<String>> {
    let several = |text: &str| {
        let parts = text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty());
        parts.map(ToOwned::to_owned).collect()
    };
    match value {
        Value::String(text) => Some(several(text)),
        Value::Array(all) => all.iter().map(|one| one.as_str().map(ToOwned::to_owned)).collect(),
        _ => None,
    }
}

fn list(fields: &mut ComponentFields, world: &Arc<dyn World>) -> Sources {
    let given = fields.take("apps").ok_or("it has no apps")?;
    let Value::Object(apps) = given else {
        return Err("apps must be a mapping from app ids to addresses".to_owned());
    };
    let dns = fields.dns(world)?;
    let endpoints = apps.iter().map(|(app, given)| {
        let texts =
            texts(given).ok_or_else(|| format!("apps.{app} must be a list of addresses"))?;
        let read = FixedList::parse(&texts.join("\n")).map_err(|bad| format!("apps.{app}: {bad}"));
        Ok((app.clone(), read?.endpoints().to_vec()))
    });
    let endpoints = endpoints.collect::<Result<Vec<_>, String>>()?;
    Ok(Arc::new(ListedApps::new(endpoints, &dns)))
}

/// Reads `cells`. A mistake in it would send tenants to a cell without their data, so nothing is passed over.
fn cells(given: Option<Value>) -> Result<HashMap<String, Cells>, String> {
    let of_app = |given: &Value| {
        let mut fields = ComponentFields::new(Some(given)).map_err(|_| "it must be a mapping")?;
        let header = fields.text("header")?.and_then(|name| name.trim().parse().ok());
        let hashed = fields.take("hashed").map_or(Some(Vec::new()), |it| texts(&it));
        let pins = fields.take("pins").map(serde_json::from_value).transpose();
        let cells = Cells {
            header: header.ok_or("header must name the header with the tenant")?,
            hashed: hashed.ok_or("hashed must be a list of cells")?,
            pins: pins.map_err(|_| "pins must map tenants to cells")?.unwrap_or_default(),
        };
        let is_name = |cell: &String| {
            !cell.is_empty()
                && cell.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        if let Some(name) = fields.unread().next() {
            return Err(format!("{name} is none of header, hashed and pins"));
        } else if let Some(cell) =
            cells.hashed.iter().chain(cells.pins.values()).find(|it| !is_name(it))
        {
            return Err(format!("the cell {cell:?} is not the name of a namespace"));
        }
        Ok(cells)
    };
    let apps =
        ComponentFields::new(given.as_ref()).map_err(|_| "cells must be a mapping from app ids")?;
    let named = |(app, given): (String, Value)| {
        let cells = of_app(&given).map_err(|why: String| format!("cells.{app}: {why}"))?;
        Ok((app, cells))
    };
    apps.0.into_iter().map(named).collect()
}

fn structured(fields: &mut ComponentFields, world: &Arc<dyn World>) -> Sources {
    let kind = fields.text("structuredType")?.ok_or("it has no structuredType")?;
    let dns = fields.dns(world)?;
    match kind.to_ascii_lowercase().as_str() {
        "json" | "yaml" => {
            let text = fields.text("stringValue")?.ok_or("it has no stringValue")?;
            Ok(Arc::new(ListedApps::new(instances(&text)?, &dns)))
        }
        "jsonfile" | "yamlfile" => {
            let path = PathBuf::from(fields.text("filePath")?.ok_or("it has no filePath")?);
            // Report an invalid file now, not at the first call.
            read_file(&path)?;
            Ok(Arc::new(FileApps { path, dns }))
        }
        _ => Err(format!("structuredType must be json, yaml, jsonFile or yamlFile, not {kind:?}")),
    }
}

/// Reads `appInstances`.
fn instances(text: &str) -> Result<HashMap<String, Vec<Endpoint>>, String> {
    let value = plain_value(text)?;
    let apps = value.get("appInstances").and_then(Value::as_object);
    let apps =
        apps.ok_or("it has no appInstances, a mapping from app ids to lists of instances")?;
    let endpoints = apps.iter().map(|(app, list)| {
        let list = list.as_array().ok_or_else(|| format!("appInstances.{app} must be a list"))?;
        let read = list
            .iter()
            .map(|one| instance(one).map_err(|reason| format!("an instance of {app}: {reason}")));
        Ok((app.clone(), read.collect::<Result<_, String>>()?))
    });
    endpoints.collect()
}

fn instance(value: &Value) -> Result<Endpoint, String> {
    let fields = value.as_object().ok_or("it must be a mapping")?;
    let text = |fields: &Map<String, Value>, name: &str| match fields.get(name) {
        Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
        Some(Value::Number(number)) => Some(number.to_string()),
        _ => None,
    };
    let port = text(fields, "port").ok_or("it has no port")?;
    let host = ["domain", "ipv4", "ipv6"].into_iter().find_map(|name| text(fields, name));
    let host = host.ok_or("it has none of domain, ipv4 and ipv6")?;
    let host = if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
    let list = FixedList::parse(&format!("{host}:{port}")).map_err(|bad| bad.to_string())?;
    let mut endpoint = list.endpoints().first().cloned().ok_or("it has no address")?;
    let more = fields.get("extendedInfo").and_then(Value::as_object);
    if let Some(weight) = more.and_then(|more| text(more, "weight")) {
        endpoint.weight =
            weight.parse().map_err(|_| format!("weight must be a number: {weight:?}"))?;
    }
    endpoint.zone = more.and_then(|more| text(more, "zone")).map(Into::into);
    Ok(endpoint)
}

fn read_file(path: &PathBuf) -> Result<HashMap<String, Vec<Endpoint>>, String> {
    let named = |error: &dyn fmt::Display| format!("{}: {error}", path.display());
    let size = std::fs::metadata(path).map_err(|error| named(&error))?.len();
    if size > FILE_BYTES_MAX {
        return Err(named(&"it is larger than 16 MiB"));
    }
    let text = std::fs::read_to_string(path).map_err(|error| named(&error))?;
    instances(&text).map_err(|error| named(&error))
}

/// Apps listed in a file that may change.
#[derive(Clone, Debug)]
struct FileApps {
    path: PathBuf,
    dns: DnsClient,
}

impl AppSources for FileApps {
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>> {
        let names = [AppName::new(namespace, app_id).address(), app_id.to_owned()];
        Some(Arc::new(FileApp { apps: self.clone(), names, read: Mutex::default() }))
    }
}

/// Endpoints, and the source built from them.
type Listed = (Vec<Endpoint>, Arc<dyn Source>);

#[derive(Debug)]
struct FileApp {
    apps: FileApps,
    /// Its names in the file, with and without its namespace.
    names: [String; 2],
    /// The endpoints last read from the file, and their source, which caches DNS results.
    read: Mutex<Option<Listed>>,
}

impl Source for FileApp {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(async {
            let mut apps = read_file(&self.apps.path).map_err(FindError)?;
            let endpoints =
                self.names.iter().find_map(|name| apps.remove(name)).unwrap_or_default();
            let source = {
                let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
                match &*read {
                    Some((same, source)) if *same == endpoints => Arc::clone(source),
                    _ => {
                        let source = listed(endpoints.clone(), &self.apps.dns);
                        *read = Some((endpoints, Arc::clone(&source)));
                        source
                    }
                }
            };
            let mut found = source.find().await?;
            found.valid_for = Some(found.valid_for.unwrap_or(FILE_CACHE_TTL).min(FILE_CACHE_TTL));
            Ok(found)
        })
    }
}

fn by_name(fields: &mut ComponentFields, world: &Arc<dyn World>) -> Sources {
    let name = fields.text("name")?;
    let name = name.map_or_else(|| fields.text("format"), |name| Ok(Some(name)))?;
    let name = name.ok_or("it has no name, such as {id}.apps.example.org")?;
    let (name, port) = template(&name)?;
    let own = fields.port()?;
    let dns = fields.dns(world)?;
    let records = fields.text("records")?.unwrap_or_else(|| "address".to_owned());
    match records.to_ascii_lowercase().as_str() {
        "address" => Ok(Arc::new(DnsApps::hosts(dns, &name, own.or(port).unwrap_or(PEER_PORT)))),
        "srv" => Ok(Arc::new(DnsApps::services(dns, &name))),
        _ => Err(format!("records must be address or srv, not {records:?}")),
    }
}

fn cluster(fields: &mut ComponentFields, world: &Arc<dyn World>) -> Sources {
    let domain = fields.text("clusterDomain")?;
    let domain = domain.as_deref().unwrap_or(CLUSTER_DOMAIN).trim_matches('.').to_owned();
    // The trailing dot keeps the pod's DNS search list from being applied.
    let usual = || format!("{{id}}-dapr.{{namespace}}.svc.{domain}.");
    let name = fields.text("template")?.unwrap_or_else(usual);
    let (name, port) = template(&name)?;
    let own = fields.port()?;
    let dns = fields.dns(world)?;
    Ok(Arc::new(DnsApps::hosts(dns, &name, own.or(port).unwrap_or(PEER_PORT))))
}

/// Parses a name template into the name, with normalised placeholders for id and namespace, and its optional port.
fn template(given: &str) -> Result<(String, Option<u16>), String> {
    let mut name = given.trim().to_owned();
    for (written, meant) in [
        ("{{.ID}}", DnsApps::ID),
        ("{appid}", DnsApps::ID),
        ("{{.Namespace}}", DnsApps::NAMESPACE),
        (":{{.Port}}", ""),
    ] {
        name = name.replace(written, meant);
    }
    let (name, port) = match name.rsplit_once(':') {
        None => (name, None),
        Some((name, port)) => match port.parse() {
            Ok(port) => (name.to_owned(), Some(port)),
            Err(_) => return Err(format!("{given:?} ends in something that is not a port")),
        },
    };
    let rest = name.replace(DnsApps::ID, "").replace(DnsApps::NAMESPACE, "");
    if rest.contains(['{', '}']) {
        return Err(format!("in {given:?} only {{id}} and {{namespace}} are valid placeholders"));
    }
    if !name.contains(DnsApps::ID) {
        return Err(format!("{given:?} is the same for all apps: {{id}} stands for the app's id"));
    }
    Ok((name, port))
}

/// Formats an endpoint, for commands that show what a name resolves to.
pub fn format_endpoint(endpoint: &Endpoint) -> String {
    let mut message = match &endpoint.at {
        EndpointAddress::Address(address) => address.to_string(),
        EndpointAddress::Host(host, port) => format!("{host}:{port}"),
        EndpointAddress::Channel(_) => endpoint.name.to_string(),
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
    use super::{Resolution, format_endpoint, template};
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
        Resolution::read(&configuration, &world).map_err(|failure| format!("{failure:?}"))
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
            ("consul", "{}", "consul is not supported"),
            ("static", "[]", "must be a mapping"),
        ] {
            let refused = read(component, json(given)).err().unwrap();
            assert!(refused.contains("OUTR-0032") && refused.contains(reason), "{refused}");
        }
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
