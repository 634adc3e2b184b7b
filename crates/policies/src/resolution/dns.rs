//! Apps under a DNS name that is made of their id: `dns`, `nameformat` and `kubernetes`.

use super::{fields::ComponentFields, mistake::Mistake};
use outrigger_calls::discovery::{AppSources, DnsApps};
use outrigger_kernel::World;
use std::sync::Arc;

/// The default port for other runtimes, as in deployments of Dapr.
const PEER_PORT: u16 = 50_002;
/// The domain of a cluster's services.
const CLUSTER_DOMAIN: &str = "cluster.local";

pub(super) fn by_name(
    fields: &mut ComponentFields,
    world: &Arc<dyn World>,
) -> Result<Arc<dyn AppSources>, Mistake> {
    let name = fields.text("name")?;
    let name = name.map_or_else(|| fields.text("format"), |name| Ok(Some(name)))?;
    let name = name.ok_or(Mistake::Missing("name, such as {id}.apps.example.org"))?;
    let (name, port) = template(&name)?;
    let port_field = fields.port()?;
    let dns = fields.dns(world)?;
    let records = fields.text("records")?.unwrap_or_else(|| "address".to_owned());
    match records.to_ascii_lowercase().as_str() {
        "address" => {
            Ok(Arc::new(DnsApps::hosts(dns, &name, port_field.or(port).unwrap_or(PEER_PORT))))
        }
        "srv" => Ok(Arc::new(DnsApps::services(dns, &name))),
        _ => Err(Mistake::Value { field: "records", expected: "address or srv", given: records }),
    }
}

pub(super) fn cluster(
    fields: &mut ComponentFields,
    world: &Arc<dyn World>,
) -> Result<Arc<dyn AppSources>, Mistake> {
    let domain = fields.text("clusterDomain")?;
    let domain = domain.as_deref().unwrap_or(CLUSTER_DOMAIN).trim_matches('.').to_owned();
    // The trailing dot keeps the pod's DNS search list from being applied.
    let usual = || format!("{{id}}-dapr.{{namespace}}.svc.{domain}.");
    let name = fields.text("template")?.unwrap_or_else(usual);
    let (name, port) = template(&name)?;
    let port_field = fields.port()?;
    let dns = fields.dns(world)?;
    Ok(Arc::new(DnsApps::hosts(dns, &name, port_field.or(port).unwrap_or(PEER_PORT))))
}

/// Parses a name template into the name, with normalised placeholders for id and namespace, and its optional port.
pub(super) fn template(given: &str) -> Result<(String, Option<u16>), Mistake> {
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
            Err(_) => return Err(Mistake::TemplatePort(given.to_owned())),
        },
    };

    let rest = name.replace(DnsApps::ID, "").replace(DnsApps::NAMESPACE, "");
    if rest.contains(['{', '}']) {
        return Err(Mistake::Placeholder(given.to_owned()));
    }
    if !name.contains(DnsApps::ID) {
        return Err(Mistake::SameForAllApps(given.to_owned()));
    }
    Ok((name, port))
}
