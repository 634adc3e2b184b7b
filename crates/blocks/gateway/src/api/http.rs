//! The routes of API keys. A key is valid at every gateway of its namespace.

use super::{
    codes,
    messages::{ApiKey, ApiKeys, NewApiKey},
};
use crate::{
    keys::{KeyError, Keys},
    tables::StoredKey,
};
use outrigger_kernel::Wall;
use outrigger_server::{
    clock::{lifetime, rfc3339},
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
    },
    routes,
};

const ROLES_MAX: usize = 64;

routes! {
    /// Creates an API key for gateways. Only its hash is stored.
    CreateApiKey: Admin POST ALPHA1 "api-keys/{name}" {
        json: NewApiKey,
        answer: Json<ApiKey>,
        handler: create,
    }
    /// Lists the API keys, without their secrets.
    ListApiKeys: Admin GET ALPHA1 "api-keys" {
        answer: Json<ApiKeys>,
        handler: list,
    }
    /// Revokes an API key.
    RevokeApiKey: Admin DELETE ALPHA1 "api-keys/{name}" {
        answer: Empty,
        handler: revoke,
    }
}

impl From<KeyError> for Fault {
    fn from(error: KeyError) -> Self {
        let message = error.to_string();
        match error {
            KeyError::NoStore | KeyError::NoRandomness => Self::new(&codes::KEY_STORE, message),
            KeyError::Store(failure) => Self::new(&codes::KEY_STORE, message).of_store(&failure),
            KeyError::TooMany => malformed(&message),
            KeyError::Exists { .. } => Self::new(&codes::KEY_EXISTS, message),
            KeyError::NotFound { .. } => Self::new(&codes::KEY_NOT_FOUND, message),
        }
    }
}

fn shown(name: String, stored: StoredKey, key: Option<String>) -> ApiKey {
    let created_at = rfc3339(Wall(stored.created_ms));
    let expires_at = stored.expires_ms.map(|at| rfc3339(Wall(at)));
    ApiKey { name, subject: stored.subject, roles: stored.roles, created_at, expires_at, key }
}

fn check(text: &str) -> Result<(), Fault> {
    let is_plain = (1..=128).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:@/".contains(&byte));
    if !is_plain {
        return Err(malformed(&format!(
            "{text:.130?} is no name, subject or role: use up to 128 letters, digits and -_.:@/"
        )));
    }
    Ok(())
}

async fn create(
    x: &Exchange<'_>,
    request: Request<'_, CreateApiKey>,
) -> Result<Json<ApiKey>, Fault> {
    let [name] = request.path()?;
    let new = request.json().await?;
    let subject = new.subject.unwrap_or_else(|| name.to_string());
    let now = x.host.world.wall();
    new.roles.iter().map(String::as_str).chain([&*name, &subject]).try_for_each(check)?;
    if new.roles.len() > ROLES_MAX {
        return Err(malformed("a key has at most 64 roles"));
    }

    let lifetime = new
        .lifetime
        .as_deref()
        .map(lifetime)
        .transpose()
        .map_err(|why| malformed(&why.to_string()))?
        .flatten();

    let expires_ms = lifetime.map(|lifetime| now.plus(lifetime).0);
    let stored = StoredKey {
        subject,
        roles: new.roles,
        created_ms: now.0,
        expires_ms,
        ..StoredKey::default()
    };
    let key = Keys::of(x.host)?.create(&name, stored.clone(), x.deadline).await?;
    tracing::info!(%name, "an operator created an API key");
    Ok(Json(shown(name.into_owned(), stored, Some(key))))
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListApiKeys>) -> Result<Json<ApiKeys>, Fault> {
    let all = Keys::of(x.host)?.all().await.map_err(KeyError::Store)?;
    Ok(Json(ApiKeys {
        keys: all.into_iter().map(|(name, stored)| shown(name, stored, None)).collect(),
    }))
}

async fn revoke(x: &Exchange<'_>, request: Request<'_, RevokeApiKey>) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    check(&name)?;
    Keys::of(x.host)?.revoke(&name, x.deadline).await?;
    tracing::info!(%name, "an operator revoked an API key");
    Ok(Empty)
}
