//! The settings of the web console.

use crate::{
    Layers,
    listen::{Port, address},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_console::{ConsoleOptions, host_name};
use std::{net::IpAddr, path::PathBuf};

/// Whether, where and how the console is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsoleSettings {
    /// `None` leaves it to the command.
    pub enabled: Option<bool>,
    /// The address to listen on.
    pub address: IpAddr,
    /// The port to listen on.
    pub port: Port,
    /// The files of the certificate chain and of its key.
    pub tls: Option<[PathBuf; 2]>,
    /// What concerns its requests.
    pub options: ConsoleOptions,
}

impl ConsoleSettings {
    pub(crate) fn read(layers: &Layers) -> Result<Self, Failure> {
        let wrong = |key: &str, what: &str, help: &str| {
            Failure::new("OUTR-0001", Exit::Usage, what).at(layers.origin(key)).help(help)
        };
        let tls = match ["console.tls-cert", "console.tls-key"].map(|key| (key, layers.text(key))) {
            [(_, Some(chain)), (_, Some(key))] => Some([chain, key].map(PathBuf::from)),
            [(_, None), (_, None)] => None,
            [(key, Some(_)), _] | [_, (key, _)] => {
                let help = "give both --console-tls-cert and --console-tls-key";
                return Err(wrong(key, "the console needs a certificate and its key", help));
            }
        };

        let key = "console.listen-address";
        let address = address(layers, key, layers.text(key).unwrap_or_default())?;
        let is_behind_proxy = layers.switch("console.behind-proxy");
        if !address.is_loopback() && tls.is_none() && !is_behind_proxy {
            let help = "give --console-tls-cert and --console-tls-key, or --console-behind-proxy if a proxy provides TLS";
            return Err(wrong(
                key,
                "the console's tokens would cross the network unencrypted",
                help,
            ));
        }

        let trace_url = layers.owned("console.trace-url");
        let is_link = |url: &str| {
            ["http://", "https://"].iter().any(|scheme| url.starts_with(scheme))
                && url.contains("{id}")
        };
        if trace_url.as_deref().is_some_and(|url| !is_link(url)) {
            let help = "give an address such as http://localhost:16686/trace/{id}";
            return Err(wrong(
                "console.trace-url",
                "the link to a trace needs http:// or https://, and {id}",
                help,
            ));
        }

        let hosts = layers
            .list("console.hosts")
            .iter()
            .flat_map(|list| list.split(',').map(host_name))
            .collect();
        let port = Port::read(layers, "console.port");
        let enabled = layers.text("console.enabled").map(|_| layers.switch("console.enabled"));
        Ok(Self {
            enabled: enabled.or(port.explicit.then_some(true)),
            address,
            port,
            tls,
            options: ConsoleOptions { hosts, is_behind_proxy, trace_url },
        })
    }
}
