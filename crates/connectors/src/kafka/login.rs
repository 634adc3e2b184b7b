//! Authentication and TLS: `authType` and its settings.

use super::{
    certificates::{SYSTEM_AUTHORITIES, authorities, canonical_pem},
    token::Tokens,
};
use crate::ConnectorContext;
use outrigger_resources::{Issue, Settings};
use rdkafka::ClientConfig;
use std::sync::Arc;

/// How clients connect.
#[derive(Default)]
pub(super) struct Login {
    /// Properties of librdkafka.
    properties: Vec<(&'static str, String)>,
    /// Whether the brokers' certificates are checked against [`SYSTEM_AUTHORITIES`].
    trusts_system: bool,
    /// The source of tokens, for a login that needs them.
    pub(super) tokens: Option<Arc<Tokens>>,
}

impl Login {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let kind = match settings.text("authType") {
            Some(kind) => kind.trim().to_ascii_lowercase(),
            // Without `authType`: the older `authRequired` switch, or else the credentials that are present.
            None if settings.switch("authRequired")? == Some(false) => "none".to_owned(),
            None if settings.text("saslPassword").is_some() => "password".to_owned(),
            None if settings.text("clientCert").is_some() => "mtls".to_owned(),
            None => "none".to_owned(),
        };

        let disable_tls = settings.switch("disableTls")?.unwrap_or_default();
        let mut login = Self::default();
        let has_sasl = !matches!(kind.as_str(), "certificate" | "mtls");

        match kind.as_str() {
            "none" => return Ok(login),
            "password" => login.password(settings)?,
            "certificate" => drop(settings.required("caCert")?),
            "mtls" if disable_tls => {
                let wanted = "to be left out, or false: a client certificate needs TLS";
                return Err(settings.malformed("disableTls", wanted));
            }
            "mtls" => {}
            "oidc" => login.tokens = Some(Tokens::oidc(settings, context)?),
            "awsiam" => login.tokens = Some(Tokens::aws(settings, context)?),
            _ => {
                let wanted = "none, password, certificate, mtls, oidc or awsiam";
                return Err(settings.malformed("authType", wanted));
            }
        }

        if login.tokens.is_some() {
            login.set("sasl.mechanism", "OAUTHBEARER");
        }
        if has_sasl && disable_tls && kind != "awsiam" {
            login.set("security.protocol", "sasl_plaintext");
        } else {
            login.set("security.protocol", if has_sasl { "sasl_ssl" } else { "ssl" });
            login.tls(settings)?;
        }
        Ok(login)
    }

    pub(super) fn apply(&self, config: &mut ClientConfig) {
        for (name, value) in &self.properties {
            config.set(*name, value);
        }
        if self.trusts_system && !SYSTEM_AUTHORITIES.is_empty() {
            config.set("ssl.ca.pem", &*SYSTEM_AUTHORITIES);
        }
    }

    fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.properties.push((name, value.into()));
    }

    fn password(&mut self, settings: &Settings<'_>) -> Result<(), Issue> {
        self.set("sasl.username", settings.required("saslUsername")?);
        self.set("sasl.password", settings.required("saslPassword")?);
        let mechanism = settings.text("saslMechanism").unwrap_or("PLAIN").to_ascii_uppercase();
        let mechanism = match mechanism.trim_start_matches("SCRAM-").replace('-', "").as_str() {
            "SHA256" => "SCRAM-SHA-256",
            "SHA512" => "SCRAM-SHA-512",
            "PLAIN" | "PLAINTEXT" => "PLAIN",
            _ => return Err(settings.malformed("saslMechanism", "SHA-256, SHA-512 or PLAIN")),
        };
        self.set("sasl.mechanism", mechanism);
        Ok(())
    }

    fn tls(&mut self, settings: &Settings<'_>) -> Result<(), Issue> {
        match authorities(settings)? {
            _ if settings.switch("skipVerify")? == Some(true) => {
                self.set("enable.ssl.certificate.verification", "false");
                self.set("ssl.endpoint.identification.algorithm", "none");
            }
            Some(trusted) => self.set("ssl.ca.pem", trusted),
            None => self.trusts_system = true,
        }

        // The key never appears in a message.
        match ["clientCert", "clientKey"].map(|name| settings.text(name).map(canonical_pem)) {
            [None, None] => {}
            [Some(Some(certificate)), Some(Some(key))] => {
                self.set("ssl.certificate.pem", certificate);
                self.set("ssl.key.pem", key);
            }
            _ => {
                let wanted = "a certificate in PEM form, and clientKey its key in PEM form";
                return Err(settings.malformed("clientCert", wanted));
            }
        }
        Ok(())
    }
}
