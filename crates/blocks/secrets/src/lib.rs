//! # Secrets: the secret store interface, and the stores for a JSON file and for environment variables
//!
//! Stores are read-only. The configuration decides which secrets an app may read
//! ([`outrigger_resources::Configuration::secret_allowed`]); a store returns all that it has.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod metrics;

pub use block::SecretsBlock;

use outrigger_kernel::BoxFuture;
use outrigger_resources::{json::Json, spellings};
use std::{collections::BTreeMap, path::PathBuf};

/// The values of one secret, by name. Most stores have one value, under the secret's own name.
pub type Secret = BTreeMap<String, String>;

/// Request options besides a secret's name, such as its version; the keys depend on the store.
pub type Metadata = BTreeMap<String, String>;

/// The maximum size of a secrets file.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A read-only store of secrets.
pub trait SecretStore: Send + Sync + 'static {
    /// The secret called `name`.
    ///
    /// # Errors
    /// [`SecretError::NotFound`] when there is none.
    fn get<'a>(
        &'a self,
        name: &'a str,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>>;

    /// All secrets, by name.
    ///
    /// # Errors
    /// When the store cannot be read.
    fn bulk<'a>(
        &'a self,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>>;
}

/// Why a secret could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// There is no such secret.
    #[error("secret {0:?} not found")]
    NotFound(String),
    /// The store could not be read.
    #[error("{0}")]
    Unreadable(String),
}

/// Why a file of secrets cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretsFileError {
    /// This file cannot be read.
    #[error("the secrets file {} cannot be read: {}", .0.display(), .1)]
    Unreadable(PathBuf, std::io::Error),
    /// This file has so many bytes.
    #[error("the secrets file {} has {} bytes, more than {}", .0.display(), .1, FILE_BYTES_MAX)]
    TooLarge(PathBuf, u64),
    /// This file has something else than secrets.
    #[error("the secrets file {} {}", .0.display(), .1)]
    Content(PathBuf, BadSecrets),
}

/// What is wrong with the content of a file of secrets. The message follows the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum BadSecrets {
    /// It is in no known encoding of text.
    #[error("is {0}")]
    NotText(spellings::NotText),
    /// It is not JSON.
    #[error("is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// It is JSON of another kind than an object.
    #[error("is not a JSON object")]
    NotObject,
}

/// Secrets in a JSON file, read once when it is opened.
///
/// Nested objects are flattened: `{"redis": {"password": "x"}}` is the secret `redis:password`, with the component's
/// separator. With `multi_valued`, each top-level key is a secret, and its nested fields are the values.
#[derive(Clone, Debug)]
pub struct FileSecrets {
    secrets: BTreeMap<String, Secret>,
}

impl FileSecrets {
    /// Reads `path`.
    ///
    /// # Errors
    /// When it cannot be read or is not a JSON object.
    pub fn open(
        path: &PathBuf,
        separator: &str,
        multi_valued: bool,
    ) -> Result<Self, SecretsFileError> {
        let unreadable = |error| SecretsFileError::Unreadable(path.clone(), error);
        let size = std::fs::metadata(path).map_err(unreadable)?.len();
        if size > FILE_BYTES_MAX {
            return Err(SecretsFileError::TooLarge(path.clone(), size));
        }
        let text = std::fs::read(path).map_err(unreadable)?;
        Self::parse(&text, separator, multi_valued)
            .map_err(|error| SecretsFileError::Content(path.clone(), error))
    }

    /// Reads the content of a secrets file.
    ///
    /// # Errors
    /// When it is not a JSON object.
    pub fn parse(text: &[u8], separator: &str, multi_valued: bool) -> Result<Self, BadSecrets> {
        let text = spellings::text(text).map_err(BadSecrets::NotText)?;
        let top: Json = serde_json::from_str(&text).map_err(BadSecrets::NotJson)?;
        let Json::Object(top) = top else { return Err(BadSecrets::NotObject) };

        let separator = if separator.is_empty() { ":" } else { separator };
        let mut secrets = BTreeMap::new();
        for (name, value) in top {
            let mut flat = BTreeMap::new();
            if multi_valued {
                match value {
                    Json::Object(fields) => {
                        for (field, value) in fields {
                            flatten(&field, value, separator, &mut flat);
                        }
                    }
                    value => flatten(&name, value, separator, &mut flat),
                }
                secrets.insert(name, flat);
            } else {
                flatten(&name, value, separator, &mut flat);
                for (name, value) in flat {
                    secrets.insert(name.clone(), BTreeMap::from([(name, value)]));
                }
            }
        }
        Ok(Self { secrets })
    }
}

/// Puts every leaf below `name` into `flat`. The recursion is as deep as the JSON parser allows, which is bounded.
fn flatten(name: &str, value: Json, separator: &str, flat: &mut BTreeMap<String, String>) {
    match value {
        Json::Object(fields) => {
            for (field, value) in fields {
                flatten(&format!("{name}{separator}{field}"), value, separator, flat);
            }
        }
        Json::Array(items) => {
            for (index, value) in items.into_iter().enumerate() {
                flatten(&format!("{name}{separator}{index}"), value, separator, flat);
            }
        }
        null if null.is_null() => drop(flat.insert(name.to_owned(), String::new())),
        other => drop(flat.insert(name.to_owned(), other.into_text())),
    }
}

