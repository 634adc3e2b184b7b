//! Authentication and TLS: `authType` and its settings.

use krafka::auth::{
    AuthConfig, AwsMskIamCredentials, TlsConfig,
    oidc::{ClientCredentials, OidcTokenProvider},
};
use outrigger_resources::{Issue, Settings};
use std::collections::BTreeMap;

/// Reads the settings.
pub(super) fn read(settings: &Settings<'_>) -> Result<AuthConfig, Issue> {
    let kind = match settings.text("authType") {
        Some(kind) => kind.trim().to_ascii_lowercase(),
        // Without `authType`: the older `authRequired` switch, or else the credentials that are present.
        None if settings.switch("authRequired")? == Some(false) => "none".to_owned(),
        None if settings.text("saslPassword").is_some() => "password".to_owned(),
        None if settings.text("clientCert").is_some() => "mtls".to_owned(),
        None => "none".to_owned(),
    };
    let disable_tls = settings.switch("disableTls")?.unwrap_or_default();
    let login = match kind.as_str() {
        "none" => return Ok(AuthConfig::plaintext()),
        "password" => password(settings)?,
        "certificate" => {
            settings.required("caCert")?;
            AuthConfig::ssl(tls(settings)?)
        }
        "mtls" if disable_tls => {
            let wanted = "to be left out, or false: a client certificate needs TLS";
            return Err(settings.malformed("disableTls", wanted));
        }
        "mtls" => AuthConfig::ssl(tls(settings)?),
        "oidc" => AuthConfig::sasl_oauthbearer_provider(oidc(settings)?),
        "awsiam" => aws(settings)?,
        _ => {
            let wanted = "none, password, certificate, mtls, oidc or awsiam";
            return Err(settings.malformed("authType", wanted));
        }
    };
    Ok(if disable_tls { login } else { login.with_tls(tls(settings)?) })
}

fn password(settings: &Settings<'_>) -> Result<AuthConfig, Issue> {
    let user = settings.required("saslUsername")?;
    let password = settings.required("saslPassword")?;
    let mechanism = settings.text("saslMechanism").unwrap_or("PLAIN").to_ascii_uppercase();
    match mechanism.trim_start_matches("SCRAM-").replace('-', "").as_str() {
        "SHA256" => Ok(AuthConfig::sasl_scram_sha256(user, password)),
        "SHA512" => Ok(AuthConfig::sasl_scram_sha512(user, password)),
        "PLAIN" | "PLAINTEXT" => Ok(AuthConfig::sasl_plain(user, password)),
        _ => Err(settings.malformed("saslMechanism", "SHA-256, SHA-512 or PLAIN")),
    }
}

fn tls(settings: &Settings<'_>) -> Result<TlsConfig, Issue> {
    crate::install_crypto_provider();
    let certificates = |name, wanted| {
        let found = settings.text(name).map(unescape_newlines);
        let is_pem = |text: &String| pem::parse_many(text).is_ok_and(|parts| !parts.is_empty());
        match found {
            Some(text) if !is_pem(&text) => Err(settings.malformed(name, wanted)),
            found => Ok(found),
        }
    };
    let config = match certificates("caCert", "a certificate in PEM form")? {
        _ if settings.switch("skipVerify")? == Some(true) => TlsConfig::insecure(),
        Some(trusted) => TlsConfig::new().with_ca_cert_pem(trusted),
        None => TlsConfig::new().with_native_roots(),
    };
    let pair = "a certificate in PEM form, and clientKey its key in PEM form";
    // The key never appears in a message.
    let key = settings.text("clientKey").map(unescape_newlines);
    match (certificates("clientCert", pair)?, key) {
        (None, None) => Ok(config),
        (Some(certificate), Some(key)) if pem::parse(&key).is_ok() => {
            Ok(config.with_client_cert_pem(certificate, key.into_bytes()))
        }
        _ => Err(settings.malformed("clientCert", pair)),
    }
}

/// Replaces literal `\n` in PEM text, as found in environment variables, by line breaks.
fn unescape_newlines(text: &str) -> String {
    text.replace("\\n", "\n")
}

fn oidc(settings: &Settings<'_>) -> Result<OidcTokenProvider, Issue> {
    let endpoint = settings.required("oidcTokenEndpoint")?;
    let (id, secret) = (settings.required("oidcClientID")?, settings.required("oidcClientSecret")?);
    let scopes = settings.text("oidcScopes").unwrap_or("openid").replace(',', " ");
    let mut provider = OidcTokenProvider::builder(endpoint)
        .credentials(ClientCredentials::secret(id, secret))
        .scope(scopes)
        .request_timeout(crate::CONNECT_WITHIN);
    provider = match settings.text("caCert") {
        Some(trusted) => provider.ca_cert_pem(unescape_newlines(trusted)),
        None => provider.native_roots(),
    };
    if let Some(extensions) = settings.text("oidcExtensions") {
        let extensions: BTreeMap<String, String> = serde_json::from_str(extensions)
            .map_err(|_| settings.malformed("oidcExtensions", "a JSON object of strings"))?;
        for (name, value) in extensions {
            provider = provider.sasl_extension(name, value);
        }
    }
    provider
        .build()
        .map_err(|_| settings.malformed("oidcTokenEndpoint", "an address with https://"))
}

fn aws(settings: &Settings<'_>) -> Result<AuthConfig, Issue> {
    let either = |new, old| settings.text(new).or(settings.text(old));
    if either("assumeRoleArn", "awsIamRoleArn").is_some() {
        let wanted = "to be left out: this build signs in with accessKey and secretKey, or with those of the environment";
        return Err(settings.malformed("assumeRoleArn", wanted));
    }
    let region = match either("region", "awsRegion") {
        Some(region) => region.to_owned(),
        None => settings.required("region")?.to_owned(),
    };
    let keys = either("accessKey", "awsAccessKey").zip(either("secretKey", "awsSecretKey"));
    Ok(match keys {
        Some((id, secret)) => {
            let mut credentials = AwsMskIamCredentials::new(id, secret, region);
            if let Some(token) = either("sessionToken", "awsSessionToken") {
                credentials = credentials.with_session_token(token);
            }
            AuthConfig::aws_msk_iam_with_credentials(credentials)
        }
        None => AuthConfig::aws_msk_iam_provider(move || {
            std::future::ready(AwsMskIamCredentials::from_env_with_region(region.clone()))
        }),
    })
}
