//! The SQL schema and statements.
//!
//! | table | what |
//! |---|---|
//! | `outrigger_head` | one row: the layout, who holds the database, and the last revision |
//! | `outrigger_entry` | the map |
//! | `outrigger_long_entry` | entries whose keys are too long for an index |
//! | `outrigger_names` | the ids of the commits of the last minute, a row for each transaction |
//! | `outrigger_standby` | when a runtime was last ready to take over; made by the first |
//! | `outrigger_origin` | one row: where the last holder found these tables, which tells a restored dump from the original |
//! | `outrigger_loss` | a row for each time that acknowledged commits were lost, or with 0 commits may have been; made with the first |
//!
//! No setting outlives its transaction, and behind a pooler no statement is prepared by name, so that poolers in transaction mode work.

use outrigger_kernel::Wall;
use std::time::Duration;
use tokio_postgres::{
    Client, Error,
    types::{ToSql, Type},
};

/// A parameter of a statement, with its type.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A statement with the types of its parameters.
pub(crate) struct TypedSql {
    pub(crate) text: &'static str,
    pub(crate) types: &'static [Type],
}

/// The layout of these tables. A newer one is refused.
pub(crate) const LAYOUT: i32 = 1;
/// Longest key that the index takes, with room to spare: its rows have at most 2,704 bytes.
pub(crate) const INDEXED_BYTES_MAX: usize = 2_000;
/// How long a claim lasts without renewal; the statements below repeat this value in milliseconds.
pub(crate) const CLAIM_TTL: Duration = Duration::from_secs(5);
/// Revisions that are skipped where commits may have been lost, so that none is given out twice.
pub(crate) const REVISION_GAP: u64 = outrigger_keyspace::limits::REVISIONS_SKIPPED;
/// Every gap is a multiple of this, so that the commits on both sides of a gap can still be counted.
pub(crate) const GAP_UNIT: u64 = 1 << 20;

/// Creates the tables. An advisory lock serializes concurrent runs.
pub(crate) const CREATE_TABLES: &str = "
BEGIN;
SELECT pg_advisory_xact_lock(7741526020);
CREATE TABLE IF NOT EXISTS outrigger_head (one bool PRIMARY KEY DEFAULT true CHECK (one), layout int NOT NULL,
  epoch bigint NOT NULL, holder text NOT NULL, until_ms bigint NOT NULL, revision bigint NOT NULL, time_ms bigint NOT NULL,
  timeline text NOT NULL);
CREATE TABLE IF NOT EXISTS outrigger_entry (key bytea PRIMARY KEY, value bytea NOT NULL, revision bigint NOT NULL,
  expires_ms bigint);
CREATE INDEX IF NOT EXISTS outrigger_entry_due ON outrigger_entry (expires_ms) WHERE expires_ms IS NOT NULL;
CREATE TABLE IF NOT EXISTS outrigger_long_entry (key bytea NOT NULL, value bytea NOT NULL, revision bigint NOT NULL,
  expires_ms bigint);
CREATE TABLE IF NOT EXISTS outrigger_names (revision bigint PRIMARY KEY, time_ms bigint NOT NULL, ids bytea NOT NULL);
ALTER TABLE outrigger_entry ALTER COLUMN value SET STORAGE EXTERNAL;
INSERT INTO outrigger_head VALUES (true, 1, 0, '', 0, 0, 0, '') ON CONFLICT DO NOTHING;
COMMIT";

pub(crate) async fn has_table(client: &Client, name: &str) -> Result<bool, Error> {
    let sql = "SELECT to_regclass($1) IS NOT NULL";
    Ok(client.query_typed_one(sql, &[(&name, Type::TEXT)]).await?.get(0))
}

/// The WAL timeline. It changes when a standby is promoted, which may lack the last commits.
pub(crate) const TIMELINE: &str = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";

/// Has a row if the claim is over, which says whether it has expired rather than been released. Then follow the
/// time of the last commit, the server's time, and the revision.
pub(crate) const HAS_EXPIRED: &str = "
SELECT until_ms > 0, time_ms, (extract(epoch FROM clock_timestamp()) * 1000)::bigint, revision
FROM outrigger_head WHERE until_ms < (extract(epoch FROM clock_timestamp()) * 1000)::bigint FOR UPDATE";

