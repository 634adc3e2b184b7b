//! Which site takes writes, in a store that has only one that does.

use crate::{
    Row, Site,
    site::{Step, View},
    tables::VERSIONS,
};
use futures_util::future::try_join_all;
use outrigger_keyspace::Tx;

impl Site {
    /// The site that one of the rows about the writer names. The commit depends on it.
    pub(crate) async fn named(&self, tx: &Tx, view: &View, row: &Row) -> Step<Option<String>> {
        let origins = view.origins();
        let keys: Vec<_> = origins.iter().map(|id| self.key(&VERSIONS, row, *id)).collect();
        try_join_all(keys.iter().map(|key| tx.get_raw(key))).await?;
        let versions = self.rows(tx, &VERSIONS, [row.clone()].into(), &origins).await?.live(row);
        Ok(versions
            .first()
            .map(|version| String::from_utf8_lossy(&version.content.data).into_owned()))
    }

    /// The only site that takes writes, if there is one.
    pub(crate) async fn writer(&self, tx: &Tx, view: &View) -> Step<Option<String>> {
        let Some(first) = &self.settings.writer else { return Ok(None) };
        let named = Box::pin(self.named(tx, view, &role("writer"))).await?;
        Ok(named.or_else(|| Some(first.clone())))
    }
}

pub(crate) fn role(name: &str) -> Row {
    Row::new(Row::ROLE, name, "")
}
