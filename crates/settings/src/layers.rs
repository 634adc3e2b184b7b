//! [`Layers`]: the raw text of every setting by its key, checked against the catalogue, and with its origin.

use crate::{
    catalogue::{CATALOGUE, Setting, row},
    origin::Origin,
    scalar::Expected,
    typos::NearMiss,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::spellings;
use std::{collections::BTreeMap, time::Duration};

/// A raw value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value; more than one only for lists.
    pub values: Vec<String>,
    /// The source of the value.
    pub origin: Origin,
}

/// Raw values by key, stronger layers over weaker ones, and the defaults of the catalogue under all of them.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    entries: BTreeMap<&'static str, Entry>,
    /// Misspelt variables of secrets. They are judged once all layers are there, as a later one may set the secret.
    pub(crate) typos: Vec<NearMiss>,
}

impl Layers {
    /// Validates `values` and sets `setting` to them, replacing an earlier value.
    ///
    /// # Errors
    /// When a value does not fit the setting; the failure names the origin.
    pub fn set(
        &mut self,
        setting: &'static Setting,
        mut values: Vec<String>,
        origin: Origin,
    ) -> Result<(), Failure> {
        for value in &mut values {
            if opens_when_empty(setting)
                && matches!(origin, Origin::Flag(_))
                && value.trim().is_empty()
            {
                return Err(Failure::new(
                    "OUTR-0001",
                    Exit::Usage,
                    format!("--{} is empty", setting.flag),
                )
                .at(&origin)
                .help("give it a value, or leave the flag out; a shell variable may be unset"));
            }

            if let Some(replacement) = setting.special(value) {
                replacement.clone_into(value);
                continue;
            }
            setting
                .check(value)
                .map_err(|reason| invalid_value(setting, value, &origin, &reason))?;
            if let Some(word) = setting.word(value) {
                word.clone_into(value);
            }
        }
        self.entries.insert(setting.key, Entry { values, origin });
        Ok(())
    }

    /// Refuses a secret that is not set because its variable is misspelt.
    pub(crate) fn check_secrets(&self) -> Result<(), Failure> {
        match self.typos.iter().find(|typo| !self.is_set(typo.setting.key)) {
            Some(typo) => Err(typo.refusal()),
            None => Ok(()),
        }
    }

    /// Removes the value of `key`, whatever has set it.
    pub fn unset(&mut self, key: &str) {
        self.entries.remove(row(key).key);
    }

    /// Removes the values of `keys` that flags have set; returns the names of those flags.
    pub fn drop_flags(&mut self, keys: &[&str]) -> Vec<String> {
        let mut dropped = Vec::new();
        self.entries.retain(|key, entry| match &entry.origin {
            Origin::Flag(flag) if keys.contains(key) => {
                dropped.push(flag.clone());
                false
            }
            _ => true,
        });
        dropped
    }

    /// Applies the defaults of `daprd`: unset listen addresses become all interfaces.
    pub fn as_daprd(&mut self) {
        const EVERYWHERE: &str = "0.0.0.0";
        for (key, values) in [
            ("listen-addresses", &[EVERYWHERE, "::"][..]),
            ("http.public-listen-address", &[EVERYWHERE]),
            ("metrics.listen-address", &[EVERYWHERE]),
            ("peer.listen-address", &[EVERYWHERE]),
        ] {
            self.entries.entry(key).or_insert_with(|| Entry {
                values: values.iter().map(|value| (*value).to_owned()).collect(),
                origin: Origin::Program("daprd"),
            });
        }
    }

