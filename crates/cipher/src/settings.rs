//! The entries with which a component names its encryption keys.

use crate::EncryptionKey;
use outrigger_resources::{Component, Issue, Settings, ValueSource};

/// The settings with the keys: the primary one, and the secondary one.
pub const KEY_SETTINGS: [&str; 2] = ["primaryEncryptionKey", "secondaryEncryptionKey"];
/// The setting with which a component without a primary key may write where data is encrypted.
pub const ALLOW_UNENCRYPTED: &str = "allowUnencrypted";

/// Whether the setting `name` holds a key.
#[must_use]
pub fn is_key_setting(name: &str) -> bool {
    KEY_SETTINGS.iter().any(|setting| setting.eq_ignore_ascii_case(name))
}

/// The primary and the secondary key of `component`.
///
/// # Errors
/// If a key is malformed, or the component has both a primary key and [`ALLOW_UNENCRYPTED`].
pub fn keys(
    component: &Component,
    settings: &Settings<'_>,
) -> Result<[Option<EncryptionKey>; 2], Issue> {
    let [primary, secondary] = KEY_SETTINGS.map(|setting| {
        // Both settings are declared as protections, so a key that was lost on its way here has been refused.
        let Some((entry, text)) = component.entry(setting).zip(settings.text(setting)) else {
            return Ok(None);
        };

        // Stored values name their key by the name of its secret, as those of other runtimes do.
        let name = match &entry.value {
            ValueSource::Literal(_) => "inline",
            ValueSource::Secret { name, .. } | ValueSource::Env(name) => name,
        };
        let why = "a key is 32, 48 or 64 hexadecimal digits, as `openssl rand -hex 32` prints them";
        EncryptionKey::from_hex(name, text.trim())
            .map(Some)
            .ok_or_else(|| settings.unusable(setting, why))
    });

    let primary = primary?;
    if primary.is_some() && settings.switch(ALLOW_UNENCRYPTED)? == Some(true) {
        let why = "the store has a primaryEncryptionKey; remove one of the two entries";
        return Err(settings.unusable(ALLOW_UNENCRYPTED, why));
    }
    Ok([primary, secondary?])
}
