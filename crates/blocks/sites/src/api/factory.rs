//! Builds the store of a component of the type `state.replicated`.

use crate::{Network, ReplicatedComponent, Session, Site, SiteSettings};
use outrigger_command::failure::Failure;
use outrigger_resources::{Issue, Settings, spellings};
use outrigger_server::factory::{Assembly, Backend, Spec, items};
use outrigger_state::{AnyStore, Encryption, api::factory::StoreType};
use rustls::{ClientConfig, ServerConfig};
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

const PEERS_MAX: usize = 7;
const SECRET_BYTES_MIN: usize = 16;
const KEEP_LOG: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The runtime's mutual TLS between those who know a secret.
#[derive(Clone, Copy, Debug)]
pub struct SecretTls {
    /// The name in its certificates.
    pub server_name: &'static str,
    /// Makes the settings of both ends from the current secret and the previous one.
    pub configs: fn(String, Option<String>) -> io::Result<Configs>,
}

type Configs = (ClientConfig, ServerConfig);

fn is_name(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text != "any"
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

pub(crate) struct ReplicatedType;

impl StoreType for ReplicatedType {
    const TYPES: &'static [&'static str] = &["state.replicated"];

    fn open(
        assembly: &mut Assembly<'_>,
        spec: &Spec<'_>,
        prefix: String,
        encryption: &Encryption,
    ) -> Result<AnyStore, Failure> {
        let Spec { name, ref settings, .. } = *spec;
        let site = Some(settings.required("site")?.trim()).filter(|name| is_name(name));
        let site = site
            .ok_or_else(|| settings.malformed("site", "a name of letters, digits and hyphens"))?;
        let (peers, network) = peers(settings, site, assembly.service()?)?;
        let keeps_siblings = match settings
            .text("conflicts")
            .map(|text| text.trim().to_ascii_lowercase())
            .as_deref()
        {
            None | Some("last-write-wins") => false,
            Some("siblings") => true,
            Some(_) => {
                return Err(settings.malformed("conflicts", "last-write-wins or siblings").into());
            }
        };

        let writer =
            settings.text("writer").map(str::trim).filter(|name| !name.eq_ignore_ascii_case("any"));
        if writer.is_some_and(|name| !is_name(name)) {
            return Err(settings.malformed("writer", "any, or the name of a site").into());
        }

        let keep_log = settings
            .text("keepLog")
            .map_or(Ok(KEEP_LOG), spellings::duration)
            .ok()
            .filter(|duration| (1..=366 * 86_400).contains(&duration.as_secs()));
        let topic = settings.text("conflictTopic").map(|text| {
            let parts = text
                .trim()
                .split_once('/')
                .filter(|(broker, topic)| !broker.is_empty() && !topic.is_empty());
            parts
                .map(|(broker, topic)| (broker.to_owned(), topic.to_owned()))
                .ok_or_else(|| settings.malformed("conflictTopic", "BROKER/TOPIC"))
        });

        let site_settings = SiteSettings {
            store: name.to_owned(),
            site: site.to_owned(),
            peers,
            keeps_siblings,
            writer: writer.map(str::to_owned),
            keep_log: keep_log.ok_or_else(|| {
                settings.malformed("keepLog", "a duration such as 7d, from a second to a year")
            })?,
            encryption: encryption.clone(),
        };

        let site = Site::new(assembly.runtime.space(Backend::Engine)?, site_settings);
        if let Some(is_set) = settings.switch("encryptedOnly")? {
            site.is_encrypted_only.get_or_init(|| is_set);
        }

        let component = ReplicatedComponent::new(
            Arc::clone(&site),
            network,
            (prefix, topic.transpose()?),
            settings.whole(),
        );
        assembly.built.insert(name.to_owned(), Arc::new(component));
        Ok(AnyStore::External(Arc::new(Session::new(site, ""))))
    }
}

/// The names of the other sites, and how to reach them.
fn peers(
    settings: &Settings<'_>,
    site: &str,
    tls: &SecretTls,
) -> Result<(Vec<String>, Network), Issue> {
    let mut peers = listed_peers(settings.text("peers").unwrap_or_default()).ok_or_else(|| {
        settings.malformed("peers", "commas between the sites, and one address for each")
    })?;

    // All sites may have one list, with themselves in it.
    peers.remove(site);
    let is_address = |at: &str| {
        at.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
        })
    };
    if peers.len() > PEERS_MAX
        || !peers.iter().all(|(name, at)| is_name(name) && at.is_none_or(is_address))
    {
        return Err(settings.malformed("peers", "up to seven of NAME=HOST:PORT or NAME"));
    }

    let addresses =
        peers.iter().filter_map(|(name, at)| Some(((*name).to_owned(), (*at)?.to_owned())));
    let network = network(settings, addresses.collect(), tls)?;
    if let Some((name, _)) = peers.iter().find(|(_, at)| at.is_none() && network.listen.is_none()) {
        return Err(settings.unusable(
            "peers",
            &format!("{name} has no address, and this site has no setting listen"),
        ));
    }
    Ok((peers.into_keys().map(str::to_owned).collect(), network))
}

/// The sites of the setting `peers` with their addresses; `None` if a site or an address would be lost.
fn listed_peers(text: &str) -> Option<BTreeMap<&str, Option<&str>>> {
    let mut peers = BTreeMap::new();
    for item in items(text) {
        let (name, address) =
            item.split_once('=').map_or((item, None), |(name, at)| (name.trim(), Some(at.trim())));
        let lacks_comma = address.is_some_and(|address| address.contains([' ', ';', '=']));
        let replaced = peers.insert(name, address).flatten();
        if lacks_comma || (replaced.is_some() && replaced != address) {
            return None;
        }
    }
    Some(peers)
}

fn network(
    settings: &Settings<'_>,
    addresses: Vec<(String, String)>,
    tls: &SecretTls,
) -> Result<Network, Issue> {
    // With this before it, the secret of a store is never that of a cluster.
    let secret = |name, text: &str| match text.trim() {
        text if text.len() >= SECRET_BYTES_MIN => Ok(format!("sites\n{text}")),
        _ => Err(settings
            .unusable(name, "it has fewer than 16 characters; make one with openssl rand -hex 32")),
    };
    let previous =
        settings.text("previousSecret").map(|text| secret("previousSecret", text)).transpose()?;
    let current = secret("secret", settings.required("secret")?)?;
    let (client, server) = (tls.configs)(current, previous)
        .map_err(|error| settings.unusable("secret", &error.to_string()))?;
    let name = tls
        .server_name
        .try_into()
        .map_err(|_| settings.unusable("secret", "the name in its certificates is invalid"))?;
    let listen = settings
        .text("listen")
        .map(|text| text.trim().replace("localhost", "127.0.0.1").parse())
        .transpose();
    let listen = listen.map_err(|_| {
        settings.malformed("listen", "an address and a port, such as 0.0.0.0:50003")
    })?;
    Ok(Network { listen, addresses, client: (Arc::new(client), name), server: Arc::new(server) })
}

#[cfg(test)]
mod tests {
    use super::listed_peers;

    #[test]
    fn peers_need_commas_and_one_address_each() {
        for slip in ["eu=a:1; us=b:1", "eu=a:1 us=b:1", "eu=a:1, eu=b:1", "eu=a:1, eu"] {
            assert_eq!(listed_peers(slip), None, "{slip}");
        }
        assert_eq!(listed_peers("eu = a:1, us=[::1]:2\nap, eu=a:1").unwrap().len(), 3);
    }
}
