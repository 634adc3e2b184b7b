//! Sets and maps: each member is a row, so changes of different members never conflict, and an addition outlasts a removal that did not
//! see it.

use super::http::{in_context, open, unread, unwritten};
use crate::{
    Row, Session,
    messages::{MapPage, MemberQuery, SetPage},
    tables::VERSIONS,
};
use bytes::Bytes;
use outrigger_resources::json::{Json as Value, without_bom};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json, WithHeaders},
    },
    routes,
};
use outrigger_state::{Change, Delete, EncryptionMark, Item, Set, api::refuse_fences};
use std::borrow::Cow;

/// The most members of a page.
const PAGE: usize = 1_000;

routes! {
    /// Returns the members of a set of a replicated store. A set that does not exist is empty.
    GetSet: Read GET ALPHA1 "sets/{store}/{key}" {
        api: "state",
        headers: ["outrigger-context"],
        query: MemberQuery,
        answer: WithHeaders<Json<SetPage>>,
        handler: get_set,
    }
    /// Adds a member to a set.
    AddToSet: App PUT ALPHA1 "sets/{store}/{key}/{member}" {
        api: "state",
        headers: ["outrigger-context"],
        answer: WithHeaders<Empty>,
        handler: add,
    }
    /// Removes a member from a set, as far as this site has seen it added.
    RemoveFromSet: App DELETE ALPHA1 "sets/{store}/{key}/{member}" {
        api: "state",
        headers: ["outrigger-context"],
        answer: WithHeaders<Empty>,
        handler: remove,
    }
    /// Returns the fields of a map of a replicated store. A map that does not exist is empty.
    GetMap: Read GET ALPHA1 "maps/{store}/{key}" {
        api: "state",
        headers: ["outrigger-context"],
        query: MemberQuery,
        answer: WithHeaders<Json<MapPage>>,
        handler: get_map,
    }
    /// Sets a field of a map to a JSON value. Of concurrent values of one field, the last wins.
    SetField: App PUT ALPHA1 "maps/{store}/{key}/{field}" {
        api: "state",
        headers: ["outrigger-context"],
        content: "application/json",
        answer: WithHeaders<Empty>,
        handler: set_field,
    }
    /// Removes a field from a map, as far as this site has seen it set.
    RemoveField: App DELETE ALPHA1 "maps/{store}/{key}/{field}" {
        api: "state",
        headers: ["outrigger-context"],
        answer: WithHeaders<Empty>,
        handler: remove_field,
    }
}

type Done = Result<WithHeaders<Empty>, Fault>;

async fn change(
    x: &Exchange<'_>,
    kind: u8,
    [store, key, member]: [Cow<'_, str>; 3],
    data: Option<Bytes>,
) -> Done {
    let (session, key) = open(x, &store, &key)?;
    refuse_fences(x, &store)?;
    let mut changes = [data
        .map_or_else(|| Change::Delete(Delete::new("")), |data| Change::Set(Set::new("", data)))];
    if kind == Row::MAP {
        let mark = x.host.components.load().of::<EncryptionMark>().get(&*store).cloned();
        if let Some(mark) = mark {
            mark.before_write(x.deadline).await.map_err(unwritten)?;
        }
        session
            .site
            .settings
            .encryption
            .encrypt(&mut changes)
            .map_err(|why| malformed(&why.to_string()))?;
    }

    let edits = changes.map(|change| session.edit(Row::new(kind, &key, &member), change));
    Box::pin(session.write(&edits, x.deadline)).await.map_err(unwritten)?;
    Ok(in_context(&session, Empty))
}

async fn add(x: &Exchange<'_>, request: Request<'_, AddToSet>) -> Done {
    change(x, Row::SET, request.path()?, Some(Bytes::new())).await
}

async fn remove(x: &Exchange<'_>, request: Request<'_, RemoveFromSet>) -> Done {
    change(x, Row::SET, request.path()?, None).await
}

async fn set_field(x: &Exchange<'_>, request: Request<'_, SetField>) -> Done {
    let path = request.path()?;
    let body = request.bytes().await?;
    let value = body.slice_ref(without_bom(body));
    serde_json::from_slice::<Value>(&value)
        .map_err(|why| malformed(&format!("the value of a field is JSON: {why}")))?;
    change(x, Row::MAP, path, Some(value)).await
}

async fn remove_field(x: &Exchange<'_>, request: Request<'_, RemoveField>) -> Done {
    change(x, Row::MAP, request.path()?, None).await
}

/// The members of a page with their values, and the `after` of the next.
async fn page(
    x: &Exchange<'_>,
    kind: u8,
    [store, key]: [Cow<'_, str>; 2],
    query: MemberQuery,
) -> Result<(Session, Vec<(Row, Item)>, Option<String>), Fault> {
    let (session, key) = open(x, &store, &key)?;
    let after = query.after.get().map(|member| Row::new(kind, &key, member));
    session
        .check(after.as_ref().unwrap_or(&Row::new(kind, &key, "")))
        .map_err(|why| malformed(&why.to_string()))?;
    let range = VERSIONS.range(&(session.site.name.0.clone(), kind, key));
    let (rows, next) = Box::pin(session.page(range, after, PAGE)).await.map_err(unread)?;
    Ok((session, rows, next.map(|row| row.member)))
}

async fn get_set(
    x: &Exchange<'_>,
    request: Request<'_, GetSet>,
) -> Result<WithHeaders<Json<SetPage>>, Fault> {
    let (session, rows, next) = page(x, Row::SET, request.path()?, request.query()).await?;
    Ok(in_context(
        &session,
        Json(SetPage { members: rows.into_iter().map(|(row, _)| row.member).collect(), next }),
    ))
}

async fn get_map(
    x: &Exchange<'_>,
    request: Request<'_, GetMap>,
) -> Result<WithHeaders<Json<MapPage>>, Fault> {
    let (session, rows, next) = page(x, Row::MAP, request.path()?, request.query()).await?;
    let field = |(row, item): (Row, Item)| {
        let item = session.site.settings.encryption.decrypt(item);
        let item = item.map_err(|why| {
            Fault::new(
                &crate::codes::STORE,
                format!("the field {} cannot be read: {why}", row.member),
            )
        })?;
        Ok((row.member, Value::or_text(&item.data)))
    };

    Ok(in_context(
        &session,
        Json(MapPage { fields: rows.into_iter().map(field).collect::<Result<_, Fault>>()?, next }),
    ))
}
