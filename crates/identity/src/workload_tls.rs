//! The rustls settings of a [`Workload`]. They look up its current certificate and roots for each handshake.

use crate::{
    Identity, Refused, Usage, Workload,
    tls::{ChainCheck, ClientAuth, client, server},
};
use rustls::{
    ClientConfig, ServerConfig, SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::sync::Arc;

impl Workload {
    /// The TLS server configuration of this app. Clients must authenticate as an app of the same trust domain.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn server(self: &Arc<Self>) -> Result<Arc<ServerConfig>, Refused> {
        let workload = Arc::clone(self);
        let check: ChainCheck = Box::new(move |chain| {
            workload.current().trust.app(chain, Usage::Client, workload.now()).map(drop)
        });
        server(Arc::clone(self) as _, ClientAuth::Required, check)
    }

    /// The TLS client configuration for calls from this app to the app `app_id` of `namespace`.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn calling(
        self: &Arc<Self>,
        namespace: &str,
        app_id: &str,
    ) -> Result<ClientConfig, Refused> {
        let workload = Arc::clone(self);
        let namespace = namespace.to_owned();
        let app_id = app_id.to_owned();
        let check: ChainCheck = Box::new(move |chain| {
            let current = workload.current();
            let trust = &current.trust;
            let identity = trust.app(chain, Usage::Server, workload.now())?;
            if identity.is_app(&namespace, &app_id) {
                return Ok(());
            }
            let expected = Identity::new(trust.trust_domain(), &namespace, &app_id)?.to_string();
            Err(Refused::OtherIdentity { expected, found: identity.to_string() })
        });
        client(Some(Arc::clone(self) as _), check)
    }

    /// The TLS client configuration for calls from this app to the authority of its trust domain.
    ///
    /// # Errors
    /// None with the built-in crypto provider.
    pub fn renewing(self: &Arc<Self>) -> Result<ClientConfig, Refused> {
        let workload = Arc::clone(self);
        let check: ChainCheck =
            Box::new(move |chain| workload.current().trust.authority(chain, workload.now()));
        client(Some(Arc::clone(self) as _), check)
    }
}

impl ResolvesServerCert for Workload {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }
}

impl ResolvesClientCert for Workload {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
