//! [`Ingress`]: the port at which a request has arrived, and what it requires of a connection.

use crate::{
    api::codes,
    client::{CLIENT_CERTIFICATE, Network, is_spelling_of},
    identity::Identity,
    refusal::Refusal,
    table::{Site, Table},
    tls::{self, Tls},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, header};
use outrigger_calls::{header_value, remove_headers};
use outrigger_kernel::World;
use outrigger_server::Client;
use std::{net::SocketAddr, sync::Arc};

/// One address of a gateway, with the routes and certificates that were in force when the request began.
pub(crate) struct Ingress<'a> {
    pub(crate) address: &'a SocketAddr,
    pub(crate) table: &'a Table,
    pub(crate) tls: &'a Tls,
    pub(crate) trusted_proxies: &'a [Network],
}

impl<'a> Ingress<'a> {
    /// Checks the certificate of `client`, and passes it on in `headers`. Returns its holder, if there is a certificate.
    pub(super) fn check_certificate(
        &self,
        client: &Client,
        headers: &mut HeaderMap,
        world: &dyn World,
    ) -> Result<Option<Arc<Identity>>, Refusal> {
        if !self.tls.admits(self.address, &client.certificates, world) {
            let refusal = Refusal::new(
                &codes::MISDIRECTED,
                "the connection has no certificate that is accepted now",
            );
            return Err(refusal.header(header::CONNECTION, "close"));
        }

        // Backends trust the header then, so it must not come from a client at any listener.
        if self.table.named.has_client_certificates {
            remove_headers(headers, |name| is_spelling_of(name, &CLIENT_CERTIFICATE));
        }
        let Some(certificate) = client.certificates.first() else { return Ok(None) };
        if let Ok(encoded) = header_value(format!(":{}:", STANDARD.encode(certificate))) {
            headers.insert(CLIENT_CERTIFICATE, encoded);
        }
        Ok(tls::holder(certificate).map(Arc::new))
    }

    /// The listener for `hostname`. A connection with TLS serves only the listener whose certificate it has got.
    pub(super) fn site(&self, hostname: &str, client: &Client) -> Result<&'a Site, Refusal> {
        let site = self.table.site(self.address, hostname).ok_or_else(Refusal::no_route)?;
        if let Some(tls_name) = &client.tls_name
            && let Some(of_connection) = self.table.site(self.address, tls_name)
            && !Arc::ptr_eq(of_connection, site)
        {
            return Err(Refusal::new(
                &codes::MISDIRECTED,
                "the connection was made for another host",
            ));
        }
        Ok(site)
    }
}
