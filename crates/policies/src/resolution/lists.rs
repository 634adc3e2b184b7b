//! Apps in a list: in the configuration (`static`), or in a text or file (`structuredformat`).

use super::{
    fields::{ComponentFields, texts},
    mistake::Mistake,
};
use outrigger_calls::discovery::{
    AppSources, DnsClient, Endpoint, FindError, FixedList, Found, ListedApps, Source, listed,
};
use outrigger_kernel::{AppName, BoxFuture, World};
use outrigger_resources::plain_value;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long entries read from a file are cached.
const FILE_CACHE_TTL: Duration = Duration::from_secs(10);
/// The largest file that is read.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

pub(super) fn list(
    fields: &mut ComponentFields,
    world: &Arc<dyn World>,
) -> Result<Arc<dyn AppSources>, Mistake> {
    let given = fields.take("apps").ok_or(Mistake::Missing("apps"))?;
    let Value::Object(apps) = given else {
        return Err(Mistake::shape("apps", "be a mapping from app ids to addresses"));
    };

    let dns = fields.dns(world)?;
    let endpoints = apps.iter().map(|(app, given)| {
        let texts = texts(given)
            .ok_or_else(|| Mistake::shape(format!("apps.{app}"), "be a list of addresses"))?;
        let read = FixedList::parse(&texts.join("\n"))
            .map_err(|bad| Mistake::Syntax(bad.to_string()).at(format!("apps.{app}")));
        Ok((app.clone(), read?.endpoints().to_vec()))
    });
    let endpoints = endpoints.collect::<Result<Vec<_>, Mistake>>()?;
    Ok(Arc::new(ListedApps::new(endpoints, &dns)))
}

pub(super) fn structured(
    fields: &mut ComponentFields,
    world: &Arc<dyn World>,
) -> Result<Arc<dyn AppSources>, Mistake> {
    let kind = fields.text("structuredType")?.ok_or(Mistake::Missing("structuredType"))?;
    let dns = fields.dns(world)?;
    match kind.to_ascii_lowercase().as_str() {
        "json" | "yaml" => {
            let text = fields.text("stringValue")?.ok_or(Mistake::Missing("stringValue"))?;
            Ok(Arc::new(ListedApps::new(instances(&text)?, &dns)))
        }
        "jsonfile" | "yamlfile" => {
            let path = PathBuf::from(fields.text("filePath")?.ok_or(Mistake::Missing("filePath"))?);
            // Report an invalid file now, not at the first call.
            read_file(&path)?;
            Ok(Arc::new(FileApps { path, dns }))
        }
        _ => Err(Mistake::Value {
            field: "structuredType",
            expected: "json, yaml, jsonFile or yamlFile",
            given: kind,
        }),
    }
}

/// Reads `appInstances`.
fn instances(text: &str) -> Result<HashMap<String, Vec<Endpoint>>, Mistake> {
    let value = plain_value(text).map_err(|error| Mistake::Syntax(error.to_string()))?;
    let apps = value.get("appInstances").and_then(Value::as_object);
    let apps =
        apps.ok_or(Mistake::Missing("appInstances, a mapping from app ids to lists of instances"))?;
    let endpoints = apps.iter().map(|(app, list)| {
        let list = list
            .as_array()
            .ok_or_else(|| Mistake::shape(format!("appInstances.{app}"), "be a list"))?;
        let read = list.iter().map(|entry| {
            instance(entry).map_err(|mistake| mistake.at(format!("an instance of {app}")))
        });
        Ok((app.clone(), read.collect::<Result<_, Mistake>>()?))
    });
    endpoints.collect()
}

fn instance(value: &Value) -> Result<Endpoint, Mistake> {
    let fields = value.as_object().ok_or_else(|| Mistake::shape("it", "be a mapping"))?;
    let text = |fields: &Map<String, Value>, name: &str| match fields.get(name) {
        Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
        Some(Value::Number(number)) => Some(number.to_string()),
        _ => None,
    };
    let port = text(fields, "port").ok_or(Mistake::Missing("port"))?;
    let host = ["domain", "ipv4", "ipv6"].into_iter().find_map(|name| text(fields, name));
    let host = host.ok_or(Mistake::NoHost)?;
    let host = if host.parse::<std::net::Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
    let list = FixedList::parse(&format!("{host}:{port}"))
        .map_err(|bad| Mistake::Syntax(bad.to_string()))?;
    let mut endpoint = list.endpoints().first().cloned().ok_or(Mistake::Missing("address"))?;
    let more = fields.get("extendedInfo").and_then(Value::as_object);
    if let Some(weight) = more.and_then(|more| text(more, "weight")) {
        endpoint.weight = weight.parse().map_err(|_| Mistake::Weight(weight))?;
    }
    endpoint.zone = more.and_then(|more| text(more, "zone")).map(Into::into);
    Ok(endpoint)
}

fn read_file(path: &Path) -> Result<HashMap<String, Vec<Endpoint>>, Mistake> {
    let unreadable = |error| Mistake::Unreadable { path: path.to_owned(), error };
    let size = std::fs::metadata(path).map_err(unreadable)?.len();
    if size > FILE_BYTES_MAX {
        return Err(Mistake::TooLarge(path.to_owned()));
    }
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    instances(&text).map_err(|mistake| mistake.at(path.display().to_string()))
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
            let mut apps =
                read_file(&self.apps.path).map_err(|mistake| FindError(mistake.to_string()))?;
            let endpoints =
                self.names.iter().find_map(|name| apps.remove(name)).unwrap_or_default();
            let source = {
                let mut read = self.read.lock();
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
