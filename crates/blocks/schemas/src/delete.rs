//! Deleting versions in Confluent's two steps: softly, which unlists them, and then permanently, which erases their schemas.
//!
//! No record of a version or a schema is removed, so a number or an id in a stored event never comes to mean something else.

use crate::{
    error::SchemaError,
    registry::{NewSchema, Registry, current, of, read, version_number},
    tables::{DIGESTS, Id, LEVELS, Reference, SCHEMAS, Schema, VERSIONS, Version},
};
use outrigger_keyspace::{Level, TransactError, Tx};
use outrigger_work::{Row, Scan};
use std::collections::BTreeSet;

impl Registry {
    /// Deletes one version of `subject`, or all; returns their numbers. Their schemas stay readable by id. A version
    /// that another one refers to is not deleted.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<&str>,
    ) -> Result<Vec<u32>, SchemaError> {
        self.remove(subject, version, false).await
    }

    /// Permanently deletes one deleted version of `subject`, or all of a deleted subject; returns their numbers. A schema is
    /// erased with the last version that has it, and the subject's compatibility level with its last version.
    ///
    /// # Errors
    /// See [`SchemaError`].
    pub async fn erase(
        &self,
        subject: &str,
        version: Option<&str>,
    ) -> Result<Vec<u32>, SchemaError> {
        self.remove(subject, version, true).await
    }

    async fn remove(
        &self,
        subject: &str,
        version: Option<&str>,
        is_erased: bool,
    ) -> Result<Vec<u32>, SchemaError> {
        let only = version.map(version_number).transpose()?;
        let refused = TransactError::Refused;
        let body = async |tx: Tx| {
            let mut all = read(&tx, of(subject)).await?;
            all.retain(|(_, version)| !version.is_erased);
            if all.is_empty() {
                return Err(refused(SchemaError::NoSubject(subject.to_owned())));
            }
            let gone = choose(&all, only, is_erased).map_err(refused)?;
            let numbers: Vec<u32> = gone.iter().map(|(number, _)| *number).collect();
            // The commit fails if a version is registered meanwhile, since it may refer to these or have their schemas.
            let everywhere = read(&tx, VERSIONS.range(&())).await?;

            // A deleted version stays readable by its id, and for that needs what it refers to.
            let referrers = self.referrers(subject, &numbers, is_erased).await.map_err(refused)?;
            let stays =
                |(of, number, _): &(String, u32, u32)| of != subject || !numbers.contains(number);
            if let Some((subject, version, _)) = referrers.into_iter().find(stays) {
                return Err(refused(SchemaError::Referenced { subject, version }));
            }
            for (number, version) in &gone {
                let version = Version { is_deleted: true, is_erased, ..version.clone() };
                tx.put(&VERSIONS, &(subject.to_owned(), *number), &version, None);
            }

            if is_erased {
                for id in gone.iter().map(|(_, version)| version.id).collect::<BTreeSet<_>>() {
                    if uses(&everywhere, id) == uses(&gone, id) {
                        erase_schema(&tx, id).await?;
                    }
                }
                if gone.len() == all.len() {
                    tx.delete(&LEVELS, &(subject.to_owned(),));
                }
            }
            Ok(numbers)
        };
        let done = self.space.transact(self.commit_deadline(), body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// Subject, version and schema id of every version that refers to one of the `versions` of `subject`; with
    /// `deleted`, also of those that are deleted, but not permanently.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn referrers(
        &self,
        subject: &str,
        versions: &[u32],
        deleted: bool,
    ) -> Result<Vec<(String, u32, u32)>, SchemaError> {
        let mut all = self.list_with(deleted).await?;
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &SCHEMAS, SCHEMAS.range(&()));
        let is_meant = |one: &Reference| one.subject == subject && versions.contains(&one.version);
        let mut ids = BTreeSet::new();
        while let Some(Row { key: (id,), value, .. }) = scan.next().await? {
            if value.references.iter().any(is_meant) {
                ids.insert(id);
            }
        }
        all.retain(|(.., id)| ids.contains(id));
        Ok(all)
    }
}

/// The versions that a deletion is about: those of the subject, or `only` the one with a number, or the latest.
fn choose(
    all: &[(u32, Version)],
    only: Option<Option<u32>>,
    is_permanent: bool,
) -> Result<Vec<(u32, Version)>, SchemaError> {
    let one = match only {
        None => None,
        Some(Some(number)) => Some(all.iter().find(|(one, _)| *one == number)),
        Some(None) if is_permanent => Some(all.last()),
        Some(None) => Some(current(all).last()),
    };

    let one = one.map(|one| one.ok_or(SchemaError::NoVersion)).transpose()?;
    let named = one.map_or(all, std::slice::from_ref);
    let version = one.map(|(number, _)| *number);
    let live: Vec<_> = current(named).cloned().collect();
    match (is_permanent, live.is_empty()) {
        (false, false) => Ok(live),
        (false, true) => Err(SchemaError::Deleted { version }),
        (true, false) => Err(SchemaError::NotDeleted { version }),
        (true, true) => Ok(named.to_vec()),
    }
}

/// How many of `versions` have the schema `id`.
fn uses(versions: &[(u32, Version)], id: u32) -> usize {
    versions.iter().filter(|(_, version)| version.id == id && !version.is_erased).count()
}

async fn erase_schema(tx: &Tx, id: u32) -> Result<(), TransactError<SchemaError>> {
    let Some((schema, _)) = tx.get(&SCHEMAS, &(id,)).await? else { return Ok(()) };
    let kind = schema.kind();
    let Schema { text, references, .. } = schema;
    let digest = (NewSchema { kind, text, references, upcast: None }.digest(),);
    if tx.get(&DIGESTS, &digest).await?.is_some_and(|(known, _)| known == Id { id }) {
        tx.delete(&DIGESTS, &digest);
    }
    tx.put(&SCHEMAS, &(id,), &Schema { is_erased: true, ..Schema::default() }, None);
    Ok(())
}
