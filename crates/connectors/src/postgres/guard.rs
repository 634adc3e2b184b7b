//! The function with which a statement depends on the guard of a shard.
//!
//! It takes an advisory lock, shared unless the statement changes the guard, and then looks at the guard with a new snapshot, which
//! only a function can do within one statement. It returns the statement's key, so that it can stand in place of that.

use super::tables::{Tables, Version};

/// The SQLSTATE with which it fails if the guard has another etag.
pub(super) const CHANGED: &str = "OR001";

fn name(tables: &Tables) -> String {
    format!("outrigger_guard_{:016x}", outrigger_resilience::sticky_key(tables.state.as_bytes()))
}

/// The key `$1`, if the guard `$6` has the etag `$7`.
pub(super) fn key(tables: &Tables) -> String {
    format!("(SELECT {}($1, $6, $7))", name(tables))
}

/// Creates the function unless it exists.
///
/// Writers queue behind one who waits to change the guard, so that wait is short, and so is the pause that a transaction may take.
/// Above `READ COMMITTED` there is no new snapshot, and the row's lock reveals a change instead.
pub(super) fn create(tables: &Tables) -> String {
    let name = name(tables);
    let state = &tables.state;
    let etag = if tables.version == Version::One { "xmin" } else { "etag" };
    format!(
        "DO $do$ BEGIN IF to_regprocedure('{name}(text, text, text)') IS NULL THEN
           CREATE FUNCTION {name}(text, text, text) RETURNS text LANGUAGE plpgsql AS $body$
           DECLARE ignored text := set_config('idle_in_transaction_session_timeout', '10s', true);
           BEGIN
             IF $1 = $2 THEN
               ignored := set_config('lock_timeout', '1s', true);
               ignored := pg_advisory_xact_lock(hashtext($2));
             ELSE
               ignored := pg_advisory_xact_lock_shared(hashtext($2));
             END IF;
             IF current_setting('transaction_isolation') <> 'read committed' THEN
               PERFORM 1 FROM {state} WHERE key = $2 FOR SHARE;
             END IF;
             PERFORM 1 FROM {state} WHERE key = $2 AND {etag}::text = $3;
             IF NOT FOUND THEN
               RAISE 'the map of the shards has changed' USING ERRCODE = '{CHANGED}';
             END IF;
             RETURN $1;
           END $body$;
         END IF; EXCEPTION WHEN duplicate_function OR unique_violation THEN NULL; END $do$"
    )
}
