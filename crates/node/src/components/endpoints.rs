//! Builds named HTTP endpoints (external services) from their resource documents.

use super::{Builder, references::wanted};
use http::HeaderName;
use outrigger_calls::{
    Base, ClientTls, ConnectionLimits, HttpEndpoint, ServiceLocation, discovery::FixedList,
    header_value,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::EndpointRecords;
use std::{net::IpAddr, sync::Arc};

impl Builder<'_> {
    pub(super) fn add_endpoint(
        &mut self,
        endpoint: &outrigger_resources::HttpEndpoint,
    ) -> Result<(), Failure> {
        self.require_answers(&wanted([], [endpoint]), &endpoint.origin)?;
        let env = |name: &str| self.referred_variable(name);
        let secrets = |store: &str, name: &str, key: &str| {
            self.secret(&endpoint.origin, store, name, key).map_err(|error| error.to_string())
        };
        let name = &endpoint.head.name;
        let wrong = |reason: &dyn std::fmt::Display| {
            Failure::new("OUTR-0015", Exit::Usage, format!("HTTP endpoint {name} cannot be used"))
                .at(&endpoint.origin)
                .why(reason)
        };
        let mut headers = Vec::new();
        let (values, mut issues) = outrigger_resources::resolve_headers(endpoint, &secrets, &env);
        for (header, value) in values {
            let header = HeaderName::try_from(&header).map_err(|error| wrong(&error))?;
            headers.push((header, header_value(&value).map_err(|error| wrong(&error))?));
        }

        let base = Base::parse(&endpoint.base_url).map_err(|error| wrong(&error))?;
        let tls = match &endpoint.client_tls {
            None => None,
            Some(_) => {
                let (texts, more) = outrigger_resources::resolve_tls(endpoint, &secrets, &env);
                issues.extend(more);
                let root = texts.root_ca.as_ref().map(String::as_bytes);
                let identity = texts.identity.as_ref();
                let certificate = identity.map(|(certificate, _)| certificate.as_bytes());
                let key = identity.map(|(_, key)| key.as_bytes());
                let tls = ClientTls::from_pem(root, certificate, key);
                Some(tls.map_err(|error| wrong(&error))?)
            }
        };

        let places = FixedList::parse(&endpoint.addresses.join("\n"));
        let places = places.map_err(|error| wrong(&error))?;
        let outbound = self.node.invoker.outbound();
        let limits = endpoint.connections.map(|limits| ConnectionLimits {
            max: limits.max,
            per_second: limits.per_second,
            age_max: limits.max_age,
            idle_for: limits.idle_for,
        });

        let service = service(&endpoint.records, &base).map_err(|reason| wrong(&reason))?;
        let location = match &service {
            Some(name) => ServiceLocation::Records(name),
            None if places.endpoints().is_empty() => ServiceLocation::Url,
            None => ServiceLocation::Endpoints(places.endpoints()),
        };

        // An endpoint with its own limits or addresses gets its own connection pool.
        let own = limits.is_some() || !matches!(location, ServiceLocation::Url);
        let limits = limits.unwrap_or_default();
        let external = || outbound.external(name, &base, tls.as_ref(), location, limits);
        let own = own.then(external);
        let built = HttpEndpoint { name: name.clone(), base, headers, tls, own };
        let has_credentials =
            !built.headers.is_empty() || built.tls.is_some() || endpoint.base_url.contains('@');

        // Then it is only a name for a URL, which every app could call anyway.
        if !has_credentials && endpoint.head.scopes.is_empty() {
            self.endpoints.push((endpoint.head.clone(), built.clone()));
        }
        self.assembly.built.insert(name.clone(), Arc::new(built));
        self.assembly.built.endpoints.push(name.clone());
        self.report_references(issues)
    }
}

/// The DNS name whose SRV records locate `base`; `None` if SRV records are not used.
fn service(records: &EndpointRecords, base: &Base) -> Result<Option<String>, &'static str> {
    match records {
        EndpointRecords::Address => Ok(None),
        EndpointRecords::Srv(Some(name)) => Ok(Some(name.clone())),
        EndpointRecords::Srv(None) if base.host().parse::<IpAddr>().is_ok() => {
            Err("an IP address has no SRV records; give the DNS name that has them")
        }
        EndpointRecords::Srv(None) => {
            let scheme = if base.https() { "https" } else { "http" };
            Ok(Some(format!("_{scheme}._tcp.{}", base.host())))
        }
    }
}
