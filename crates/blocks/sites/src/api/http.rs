//! The routes of sites and siblings, and what all routes of the block share.

use crate::{
    ReplicatedComponent, Row, Session, SiteError,
    announce::is_own,
    codes,
    component::Shared,
    messages::{
        ConflictQuery, Promoted, Promotion, Siblings, SiteConflicts, SiteReset, SiteStatus,
    },
    rows::etag,
    tables::CONFLICTS,
};
use outrigger_keyspace::{Direction, KeyRange, Stamp};
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json, WithHeaders},
    },
    routes,
};
use outrigger_state::{ApplyError, CONTEXT, ExternalStore, GetError, KEY_SEPARATOR};
use std::sync::Arc;

/// The most conflicts that a page looks at.
const CONFLICTS_SCANNED_MAX: usize = 1_000;
/// The most that it has.
const CONFLICTS_LISTED_MAX: usize = 100;

routes! {
    /// Returns this site of a replicated store, and how far each other one is behind it.
    GetSite: Read GET ALPHA1 "sites/{store}" {
        console: Read,
        answer: Json<SiteStatus>,
        handler: status,
    }
    /// Lists the conflicts of the app's keys, the newest first.
    ListConflicts: Read GET ALPHA1 "sites/{store}/conflicts" {
        console: Read,
        query: ConflictQuery,
        answer: Json<SiteConflicts>,
        handler: conflicts,
    }
    /// Makes this site the one that takes writes, once the old one has handed over.
    PromoteSite: Admin POST ALPHA1 "sites/{store}/promote" {
        json: Promotion,
        answer: Json<Promoted>,
        handler: promote,
    }
    /// Deletes all that this site has of a store, also what no other has. It then copies the data of a peer.
    ResetSite: Admin POST ALPHA1 "sites/{store}/reset" {
        json: SiteReset,
        answer: Empty,
        handler: reset,
    }
    /// Returns the values of a key that were written at different sites and did not see each other.
    GetSiblings: Read GET ALPHA1 "siblings/{store}/{key+}" {
        api: "state",
        headers: ["outrigger-context"],
        answer: WithHeaders<Json<Siblings>>,
        handler: siblings,
    }
}

fn find(host: &Host, name: &str) -> Result<Arc<Shared>, Fault> {
    let shared = host
        .components
        .load()
        .of::<ReplicatedComponent>()
        .get(name)
        .map(|component| Arc::clone(&component.shared));
    shared.ok_or_else(|| {
        Fault::new(&codes::NOT_REPLICATED, format!("the app has no replicated store {name}"))
    })
}

/// The session of a request, and the physical form of its key.
pub(super) fn open(x: &Exchange<'_>, store: &str, key: &str) -> Result<(Session, String), Fault> {
    let shared = find(x.host, store)?;
    if key.is_empty() || key.contains(KEY_SEPARATOR) {
        return Err(malformed("a key is not empty, and has no ||"));
    }
    let context = String::from_utf8_lossy(
        x.parts.headers.get(CONTEXT).map_or(&b""[..], |value| value.as_bytes()),
    );
    Ok((Session::new(Arc::clone(&shared.site), &context), format!("{}{key}", shared.prefix)))
}

/// `answer`, with the context of the session.
pub(super) fn in_context<A>(session: &Session, answer: A) -> WithHeaders<A> {
    let mut answer = WithHeaders::new(answer);
    session
        .response_headers()
        .iter()
        .for_each(|(name, value)| answer.set(http::HeaderName::from_static(name), value));
    answer
}

pub(super) fn unwritten(error: ApplyError) -> Fault {
    match &error {
        ApplyError::Refused(refusal) => Fault::new(refusal.0, error.to_string()),
        ApplyError::Store(failure) => {
            Fault::new(&codes::STORE, error.to_string()).of_store(failure)
        }
        _ => malformed(&error.to_string()),
    }
}

pub(super) fn unread(error: GetError) -> Fault {
    unwritten(error.before_write())
}

fn fault(error: SiteError) -> Fault {
    unwritten(error.of_write())
}

async fn status(
    x: &Exchange<'_>,
    request: Request<'_, GetSite>,
) -> Result<Json<SiteStatus>, Fault> {
    find(x.host, &request.path()?[0])?.site.status().await.map(Json).map_err(fault)
}

async fn conflicts(
    x: &Exchange<'_>,
    request: Request<'_, ListConflicts>,
) -> Result<Json<SiteConflicts>, Fault> {
    let Shared { site, prefix, .. } = &*find(x.host, &request.path()?[0])?;
    let mut range = CONFLICTS.range(&site.name);
    if let Some(after) = request.query().after.get() {
        let stamp = after.split_once('-').and_then(|(revision, index)| {
            Some(Stamp { revision: revision.parse().ok()?, index: index.parse().ok()? })
        });
        let end = CONFLICTS
            .key(&site.and(stamp.ok_or_else(|| malformed("after is the next of a page"))?));
        range = KeyRange::new(range.start, end);
    }

    let mut conflicts = Vec::new();
    let mut next = None;
    for (at, conflict) in
        site.conflicts(&range, CONFLICTS_SCANNED_MAX, Direction::Backward).await.map_err(fault)?
    {
        if is_own(&conflict.row.key, prefix) {
            conflicts.push(site.described(&conflict, prefix));
        }
        next = Some(at);
        if conflicts.len() == CONFLICTS_LISTED_MAX {
            break;
        }
    }

    if let Some(at) = next {
        let earlier = KeyRange::new(range.start, CONFLICTS.key(&site.and(at)));
        if site.conflicts(&earlier, 1, Direction::Backward).await.map_err(fault)?.is_empty() {
            next = None;
        }
    }
    Ok(Json(SiteConflicts {
        conflicts,
        next: next.map(|at| format!("{}-{}", at.revision, at.index)),
    }))
}

async fn promote(
    x: &Exchange<'_>,
    request: Request<'_, PromoteSite>,
) -> Result<Json<Promoted>, Fault> {
    let site = &find(x.host, &request.path()?[0])?.site;
    let Promotion { force } = request.json().await?;
    let previous = Box::pin(site.promote(force)).await.map_err(fault)?;
    let writer = site.settings.site.clone();
    tracing::info!(
        store = site.settings.store,
        previous,
        force,
        "an operator made this site the writer"
    );
    Ok(Json(Promoted { writer, previous }))
}

async fn reset(x: &Exchange<'_>, request: Request<'_, ResetSite>) -> Result<Empty, Fault> {
    let site = &find(x.host, &request.path()?[0])?.site;
    if request.json().await?.site != site.settings.site {
        return Err(malformed(&format!("this is the site {}", site.settings.site)));
    }
    site.reset().await.map_err(fault)?;
    tracing::warn!(store = site.settings.store, "an operator deleted the data of this site");
    Ok(Empty)
}

async fn siblings(
    x: &Exchange<'_>,
    _: Request<'_, GetSiblings>,
) -> Result<WithHeaders<Json<Siblings>>, Fault> {
    let [store, key] = x.name_and_key()?;
    let (session, key) = open(x, &store, &key)?;
    let versions =
        session.read(&[Row::state(&key)]).await.map_err(unread)?.pop().unwrap_or_default();
    let etag = (!versions.is_empty()).then(|| etag(&versions));
    let siblings =
        session.site.distinct(versions).iter().map(|version| session.site.shown(version)).collect();
    Ok(in_context(&session, Json(Siblings { etag, siblings })))
}
