//! The encryption keys of a state store, from its component.

use super::{Builder, backend::Backend};
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, Settings, ValueSource};
use outrigger_state::{Encryption, EncryptionKey, api::StateComponent};

/// The settings with the keys: the primary one, and the secondary one.
const KEY_SETTINGS: [&str; 2] = ["primaryEncryptionKey", "secondaryEncryptionKey"];

/// Whether the setting `name` holds a key.
pub(crate) fn is_key_setting(name: &str) -> bool {
    KEY_SETTINGS.iter().any(|setting| setting.eq_ignore_ascii_case(name))
}

impl Builder<'_> {
    /// How the values of the state store `component` are encrypted.
    pub(super) fn encryption(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        backend: Backend,
    ) -> Result<Encryption, Failure> {
        let [primary, secondary] = KEY_SETTINGS.map(|name| self.key(component, settings, name));
        let (primary, secondary) = (primary?, secondary?);
        let name = &component.head.name;
        let before = self.previous.and_then(|previous| previous.of::<StateComponent>().get(name));
        let was_encrypted = before.is_some_and(|store| store.encryption.primary.is_some());
        let has_entry = component.entry(KEY_SETTINGS[0]).is_some();
        if was_encrypted && !has_entry && secondary.is_none() {
            self.notices.push(format!(
                "{name} has lost its encryption keys: it cannot read its values, and writes unencrypted ones"
            ));
        }
        if primary.is_none() && secondary.is_none() && has_entry {
            self.notices.push(format!(
                "the primaryEncryptionKey of {name} is empty: its values are stored unencrypted"
            ));
        }
        if primary.is_none() && secondary.is_some() {
            self.notices.push(format!(
                "{name} has no primaryEncryptionKey: it reads encrypted values, and writes unencrypted ones"
            ));
        }
        Ok(Encryption { primary, secondary, is_external: backend == Backend::External })
    }

    fn key(
        &self,
        component: &Component,
        settings: &Settings<'_>,
        setting: &'static str,
    ) -> Result<Option<EncryptionKey>, Failure> {
        let (text, entry) = (settings.text(setting), component.entry(setting));
        let Some(entry) = entry else { return Ok(None) };
        // Stored values name their key, as in Dapr by the name of its secret.
        let name = match &entry.value {
            ValueSource::Literal(_) if text.is_none() => return Ok(None),
            ValueSource::Literal(_) => "inline",
            ValueSource::Secret { name, .. } | ValueSource::Env(name) => name,
        };
        // For other settings a reference that leads nowhere is a warning. Here it would store plain text.
        let Some(text) = text else {
            let warning = self.issues.iter().find(|issue| issue.origin == entry.origin);
            let why = warning.map_or("the secret or variable is empty", |issue| &issue.message);
            return Err(settings.unusable(setting, why).into());
        };
        let why = "a key is 32, 48 or 64 hexadecimal digits, as `openssl rand -hex 32` prints them";
        let key = EncryptionKey::from_hex(name, text.trim());
        key.map(Some).ok_or_else(|| settings.unusable(setting, why).into())
    }
}
