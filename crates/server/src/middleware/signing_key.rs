//! One public key of a token issuer (RFC 7517).

use super::token::{ES512, Header, Token};
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, crypto, jwk::Jwk};
use serde_json::Value;

const P521_COORDINATE_BYTES: usize = 66;
/// The first byte of an uncompressed point (SEC 1).
const UNCOMPRESSED: u8 = 4;

#[derive(Clone)]
pub(super) struct SigningKey {
    id: Option<String>,
    algorithm: Option<String>,
    /// For whom it signs. Entra ID says so, since its tenants share one set of keys.
    pub(super) issuer: Option<String>,
    material: Material,
}

#[derive(Clone)]
enum Material {
    Common(DecodingKey),
    /// A point for [`ES512`].
    P521(Vec<u8>),
}

fn p521_point(jwk: &Value) -> Option<Vec<u8>> {
    let mut point = vec![UNCOMPRESSED];
    for name in ["x", "y"] {
        let coordinate = URL_SAFE_NO_PAD.decode(jwk[name].as_str()?).ok()?;
        // Some issuers drop leading zeros.
        point.extend(std::iter::repeat_n(0, P521_COORDINATE_BYTES.checked_sub(coordinate.len())?));
        point.extend(coordinate);
    }
    Some(point)
}

impl SigningKey {
    /// `None` for keys with another use, and for types that this build cannot read.
    pub(super) fn read(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk[name].as_str().map(str::to_owned);
        if text("use").is_some_and(|usage| usage != "sig") {
            return None;
        }

        let material = if jwk["crv"] == "P-521" {
            Material::P521(p521_point(jwk)?)
        } else {
            let key =
                DecodingKey::from_jwk(&serde_json::from_value::<Jwk>(jwk.clone()).ok()?).ok()?;
            // A published HMAC secret proves nothing.
            if key.family() == AlgorithmFamily::Hmac {
                return None;
            }
            Material::Common(key)
        };
        Some(Self { id: text("kid"), algorithm: text("alg"), issuer: text("issuer"), material })
    }

    /// Whether a token with this header may be signed with it.
    pub(super) fn fits(&self, header: &Header) -> bool {
        let has_algorithm = match &self.material {
            Material::Common(key) => header
                .alg
                .parse()
                .is_ok_and(|algorithm: Algorithm| algorithm.family() == key.family()),
            Material::P521(_) => header.alg == ES512,
        };
        has_algorithm
            && (header.kid.is_none() || header.kid == self.id)
            && self.algorithm.as_ref().is_none_or(|algorithm| *algorithm == header.alg)
    }

    pub(super) fn has_signed(&self, token: &Token<'_>) -> bool {
        if !self.fits(&token.header) {
            return false;
        }
        match &self.material {
            Material::Common(key) => token
                .header
                .alg
                .parse()
                .and_then(|algorithm| crypto::verify(token.signature, token.signed, key, algorithm))
                .unwrap_or(false),
            Material::P521(point) => {
                URL_SAFE_NO_PAD.decode(token.signature).is_ok_and(|signature| {
                    UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point)
                        .verify(token.signed, &signature)
                        .is_ok()
                })
            }
        }
    }
}
