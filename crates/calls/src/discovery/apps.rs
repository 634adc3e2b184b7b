//! Discovery sources for apps: a static list, or a DNS name made from the app's id.

use super::{DnsClient, DnsSource, Endpoint, EndpointAddress, FixedList, MergedSources, Source};
use outrigger_kernel::AppName;
use std::{collections::HashMap, fmt, sync::Arc};

/// Provides the discovery source for each app.
pub trait AppSources: fmt::Debug + Send + Sync {
    /// The source for the app `app_id` of `namespace`; `None` when there certainly is none.
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>>;
}

/// Apps with a static list of endpoints.
#[derive(Debug)]
pub struct ListedApps(HashMap<String, Arc<dyn Source>>);

impl ListedApps {
    /// These apps, each as `id.namespace`, or as `id` for any namespace. An endpoint with a host name stands for all of that host's addresses in DNS.
    #[must_use]
    pub fn new(apps: impl IntoIterator<Item = (String, Vec<Endpoint>)>, dns: &DnsClient) -> Self {
        Self(apps.into_iter().map(|(app, endpoints)| (app, listed(endpoints, dns))).collect())
    }
}

/// The source for a list of endpoints: addresses are used as they are, host names are resolved by DNS.
#[must_use]
pub fn listed(endpoints: Vec<Endpoint>, dns: &DnsClient) -> Arc<dyn Source> {
    let (hosts, fixed): (Vec<_>, Vec<_>) = endpoints
        .into_iter()
        .partition(|endpoint| matches!(endpoint.at, EndpointAddress::Host(..)));
    let fixed = Arc::new(FixedList::new(fixed));
    let hosts = hosts.into_iter().take(HOSTS_MAX).filter_map(|endpoint| match &endpoint.at {
        EndpointAddress::Host(host, port) => {
            let source = DnsSource::hosts(dns.clone(), host, *port);
            Some(Arc::new(source.with_weight_and_zone(endpoint.weight, endpoint.zone.clone()))
                as Arc<dyn Source>)
        }
        EndpointAddress::Address(_) => None,
    });

    let mut sources: Vec<Arc<dyn Source>> = hosts.collect();
    if sources.is_empty() {
        return fixed;
    }
    sources.insert(0, fixed);
    Arc::new(MergedSources::new(sources))
}

/// The maximum number of host names in one list; each needs its own lookup.
const HOSTS_MAX: usize = 64;

impl AppSources for ListedApps {
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>> {
        self.0
            .get(&AppName::new(namespace, app_id).address())
            .or_else(|| self.0.get(app_id))
            .cloned()
    }
}

/// Apps that are found in DNS, under a name made from their id.
#[derive(Debug)]
pub struct DnsApps {
    dns: DnsClient,
    template: String,
    port: Option<u16>,
}

impl DnsApps {
    /// The placeholder for the app's id in a template.
    pub const ID: &str = "{id}";
    /// The placeholder for the app's namespace.
    pub const NAMESPACE: &str = "{namespace}";

    /// Apps whose endpoints are the addresses of the host that `template` names, at `port`.
    #[must_use]
    pub fn hosts(dns: DnsClient, template: &str, port: u16) -> Self {
        Self { dns, template: template.to_owned(), port: Some(port) }
    }

    /// Apps whose endpoints are the SRV records of the service that `template` names.
    #[must_use]
    pub fn services(dns: DnsClient, template: &str) -> Self {
        Self { dns, template: template.to_owned(), port: None }
    }
}

impl AppSources for DnsApps {
    fn source(&self, app_id: &str, namespace: &str) -> Option<Arc<dyn Source>> {
        // A dot in an id would name another domain.
        if app_id.contains('.') || namespace.contains('.') {
            return None;
        }
        let name = self.template.replace(Self::ID, app_id).replace(Self::NAMESPACE, namespace);
        Some(Arc::new(match self.port {
            Some(port) => DnsSource::hosts(self.dns.clone(), &name, port),
            None => DnsSource::services(self.dns.clone(), &name),
        }))
    }
}