/// Claims the database. After a timeline change or in a copy (`$4`), which may have lost commits, revisions skip far beyond all
/// acknowledged ones, so that none is used twice.
pub(crate) const ACQUIRE_CLAIM: &str = "
UPDATE outrigger_head SET epoch = epoch + 1, holder = $1, timeline = $2,
  until_ms = (extract(epoch FROM clock_timestamp()) * 1000)::bigint + 5000,
  revision = CASE WHEN timeline IN ('', $2) AND NOT $4 THEN revision ELSE revision + $3 END
WHERE until_ms < (extract(epoch FROM clock_timestamp()) * 1000)::bigint
RETURNING epoch, revision, time_ms, EXISTS (SELECT FROM outrigger_long_entry)";

/// Renews the claim after a reconnect. A smaller epoch is that of a standby that never received the claim.
pub(crate) const RECLAIM: &str = "
UPDATE outrigger_head SET epoch = $1, holder = $2, until_ms = (extract(epoch FROM clock_timestamp()) * 1000)::bigint + 5000
WHERE epoch < $1 OR (epoch = $1 AND holder = $2) RETURNING revision, timeline, EXISTS (SELECT FROM outrigger_long_entry)";

pub(crate) const SET_TIMELINE: &str =
    "UPDATE outrigger_head SET revision = greatest(revision, $1), timeline = $2 WHERE epoch = $3";

/// A holder that is paused or cut off in the middle of a transaction keeps the head locked. Once its claim has expired, this
/// ends its session.
pub(crate) const END_STALLED: &str = "
SELECT pg_terminate_backend(pid) FROM pg_stat_activity, outrigger_head AS head
WHERE backend_xid = head.xmax AND wait_event = 'ClientRead' AND xact_start < clock_timestamp() - interval '1 second'
  AND until_ms < (extract(epoch FROM clock_timestamp()) * 1000)::bigint";

/// The condition lets it use the index.
pub(crate) static READ_REVISION: TypedSql =
    TypedSql { text: "SELECT revision, epoch FROM outrigger_head WHERE one", types: &[] };

pub(crate) const READ_HEAD: &str = "SELECT layout, holder, timeline FROM outrigger_head";

/// Whether commits wait for a standby, and whether one is connected. Users without `pg_monitor` see no `sync_state`.
pub(crate) const STANDBY: &str = "
SELECT current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('off', 'local'),
  EXISTS (SELECT FROM pg_stat_replication WHERE coalesce(sync_state, 'sync') IN ('sync', 'quorum'))";

pub(crate) fn record_loss(revision: u64, commits: u64) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS outrigger_loss (revision bigint PRIMARY KEY, commits bigint NOT NULL, noticed timestamptz NOT NULL);
         INSERT INTO outrigger_loss VALUES ({revision}, {commits}, now()) ON CONFLICT DO NOTHING"
    )
}

pub(crate) const LOST: &str = "
SELECT coalesce(sum(commits), 0)::bigint, coalesce(bool_or(commits = 0), false) FROM outrigger_loss
WHERE noticed > now() - interval '7 days'";

/// The revision between `$1` and `$2` at which a new holder found the database after a failover.
pub(crate) const FOUND_AFTER_FAILOVER: &str = "SELECT min(revision) FROM outrigger_loss WHERE commits = 0 AND revision >= $1 AND revision < $2";

pub(crate) const IS_FREE: &str = "
SELECT until_ms < (extract(epoch FROM clock_timestamp()) * 1000)::bigint
  AND NOT EXISTS (SELECT FROM outrigger_entry) AND NOT EXISTS (SELECT FROM outrigger_long_entry) FROM outrigger_head";

/// Stands in place of the holder's name from the start of a restore until its data is committed.
pub(crate) const RESTORING: &str = "an unfinished restore";

/// Replaces the holder's name `$1` by `$2`, unless the database is claimed.
pub(crate) const REPLACE_HOLDER: &str = "
UPDATE outrigger_head SET holder = $2
WHERE holder = $1 AND until_ms < (extract(epoch FROM clock_timestamp()) * 1000)::bigint";

pub(crate) const IMPORTED: &str = "UPDATE outrigger_head SET holder = '', epoch = epoch + 1, revision = greatest(revision, $1), time_ms = greatest(time_ms, $2)";

