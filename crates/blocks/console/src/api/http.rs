//! The routes of tokens and of the audit trail.

use super::{
    codes,
    messages::{AuditPage, AuditQuery, NewToken, ShownAction, ShownToken, TokenList},
};
use crate::{
    audit,
    tables::{Action, Token},
    tokens::{TOKENS_MAX, Tokens, new_secret},
};
use outrigger_kernel::{Wall, within};
use outrigger_keyspace::StoreFault;
use outrigger_resources::spellings;
use outrigger_server::{
    clock::rfc3339,
    errors::{Fault, catalogue, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
    },
    routes,
};
use std::time::Duration;

/// The longest life of a token.
const LIFETIME_MAX: Duration = Duration::from_secs(3_650 * 86_400);

routes! {
    /// Makes a token for the console. With the role `write` it also opens operators' routes, except those of tokens.
    CreateConsoleToken: Admin POST ALPHA1 "console/tokens" {
        json: NewToken,
        answer: Json<ShownToken>,
        handler: create,
    }
    /// Lists the tokens, without their secrets.
    ListConsoleTokens: Admin GET ALPHA1 "console/tokens" {
        answer: Json<TokenList>,
        handler: list,
    }
    /// Revokes all tokens of a name.
    RevokeConsoleTokens: Admin DELETE ALPHA1 "console/tokens/{name}" {
        answer: Empty,
        handler: revoke,
    }
    /// Returns the last actions that were done in the console, or with its tokens.
    GetAuditTrail: Admin GET ALPHA1 "console/audit" {
        console: Read,
        query: AuditQuery,
        answer: Json<AuditPage>,
        handler: get_audit,
    }
}

/// Runs an operation on the store within the request's deadline.
async fn with_tokens<'a, T, F>(
    x: &Exchange<'a>,
    work: impl FnOnce(&'a Tokens) -> F,
) -> Result<T, Fault>
where
    F: Future<Output = Result<T, StoreFault>>,
{
    let unavailable = |why| Fault::new(&codes::CONSOLE_STORE, why);
    let tokens = x.host.part().get().ok_or_else(|| unavailable("this runtime has no store"))?;
    if x.host.is_store_unavailable() {
        return Err(unavailable("the store is away"));
    }
    let done = within(&*x.host.world, x.deadline, Box::pin(work(tokens)))
        .await
        .unwrap_or(Err(StoreFault::Elapsed));
    done.map_err(|error| Fault::new(&codes::CONSOLE_STORE, error.to_string()).of_store(&error))
}

fn shown(token: Token) -> ShownToken {
    let [created, expires] =
        [token.created_ms, token.expires_ms].map(|ms| rfc3339(Wall(ms - ms % 1_000)));
    ShownToken { role: token.role(), name: token.name, created, expires, token: None }
}

async fn create(
    x: &Exchange<'_>,
    request: Request<'_, CreateConsoleToken>,
) -> Result<Json<ShownToken>, Fault> {
    let NewToken { name, role, lifetime } = request.json().await?;
    let name = name.trim();
    if name.is_empty()
        || name.len() > 100
        || name.contains(char::is_control)
        || ["admin", "terminal"].contains(&name)
    {
        return Err(malformed(
            "a token needs a name of up to 100 bytes, other than admin and terminal",
        ));
    }

    let lifetime =
        spellings::duration(&lifetime).map_err(|error| malformed(&format!("lifetime: {error}")))?;
    if lifetime < Duration::from_secs(1) || lifetime > LIFETIME_MAX {
        return Err(malformed("a token lasts from 1s to 3650d"));
    }

    let secret = new_secret()
        .ok_or_else(|| Fault::new(&catalogue::INTERNAL, "the system has no random bytes"))?;
    let now = x.host.world.wall();
    let token = Token::new(name, role, now.0, now.plus(lifetime).0);
    if !with_tokens(x, |tokens| tokens.add(&secret, &token, x.deadline)).await? {
        return Err(Fault::new(
            &codes::TOKEN_TOO_MANY,
            format!("a store has at most {TOKENS_MAX} tokens"),
        ));
    }
    Ok(Json(ShownToken { token: Some(secret), ..shown(token) }))
}

async fn list(
    x: &Exchange<'_>,
    _: Request<'_, ListConsoleTokens>,
) -> Result<Json<TokenList>, Fault> {
    Ok(Json(TokenList {
        tokens: with_tokens(x, Tokens::list).await?.into_iter().map(shown).collect(),
    }))
}

async fn revoke(
    x: &Exchange<'_>,
    request: Request<'_, RevokeConsoleTokens>,
) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    match with_tokens(x, |tokens| tokens.revoke(&name, x.deadline)).await? {
        0 => Err(Fault::new(&codes::TOKEN_NOT_FOUND, format!("no token has the name {name:?}"))),
        _ => Ok(Empty),
    }
}

async fn get_audit(
    x: &Exchange<'_>,
    request: Request<'_, GetAuditTrail>,
) -> Result<Json<AuditPage>, Fault> {
    let before = request.query().before.get().map_or(Ok(u64::MAX), str::parse);
    let before = before.map_err(|_| malformed("before must be the number from an earlier page"))?;
    let (rows, has_more) = with_tokens(x, |tokens| audit::page(&tokens.space, before)).await?;
    let next = if has_more { rows.last().map(|(number, _)| *number) } else { None };
    let actions =
        rows.into_iter().map(|(_, Action { time_ms, name, app, operation, request, status })| {
            ShownAction {
                time: rfc3339(Wall(time_ms)),
                name,
                app,
                operation,
                request,
                status: Some(status).filter(|status| *status != 0),
            }
        });
    Ok(Json(AuditPage { actions: actions.collect(), next }))
}
