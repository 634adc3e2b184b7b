//! `client`: how the agent is reached. What is not set comes from the variables of Consul's own tools, as in its Go client.

use super::fields::{Fields, SettingsError};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::HeaderValue;
use outrigger_calls::{Base, header_value};
use outrigger_command::Environment;
use outrigger_resources::spellings::{self, url::query_value};
use std::{net::SocketAddr, path::PathBuf};

pub(super) const KNOWN: &[&str] =
    &["address", "scheme", "datacenter", "httpAuth", "waitTime", "token", "tokenFile", "tlsConfig"];
const KNOWN_OF_TLS: &[&str] =
    &["address", "caFile", "caPath", "certFile", "keyFile", "insecureSkipVerify"];

const ADDRESS_DEFAULT: &str = "127.0.0.1:8500";

#[derive(Clone, Debug)]
pub(crate) struct ClientSettings {
    pub(crate) base: Base,
    pub(crate) token: Option<Token>,
    /// The value of `Authorization`.
    pub(crate) login: Option<HeaderValue>,
    pub(crate) tls: TlsSettings,
    /// The parameters of every request, each as `name=value`.
    pub(crate) parameters: Vec<String>,
}

/// Where the ACL token comes from.
#[derive(Clone, Debug)]
pub(crate) enum Token {
    Value(HeaderValue),
    File(PathBuf),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TlsSettings {
    pub(crate) server_name: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) ca_folder: Option<PathBuf>,
    pub(crate) certificate_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) is_unchecked: bool,
}

impl ClientSettings {
    pub(super) fn read(
        mut fields: Fields,
        environment: &Environment,
        ignored: &mut Vec<String>,
    ) -> Result<Self, SettingsError> {
        let base = read_base(&mut fields, environment)?;
        let token = read_token(&mut fields, environment)?;
        let of_login = fields.section("httpAuth", &["username", "password"], ignored)?;
        let login = read_login(of_login, environment)?;
        let tls = read_tls(fields.section("tlsConfig", KNOWN_OF_TLS, ignored)?, environment)?;

        let mut parameters = Vec::new();
        for (name, variable) in [("ns", "CONSUL_NAMESPACE"), ("partition", "CONSUL_PARTITION")] {
            if let Some(value) = environment.get(variable) {
                parameters.push(format!("{name}={}", query_value(value)));
            }
        }
        Ok(Self { base, token, login, tls, parameters })
    }
}

/// A header value that `Debug` does not show; `None` if no header can have `text`.
pub(crate) fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = header_value(text.trim()).ok()?;
    value.set_sensitive(true);
    Some(value)
}

pub(super) fn token_value(setting: &str, text: &str) -> Result<HeaderValue, SettingsError> {
    secret(text).ok_or_else(|| SettingsError::invalid(setting, "be one line of text"))
}

fn read_base(fields: &mut Fields, environment: &Environment) -> Result<Base, SettingsError> {
    let configured = fields.text("address")?;
    let (setting, address) = match (&configured, environment.get("CONSUL_HTTP_ADDR")) {
        (Some(address), _) => ("client.address", address.as_str()),
        (None, address) => ("CONSUL_HTTP_ADDR", address.unwrap_or(ADDRESS_DEFAULT)),
    };
    let wants_tls = match fields.text("scheme")?.map(|text| text.to_ascii_lowercase()).as_deref() {
        Some("https") => true,
        Some("http") => false,
        Some(_) => return Err(fields.invalid("scheme", "be http or https")),
        None => switch_variable(environment, "CONSUL_HTTP_SSL")?.unwrap_or(false),
    };

    let invalid = || {
        let rule = "be host:port, or a URL with http or https; Unix sockets are not supported";
        SettingsError::invalid(setting, rule)
    };
    // `http://` does not switch off TLS that was asked for.
    let (has_tls, rest) = match address.trim().split_once("://") {
        None => (wants_tls, address.trim()),
        Some(("http", rest)) => (wants_tls, rest),
        Some(("https", rest)) => (true, rest),
        Some(_) => return Err(invalid()),
    };
    let scheme = if has_tls { "https" } else { "http" };
    Base::parse(&format!("{scheme}://{rest}")).map_err(|_| invalid())
}

fn read_token(
    fields: &mut Fields,
    environment: &Environment,
) -> Result<Option<Token>, SettingsError> {
    if let Some(path) = fields.text("tokenFile")? {
        return Ok(Some(Token::File(path.into())));
    }
    if let Some(text) = fields.text("token")? {
        return Ok(Some(Token::Value(token_value("client.token", &text)?)));
    }
    if let Some(path) = environment.get("CONSUL_HTTP_TOKEN_FILE") {
        return Ok(Some(Token::File(path.into())));
    }
    let Some(text) = environment.get("CONSUL_HTTP_TOKEN") else { return Ok(None) };
    Ok(Some(Token::Value(token_value("CONSUL_HTTP_TOKEN", text)?)))
}

fn read_login(
    mut fields: Fields,
    environment: &Environment,
) -> Result<Option<HeaderValue>, SettingsError> {
    let password = fields.text("password")?.unwrap_or_default();
    let login = match (fields.text("username")?, environment.get("CONSUL_HTTP_AUTH")) {
        (Some(user), _) => format!("{user}:{password}"),
        (None, Some(login)) if login.contains(':') => login.to_owned(),
        (None, Some(user)) => format!("{user}:"),
        (None, None) => return Ok(None),
    };
    Ok(secret(&format!("Basic {}", BASE64_STANDARD.encode(login))))
}

fn read_tls(mut fields: Fields, environment: &Environment) -> Result<TlsSettings, SettingsError> {
    let is_unchecked = fields.switch("insecureSkipVerify")?
        || switch_variable(environment, "CONSUL_HTTP_SSL_VERIFY")? == Some(false);
    let mut text = |name: &str, variable: &str| {
        let configured = fields.text(name)?;
        Ok::<_, SettingsError>(configured.or_else(|| environment.get(variable).map(str::to_owned)))
    };
    let tls = TlsSettings {
        server_name: text("address", "CONSUL_TLS_SERVER_NAME")?.as_deref().map(without_port),
        ca_file: text("caFile", "CONSUL_CACERT")?.map(PathBuf::from),
        ca_folder: text("caPath", "CONSUL_CAPATH")?.map(PathBuf::from),
        certificate_file: text("certFile", "CONSUL_CLIENT_CERT")?.map(PathBuf::from),
        key_file: text("keyFile", "CONSUL_CLIENT_KEY")?.map(PathBuf::from),
        is_unchecked,
    };

    if tls.certificate_file.is_some() != tls.key_file.is_some() {
        return Err(fields.invalid("certFile", "be set together with keyFile"));
    }
    if tls.is_unchecked && tls.certificate_file.is_some() {
        let rule = "not be combined with a client certificate; set caFile and address instead";
        return Err(fields.invalid("insecureSkipVerify", rule));
    }
    Ok(tls)
}

fn without_port(address: &str) -> String {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().to_string();
    }
    match address.split_once(':') {
        // With a second colon, it is an IPv6 address.
        Some((host, port)) if !port.contains(':') => host.to_owned(),
        _ => address.to_owned(),
    }
}

fn switch_variable(environment: &Environment, name: &str) -> Result<Option<bool>, SettingsError> {
    let switch = environment.get(name).map(spellings::switch).transpose();
    switch.map_err(|_| SettingsError::invalid(name, "be true or false"))
}