    /// The value and source of `key`, if it was set.
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Whether `key` was set explicitly.
    pub fn is_set(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Settings that were set and have no effect in this build.
    pub fn without_effect(&self) -> Vec<(&'static Setting, &Entry)> {
        let rows = CATALOGUE.iter().filter(|setting| setting.inert);
        rows.filter_map(|setting| Some((setting, self.entries.get(setting.key)?))).collect()
    }

    /// The text of `key`; empty counts as unset.
    pub fn text(&self, key: &str) -> Option<&str> {
        let value = self.entries.get(key).and_then(|entry| entry.values.last());
        value.map(String::as_str).filter(|text| !text.is_empty()).or(row(key).default)
    }

    /// The text of `key` as an owned string.
    pub(crate) fn owned(&self, key: &str) -> Option<String> {
        self.text(key).map(ToOwned::to_owned)
    }

    /// The values of a list.
    pub fn list(&self, key: &str) -> Vec<String> {
        let default = || row(key).default.iter().map(|text| (*text).to_owned()).collect();
        self.entries.get(key).map_or_else(default, |entry| entry.values.clone())
    }

    /// The switch `key`; unset is off.
    pub fn switch(&self, key: &str) -> bool {
        self.text(key).and_then(|text| spellings::switch(text).ok()).unwrap_or_default()
    }

    /// The port `key`; unset, zero and negative are `None`.
    pub fn port(&self, key: &str) -> Option<u16> {
        let number = spellings::whole(self.text(key)?).ok()?;
        u16::try_from(number).ok().filter(|port| *port != 0)
    }

    /// The number `key`.
    pub fn number(&self, key: &str) -> Option<i64> {
        spellings::whole(self.text(key)?).ok()
    }

    /// The size `key` in bytes.
    pub fn bytes(&self, key: &str) -> Option<u64> {
        spellings::size(self.text(key)?).ok()
    }

    /// The duration `key`.
    pub fn duration(&self, key: &str) -> Option<Duration> {
        row(key).duration(self.text(key)?).ok()
    }

    /// The origin of `key`, for messages.
    pub fn origin(&self, key: &str) -> String {
        self.entries
            .get(key)
            .map_or_else(|| format!("setting {key}"), |entry| entry.origin.to_string())
    }
}

/// Whether `setting` is a token without which an API is open. Scripts pass the other secrets empty on purpose, as `--join` on
/// the first node.
fn opens_when_empty(setting: &Setting) -> bool {
    setting.secret && (setting.key.starts_with("api.") || setting.key.starts_with("app."))
}

fn invalid_value(setting: &Setting, value: &str, origin: &Origin, reason: &Expected) -> Failure {
    let shown = if setting.secret { "(hidden)" } else { value };
    Failure::new("OUTR-0001", Exit::Usage, format!("{} cannot be {shown:?}: {reason}", setting.key))
        .at(origin)
        .help(format!("--{}: {}", setting.flag, setting.help))
}

#[cfg(test)]
mod tests {
    use super::{CATALOGUE, Expected, Layers, Origin, row};
    use std::time::Duration;

    #[test]
    fn defaults_fit_their_own_settings() {
        for setting in CATALOGUE {
            assert_eq!(setting.default.map_or(Ok(()), |text| setting.check(text)), Ok(()));
        }
        let layers = Layers::default();
        assert_eq!(layers.port("http.port"), Some(3500));
        assert_eq!(layers.duration("shutdown.grace"), Some(Duration::from_secs(5)));
        assert_eq!(layers.duration("app.health.timeout"), Some(Duration::from_millis(500)));
        assert_eq!(layers.bytes("limits.body-size"), Some(4 << 20));
        assert_eq!(layers.number("app.max-concurrency"), Some(-1));
    }

    #[test]
    fn a_wrong_value_names_its_origin() {
        let mut layers = Layers::default();
        let origin = Origin::Flag("dapr-http-port".into());
        let failure = layers.set(row("http.port"), vec!["35x".into()], origin).unwrap_err();
        let text = failure.to_string();
        assert!(text.contains("flag --dapr-http-port") && text.contains("35x"), "{text}");
        assert_eq!(layers.port("http.port"), Some(3500));
    }

    #[test]
    fn daprd_defaults_apply_only_to_unset_keys() {
        let mut layers = Layers::default();
        let mut set = |key, value: &str| {
            layers.set(row(key), vec![value.to_owned()], Origin::Flag("x".into())).unwrap();
        };
        set("api.allowed-origins", "*");
        set("metrics.listen-address", "127.0.0.1");
        layers.as_daprd();
        assert_eq!(layers.list("listen-addresses"), ["0.0.0.0", "::"]);
        assert_eq!(layers.text("metrics.listen-address"), Some("127.0.0.1"));
        assert_eq!(layers.text("api.allowed-origins"), Some("*"));
        assert_eq!(Layers::default().list("listen-addresses"), ["127.0.0.1"]);
    }

    #[test]
    fn a_wrong_secret_is_not_shown() {
        let failure = super::invalid_value(
            row("api.token"),
            "s3cret",
            &Origin::Flag("x".into()),
            &Expected::Number,
        );
        assert!(!failure.to_string().contains("s3cret"));
    }
}