/// A subquery that makes the commit of its transaction wait for the disk, also where the server, the database or the role is tuned not to wait.
macro_rules! wait_for_disk {
    () => {
        "(SELECT set_config('synchronous_commit', 'local', true) WHERE current_setting('synchronous_commit') = 'off')"
    };
}

/// Begins a transaction whose commit waits for the disk.
pub(crate) const BEGIN_DURABLE: &str = concat!("BEGIN; SELECT ", wait_for_disk!());

/// Advances the head and renews the claim. Divides by zero, which aborts the transaction, if the holder was replaced or
/// the database is at another revision. The commit will wait for the disk.
pub(crate) static ADVANCE_HEAD: TypedSql = TypedSql {
    text: concat!(
        "
WITH held AS (UPDATE outrigger_head SET revision = $1, time_ms = $2,
  until_ms = (extract(epoch FROM clock_timestamp()) * 1000)::bigint + 5000
  WHERE epoch = $3 AND revision = $4 RETURNING 1)
SELECT 1 / count(*), ",
        wait_for_disk!(),
        " FROM held"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8, Type::INT8],
};

pub(crate) const RELEASE_CLAIM: &str = "UPDATE outrigger_head SET until_ms = 0 WHERE epoch = $1";

/// Keys, values, revisions and expiry times.
const ENTRY_COLUMNS: &[Type] =
    &[Type::BYTEA_ARRAY, Type::BYTEA_ARRAY, Type::INT8_ARRAY, Type::INT8_ARRAY];
pub(crate) static PUT: TypedSql = TypedSql {
    text: "
INSERT INTO outrigger_entry SELECT * FROM unnest($1::bytea[], $2::bytea[], $3::bigint[], $4::bigint[])
ON CONFLICT (key) DO UPDATE SET value = excluded.value, revision = excluded.revision, expires_ms = excluded.expires_ms",
    types: ENTRY_COLUMNS,
};
pub(crate) static PUT_LONG: TypedSql = TypedSql {
    text: "
INSERT INTO outrigger_long_entry SELECT * FROM unnest($1::bytea[], $2::bytea[], $3::bigint[], $4::bigint[])",
    types: ENTRY_COLUMNS,
};
pub(crate) const DELETE: &str = "DELETE FROM outrigger_entry WHERE key = ANY($1)";
pub(crate) const DELETE_LONG: &str = "DELETE FROM outrigger_long_entry WHERE key = ANY($1)";
pub(crate) const INSERT_COMMIT_IDS: &str = "INSERT INTO outrigger_names VALUES ($1, $2, $3)";
pub(crate) const PRUNE_COMMIT_IDS: &str = "DELETE FROM outrigger_names WHERE time_ms < $1";
pub(crate) const READ_COMMIT_IDS: &str = "SELECT ids FROM outrigger_names ORDER BY revision";

/// Like [`FIND`] without long keys. The subquery hides the number of keys from the planner.
/// Otherwise it would plan each execution anew, since its generic plan assumes ten keys, and so seems to cost more than one for fewer.
pub(crate) static FIND_INDEXED: TypedSql = TypedSql {
    text: "
SELECT key, value, revision, expires_ms FROM outrigger_entry WHERE key = ANY((SELECT $1)::bytea[])",
    types: &[Type::BYTEA_ARRAY],
};

/// The statements of nearly every transaction. Scans and deletes are not among them, since their best plans depend on their parameters.
/// The reads come first, so that they are prepared also while a lock keeps writes out.
pub(crate) static FREQUENT: [&TypedSql; 4] = [&READ_REVISION, &FIND_INDEXED, &ADVANCE_HEAD, &PUT];

/// The relation to read entries from: the entry table, or its union with the table of long keys.
pub(crate) fn entries(has_long: bool) -> &'static str {
    if has_long {
        "(SELECT * FROM outrigger_entry UNION ALL SELECT * FROM outrigger_long_entry) AS entries"
    } else {
        "outrigger_entry"
    }
}

/// Finds the entries at the keys `$1`.
pub(crate) const FIND: &str = "
SELECT key, value, revision, expires_ms FROM outrigger_entry WHERE key = ANY($1)
UNION ALL SELECT key, value, revision, expires_ms FROM outrigger_long_entry WHERE key = ANY($1)";

/// A time in milliseconds, as stored in the tables.
pub(crate) fn ms(time: Wall) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}

/// Converts a stored number, which is never negative.
pub(crate) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
