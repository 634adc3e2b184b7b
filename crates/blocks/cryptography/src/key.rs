//! Key-encryption keys (AES Key Wrap, RSA-OAEP), parsed from JWK, PEM or raw bytes.

use crate::{CryptoError, rsa_der};
use aws_lc_rs::{
    key_wrap::{AES_256, AesKek, KeyWrap},
    rsa::{
        OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
        PrivateDecryptingKey, PublicEncryptingKey,
    },
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use serde::Deserialize;
use std::fmt;

/// The algorithm that wraps the data key of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrapping {
    /// AES Key Wrap with 256 bits.
    Aes,
    /// RSA-OAEP with SHA-256.
    Rsa,
}

impl Wrapping {
    /// The algorithm called `name`, in any case: `AES` (`A256KW`) or `RSA` (`RSA-OAEP-256`).
    ///
    /// # Errors
    /// [`CryptoError::Key`] for others.
    pub fn parse(name: &str) -> Result<Self, CryptoError> {
        match name.to_ascii_uppercase().as_str() {
            "AES" | "A256KW" => Ok(Self::Aes),
            "RSA" | "RSA-OAEP-256" => Ok(Self::Rsa),
            _ => Err(CryptoError::Key(format!(
                "the key wrap algorithm {name:?} is not supported: use AES (A256KW) or RSA (RSA-OAEP-256)"
            ))),
        }
    }

    /// The algorithm's number in a document's header.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Aes => 1,
            Self::Rsa => 5,
        }
    }

    pub(crate) fn numbered(number: u8) -> Option<Self> {
        [Self::Aes, Self::Rsa].into_iter().find(|wrapping| wrapping.number() == number)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Aes => "A256KW",
            Self::Rsa => "RSA-OAEP-256",
        }
    }
}

/// A key-encryption key.
pub struct Key {
    material: Material,
    /// The only algorithm that the key may be used with, if restricted.
    algorithm: Option<String>,
    /// The operations that the key may be used for, if restricted.
    uses: Option<Vec<String>>,
}

enum Material {
    Secret(Vec<u8>),
    Public(OaepPublicEncryptingKey),
    Private(Box<(OaepPrivateDecryptingKey, OaepPublicEncryptingKey)>),
}

/// A JSON Web Key (RFC 7517).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Jwk {
    pub(crate) kid: String,
    kty: String,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    k: String,
    n: String,
    e: String,
    d: String,
    p: String,
    q: String,
    dp: String,
    dq: String,
    qi: String,
}

impl Key {
    /// Parses a key from a file called `name`. The format is detected from the extension, or else from the content.
    ///
    /// # Errors
    /// [`CryptoError::Key`] if the content is not a key that can wrap other keys.
    pub fn parse(name: &str, content: &[u8]) -> Result<Self, CryptoError> {
        let name = name.to_ascii_lowercase();
        let is_json = content.starts_with(b"{") && ![16, 24, 32].contains(&content.len());
        if name.ends_with(".json") || is_json {
            let content = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
            let jwk: Jwk = serde_json::from_slice(content).map_err(|error| bad(&error))?;
            return Self::from_jwk(&jwk);
        }
        if name.ends_with(".pem") || content.starts_with(b"-----") {
            return Self::from_pem(content);
        }
        if content.is_empty() {
            return Err(bad(&"it is empty"));
        }

        let text = content.trim_ascii_end();
        let text = &text[..text.iter().rposition(|byte| *byte != b'=').map_or(0, |at| at + 1)];
        let decoded = STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
        Ok(Self::of(Material::Secret(decoded.unwrap_or_else(|_| content.to_vec()))))
    }

    pub(crate) fn from_jwk(jwk: &Jwk) -> Result<Self, CryptoError> {
        let number = |text: &String| {
            URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|error| bad(&error))
        };
        let key = match jwk.kty.as_str() {
            "oct" => Self::of(Material::Secret(number(&jwk.k)?)),
            "RSA" if jwk.d.is_empty() => {
                let n = number(&jwk.n)?;
                let e = number(&jwk.e)?;
                Self::public(&rsa_der::public(&rsa_der::numbers([&*n, &*e])))?
            }
            "RSA" => {
                let texts = [&jwk.n, &jwk.e, &jwk.d, &jwk.p, &jwk.q, &jwk.dp, &jwk.dq, &jwk.qi];
                if texts.iter().any(|text| text.is_empty()) {
                    return Err(bad(&"it needs all of n, e, d, p, q, dp, dq and qi"));
                }
                let mut numbers = vec![vec![0]];
                for text in texts {
                    numbers.push(number(text)?);
                }
                let numbers = rsa_der::numbers(numbers.iter().map(Vec::as_slice));
                Self::private(&rsa_der::private(&numbers))?
            }
            other => return Err(bad(&format!("its type {other:?} wraps no keys"))),
        };

