//! The metadata keys of every component type that is served: those that Dapr documents, and ours.
//!
//! Each connector has a file of tables here. The check at the start ([`keys`]) and the reference page ([`page`]) follow
//! from them. The tables do not depend on Cargo features, since the embedded store can serve a type without its connector.

mod blocks;
mod cassandra;
mod kafka;
mod local;
mod nats;
mod postgres;
mod rabbitmq;
mod redis;
mod services;
#[cfg(test)]
mod tests;

use outrigger_resources::{MetadataKey, MetadataKeys, Support};

/// All tables. Of two rows for one key of a type, the first counts.
const TABLES: &[&[Table]] = &[
    redis::TABLES,
    postgres::TABLES,
    cassandra::TABLES,
    kafka::TABLES,
    nats::TABLES,
    rabbitmq::TABLES,
    services::TABLES,
    local::TABLES,
    blocks::TABLES,
];

/// Keys that some types have in common.
struct Table {
    title: &'static str,
    /// The types, separated by blanks: `state.redis`, `state.postgresql/v2` for one version, `state.*` for a whole block.
    types: &'static str,
    keys: &'static [MetadataKey],
}

/// What serves a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    /// The implementation of its type.
    Connector,
    /// The embedded store, whatever the type.
    Embedded,
    /// A pluggable component, which has keys of its own.
    Pluggable,
}

/// The keys of a component of this type and version.
#[must_use]
pub fn keys(type_name: &str, version: &str, served: ServedBy) -> MetadataKeys {
    let is_replaced = served == ServedBy::Embedded && crate::has_connector(type_name);
    let mut keys = MetadataKeys::default();
    for table in TABLES.iter().copied().flatten() {
        let is_own = table.names(type_name, Some(version)) && served != ServedBy::Pluggable;
        if !is_own && !table.covers_block_of(type_name) {
            continue;
        }
        keys.is_complete |= is_own;
        keys.keys.extend(table.keys.iter().map(|key| match key.support {
            Support::Embedded if served == ServedBy::Embedded => used(key.names, key.about),
            // A notice says that the whole system is not used.
            _ if is_own && is_replaced => MetadataKey { support: Support::Needless, ..*key },
            _ => *key,
        }));
    }
    keys
}

/// The tables of a type, which may end in a version such as `/v2`, in Markdown, or all tables. `None` for a type that has no table of its own.
#[must_use]
pub fn page(type_name: Option<&str>) -> Option<String> {
    let tables = || TABLES.iter().copied().flatten();
    let Some(type_name) = type_name else { return Some(tables().map(Table::render).collect()) };
    let (type_name, version) = type_name
        .split_once('/')
        .map_or((type_name, None), |(name, version)| (name, Some(version)));
    tables().find(|table| table.names(type_name, version))?;
    let relevant =
        tables().filter(|one| one.names(type_name, version) || one.covers_block_of(type_name));
    Some(relevant.map(Table::render).collect())
}

impl Table {
    /// Whether it names the type itself; in `version`, if one is given.
    fn names(&self, type_name: &str, version: Option<&str>) -> bool {
        // Every version but `v2` is served as `v1`.
        let version = version.map(|version| if version == "v2" { "v2" } else { "v1" });
        self.types.split(' ').any(|listed| {
            let (listed, only) =
                listed.split_once('/').map_or((listed, None), |(k, v)| (k, Some(v)));
            listed.eq_ignore_ascii_case(type_name)
                && only.zip(version).is_none_or(|(only, version)| only == version)
        })
    }

    fn covers_block_of(&self, type_name: &str) -> bool {
        let mut blocks = self.types.split(' ').filter_map(|listed| listed.strip_suffix('*'));
        blocks.any(|block| type_name.to_ascii_lowercase().starts_with(block))
    }

    fn render(&self) -> String {
        let code = |words: &str| format!("`{}`", words.replace(' ', "`, `"));
        let mut text = format!("## {}\n\n{}\n\n", self.title, code(self.types));
        if self.keys.is_empty() {
            return text + "These have only the keys of their block.\n\n";
        }

        text.push_str("| key | is | meaning or reason |\n|---|---|---|\n");
        for key in self.keys {
            let support = match key.support {
                Support::Used => "used",
                Support::Embedded => "used by the embedded store",
                Support::NoEffect | Support::Needless => "without effect",
                Support::Refused => "refused",
            };
            text.push_str(&format!("| {} | {support} | {} |\n", code(key.names), key.about));
        }
        text + "\n"
    }
}

/// Keys that are used, and what they do.
const fn used(names: &'static str, meaning: &'static str) -> MetadataKey {
    MetadataKey::new(names, Support::Used, meaning)
}

/// Keys without effect, and why.
const fn no_effect(names: &'static str, why: &'static str) -> MetadataKey {
    MetadataKey::new(names, Support::NoEffect, why)
}

/// Keys that fail the start, and why.
const fn refused(names: &'static str, why: &'static str) -> MetadataKey {
    MetadataKey::new(names, Support::Refused, why)
}

/// The credentials that Dapr documents for every type that can sign in to Azure.
const AZURE_LOGIN: MetadataKey = no_effect(
    "azureTenantId azureClientId azureClientSecret azureCertificate azureCertificateFile azureCertificatePassword \
     azureEnvironment azureAuthMethods",
    "this build does not sign in with Entra ID",
);

/// The credentials that Dapr documents for every type that can sign in to AWS.
const AWS_LOGIN: MetadataKey = no_effect(
    "region accessKey secretKey sessionToken assumeRoleArn sessionName trustAnchorArn trustProfileArn awsRegion \
     awsAccessKey awsSecretKey",
    "this build does not sign in with AWS IAM",
);
