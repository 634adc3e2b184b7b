//! [`Services`]: the backends on Kubernetes that have no runtime, as endpoints.

use crate::annotation::{Resolved, Service};
use outrigger_calls::{
    Base, CallError, ConnectionLimits, HttpEndpoint, OutboundClient, ServiceLocation,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Kubernetes chooses a pod for each connection, so only new connections follow the pods of a Service.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(20);

/// The plain Services of a table, with their connections.
#[derive(Debug, Default)]
pub(crate) struct Services(BTreeMap<String, (Service, Arc<HttpEndpoint>)>);

impl Services {
    /// Adds those of one route. One that `previous` has unchanged keeps its connections.
    pub(crate) fn add(
        &mut self,
        route: &Resolved,
        outbound: &OutboundClient,
        previous: Option<&Self>,
    ) -> Result<(), CallError> {
        for (name, service) in &route.services {
            let endpoint = match self.0.get(name).or_else(|| previous?.0.get(name)) {
                Some((known, endpoint)) if known == service => Arc::clone(endpoint),
                _ => Arc::new(service.endpoint(name, outbound)?),
            };
            self.0.insert(name.clone(), (service.clone(), endpoint));
        }
        Ok(())
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Arc<HttpEndpoint>> {
        self.0.values().map(|(_, endpoint)| endpoint)
    }
}

impl Service {
    fn endpoint(&self, name: &str, outbound: &OutboundClient) -> Result<HttpEndpoint, CallError> {
        let base = Base::parse(&self.url)?;
        let limits =
            ConnectionLimits { age_max: Some(CONNECTION_AGE_MAX), ..ConnectionLimits::default() };
        let own = if self.is_http2 {
            outbound.external_http2(name, &base, limits)
        } else {
            outbound.external(name, &base, None, ServiceLocation::Url, limits)
        };
        Ok(HttpEndpoint {
            name: name.to_owned(),
            base,
            headers: Vec::new(),
            tls: None,
            own: Some(own),
        })
    }
}