        let mut uses = jwk.key_ops.clone().filter(|uses| !uses.is_empty());
        if jwk.usage.as_deref().is_some_and(|usage| !usage.is_empty() && usage != "enc") {
            uses = Some(Vec::new());
        }
        Ok(Self { algorithm: jwk.alg.clone().filter(|name| !name.is_empty()), uses, ..key })
    }

    fn from_pem(content: &[u8]) -> Result<Self, CryptoError> {
        let block = pem::parse(content).map_err(|error| bad(&error))?;
        let der = block.contents();
        match block.tag() {
            "PUBLIC KEY" => Self::public(der),
            "RSA PUBLIC KEY" => Self::public(&rsa_der::public(der)),
            "PRIVATE KEY" => Self::private(der),
            "RSA PRIVATE KEY" => Self::private(&rsa_der::private(der)),
            other => Err(bad(&format!("a PEM block {other:?} wraps no keys"))),
        }
    }

    fn public(der: &[u8]) -> Result<Self, CryptoError> {
        let key = PublicEncryptingKey::from_der(der).map_err(|_| not_rsa())?;
        let key = OaepPublicEncryptingKey::new(key).map_err(|_| not_rsa())?;
        Ok(Self::of(Material::Public(key)))
    }

    fn private(der: &[u8]) -> Result<Self, CryptoError> {
        let key = PrivateDecryptingKey::from_pkcs8(der).map_err(|_| not_rsa())?;
        let public = OaepPublicEncryptingKey::new(key.public_key()).map_err(|_| not_rsa())?;
        let key = OaepPrivateDecryptingKey::new(key).map_err(|_| not_rsa())?;
        Ok(Self::of(Material::Private(Box::new((key, public)))))
    }

    fn of(material: Material) -> Self {
        Self { material, algorithm: None, uses: None }
    }

    pub(crate) fn wrap(&self, wrapping: Wrapping, data_key: &[u8]) -> Result<Vec<u8>, CryptoError> {
        self.check(wrapping, "wrapKey")?;
        match (wrapping, &self.material) {
            (Wrapping::Aes, Material::Secret(secret)) => {
                let mut wrapped = vec![0; data_key.len() + 8];
                aes(secret)?.wrap(data_key, &mut wrapped).map_err(|_| CryptoError::Cipher)?;
                Ok(wrapped)
            }
            (Wrapping::Rsa, Material::Public(key)) => encrypt(key, data_key),
            (Wrapping::Rsa, Material::Private(pair)) => encrypt(&pair.1, data_key),
            _ => Err(mismatch(wrapping)),
        }
    }

    pub(crate) fn unwrap(
        &self,
        wrapping: Wrapping,
        wrapped: &[u8],
    ) -> Result<Vec<u8>, CryptoError> {
        self.check(wrapping, "unwrapKey")?;
        match (wrapping, &self.material) {
            (Wrapping::Aes, Material::Secret(secret)) => {
                let mut data_key = vec![0; wrapped.len()];
                let data_key = aes(secret)?.unwrap(wrapped, &mut data_key);
                data_key.map(|data_key| data_key.to_vec()).map_err(|_| CryptoError::Cipher)
            }
            (Wrapping::Rsa, Material::Private(pair)) => {
                let mut data_key = vec![0; pair.0.min_output_size()];
                let data_key =
                    pair.0.decrypt(&OAEP_SHA256_MGF1SHA256, wrapped, &mut data_key, None);
                data_key.map(|data_key| data_key.to_vec()).map_err(|_| CryptoError::Cipher)
            }
            _ => Err(mismatch(wrapping)),
        }
    }

    fn check(&self, wrapping: Wrapping, operation: &str) -> Result<(), CryptoError> {
        if self.uses.as_ref().is_some_and(|uses| !uses.iter().any(|allowed| allowed == operation)) {
            return Err(CryptoError::Key(format!("the key is not for the operation {operation}")));
        }
        match &self.algorithm {
            Some(name) if name != wrapping.name() => Err(CryptoError::Key(format!(
                "the key is for the algorithm {name}, not {}",
                wrapping.name()
            ))),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.material {
            Material::Secret(_) => "Key(secret)",
            Material::Public(_) => "Key(public)",
            Material::Private(_) => "Key(private)",
        })
    }
}

fn aes(secret: &[u8]) -> Result<AesKek, CryptoError> {
    AesKek::new(&AES_256, secret).map_err(|_| {
        let length = secret.len();
        CryptoError::Key(format!("A256KW takes a key of 32 bytes, and this one has {length}"))
    })
}

fn encrypt(key: &OaepPublicEncryptingKey, data_key: &[u8]) -> Result<Vec<u8>, CryptoError> {
    let mut wrapped = vec![0; key.ciphertext_size()];
    let done = key.encrypt(&OAEP_SHA256_MGF1SHA256, data_key, &mut wrapped, None);
    done.map(|wrapped| wrapped.to_vec()).map_err(|_| CryptoError::Cipher)
}

fn mismatch(wrapping: Wrapping) -> CryptoError {
    let wanted = match wrapping {
        Wrapping::Aes => "a secret key",
        Wrapping::Rsa => "an RSA key (a private one to decrypt)",
    };
    CryptoError::Key(format!("{} takes {wanted}", wrapping.name()))
}

fn bad(reason: &dyn fmt::Display) -> CryptoError {
    CryptoError::Key(format!("the key cannot be read: {reason}"))
}

fn not_rsa() -> CryptoError {
    bad(&"it is not an RSA key of 2048 to 8192 bits")
}