impl SecretStore for FileSecrets {
    fn get<'a>(
        &'a self,
        name: &'a str,
        _: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>> {
        let secret =
            self.secrets.get(name).cloned().ok_or_else(|| SecretError::NotFound(name.to_owned()));
        Box::pin(std::future::ready(secret))
    }

    fn bulk<'a>(
        &'a self,
        _: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>> {
        Box::pin(std::future::ready(Ok(self.secrets.clone())))
    }
}

/// Secrets in the environment: the variable `<prefix><name>` is the secret `<name>`.
///
/// The environment is passed in as it was at process start: reading it later would race with changes to it.
#[derive(Clone, Debug)]
pub struct EnvSecrets {
    variables: BTreeMap<String, String>,
}

impl EnvSecrets {
    /// The secrets in the `variables` whose names begin with `prefix`.
    #[must_use]
    pub fn new(variables: impl IntoIterator<Item = (String, String)>, prefix: &str) -> Self {
        let variables = variables
            .into_iter()
            .filter(|(name, _)| !outrigger_resources::is_runtime_secret(name))
            .filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value)))
            .filter(|(name, _)| !name.is_empty())
            .collect();
        Self { variables }
    }
}

impl SecretStore for EnvSecrets {
    fn get<'a>(
        &'a self,
        name: &'a str,
        _: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>> {
        let secret = self
            .variables
            .get(name)
            .map(|value| BTreeMap::from([(name.to_owned(), value.clone())]))
            .ok_or_else(|| SecretError::NotFound(name.to_owned()));
        Box::pin(std::future::ready(secret))
    }

    fn bulk<'a>(
        &'a self,
        _: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>> {
        let secrets = self
            .variables
            .iter()
            .map(|(name, value)| (name.clone(), BTreeMap::from([(name.clone(), value.clone())])))
            .collect();
        Box::pin(std::future::ready(Ok(secrets)))
    }
}

#[cfg(test)]
mod tests {
    use super::{EnvSecrets, FileSecrets, Metadata, SecretError, SecretStore};

    const FILE: &[u8] =
        br#"{"plain":"p","redis":{"user":"u","pass":{"now":"n","tries":3}},"list":["a",true]}"#;

    async fn all(store: &dyn SecretStore) -> String {
        format!("{:?}", store.bulk(&Metadata::new()).await.unwrap())
    }

    #[tokio::test]
    async fn flattens_with_the_separator() {
        let store = FileSecrets::parse(FILE, "", false).unwrap();
        let expected = concat!(
            r#"{"list:0": {"list:0": "a"}, "list:1": {"list:1": "true"}, "plain": {"plain": "p"}, "#,
            r#""redis:pass:now": {"redis:pass:now": "n"}, "redis:pass:tries": {"redis:pass:tries": "3"}, "#,
            r#""redis:user": {"redis:user": "u"}}"#
        );
        assert_eq!(all(&store).await, expected);

        let store = FileSecrets::parse(FILE, ".", false).unwrap();
        assert_eq!(
            store.get("redis.pass.now", &Metadata::new()).await.unwrap()["redis.pass.now"],
            "n"
        );
        assert_eq!(
            store.get("redis", &Metadata::new()).await,
            Err(SecretError::NotFound("redis".to_owned()))
        );
    }

    #[tokio::test]
    async fn multi_valued_keeps_the_first_level() {
        let store = FileSecrets::parse(FILE, ":", true).unwrap();
        let redis = store.get("redis", &Metadata::new()).await.unwrap();
        assert_eq!(format!("{redis:?}"), r#"{"pass:now": "n", "pass:tries": "3", "user": "u"}"#);
        assert_eq!(store.get("plain", &Metadata::new()).await.unwrap()["plain"], "p");
    }

    #[test]
    fn refuses_json_that_is_not_an_object() {
        for bad in [&b"[]"[..], b"", b"{", b"{\"a\": \"\xff\"}"] {
            assert!(FileSecrets::parse(bad, ":", false).is_err());
        }
        let wide = "\u{feff}{\"a\": \"\u{fc}\"}".encode_utf16().flat_map(u16::to_le_bytes);
        let saved = [wide.collect(), "\u{feff}{\"a\": \"\u{fc}\"}".as_bytes().to_vec()];
        for saved in saved {
            let read = FileSecrets::parse(&saved, ":", false).unwrap();
            assert_eq!(read.secrets["a"]["a"], "\u{fc}");
        }
    }

    #[tokio::test]
    async fn environment_withholds_the_runtimes_tokens() {
        let variables = [
            ("A_X", "1"),
            ("B", "2"),
            ("A_", "3"),
            ("APP_API_TOKEN", "t"),
            ("DAPR_API_TOKEN", "t"),
            ("OUTRIGGER_ADMIN_TOKEN", "t"),
            ("OUTRIGGER__API__ADMIN_TOKEN", "t"),
            ("OUTRIGGER_JOIN_TOKEN", "t"),
        ];

        let variables = || variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
        assert_eq!(all(&EnvSecrets::new(variables(), "A_")).await, r#"{"X": {"X": "1"}}"#);
        assert!(!all(&EnvSecrets::new(variables(), "")).await.contains("TOKEN"));
        assert!(!all(&EnvSecrets::new(variables(), "APP_API_")).await.contains("TOKEN"));
    }
}
