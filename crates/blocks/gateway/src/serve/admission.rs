//! Whether the client of a request is let in: its certificate, and the policies of its rule.

use super::Exchange;
use crate::{
    Gateway,
    api::codes,
    client::{CLIENT_CERTIFICATE, is_spelling_of},
    compression,
    refusal::Refusal,
    rule::Rule,
    tls,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use outrigger_server::{Client, fresh_id, http::Reply};
use std::{net::SocketAddr, ops::ControlFlow, sync::Arc};

/// The longest id of a request that is taken from a proxy.
const REQUEST_ID_BYTES_MAX: usize = 200;

impl Exchange<'_> {
    pub(super) fn check_certificate(
        &mut self,
        gateway: &Gateway,
        port: &SocketAddr,
        client: &Client,
        headers: &mut HeaderMap,
    ) -> Result<(), Refusal> {
        if !gateway.tls.admits(port, &client.certificates, &*self.host.world) {
            let refusal = Refusal::new(
                &codes::MISDIRECTED,
                "the connection has no certificate that is accepted now",
            );
            return Err(refusal.header(header::CONNECTION, "close"));
        }
        if gateway.table.named.has_client_certificates {
            outrigger_calls::remove_headers(headers, |name| {
                is_spelling_of(name, &CLIENT_CERTIFICATE)
            });
        }
        if let Some(certificate) = client.certificates.first() {
            self.visitor.certified = tls::holder(certificate).map(Arc::new);
            headers.extend(
                HeaderValue::try_from(format!(":{}:", STANDARD.encode(certificate)))
                    .map(|it| (CLIENT_CERTIFICATE, it)),
            );
        }
        Ok(())
    }

    /// Passes the policies of `rule`, and tells the backend who the client is.
    pub(super) async fn admit(
        &mut self,
        rule: &Rule,
        head: &mut Parts,
    ) -> Result<ControlFlow<Reply>, Refusal> {
        if let Some(name) = rule.policies.iter().find_map(|it| it.request_id.clone()) {
            let is_usable = |id: &HeaderValue| {
                self.visitor.sender.is_proxied && (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())
            };
            let id = head
                .headers
                .remove(&name)
                .filter(is_usable)
                .or_else(|| fresh_id(&*self.host.world).try_into().ok());
            self.request_id = id.map(|id| (name, id));
            head.headers.extend(self.request_id.clone());
        }
        for policy in &rule.policies {
            if let ControlFlow::Break(reply) =
                policy.admit(self.host, head, &mut self.visitor).await?
            {
                return Ok(ControlFlow::Break(reply));
            }
        }
        if rule.policies.iter().any(|it| it.options.compression.is_some()) {
            self.compression = compression::Wishes::take(&mut head.headers);
        }
        if let Some(identity) = self.visitor.identity() {
            identity.write_to(&mut head.headers);
        }
        Ok(ControlFlow::Continue(()))
    }
}
