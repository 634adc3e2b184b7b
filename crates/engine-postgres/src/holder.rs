//! Exclusive ownership of the database: claiming it, and loading the sequencer's state for the new holder.

use crate::{
    Connect, OpenError, Standby,
    connection::{self, message_of},
    origin,
    replication::report_failover,
    schema::{self, Parameter, ms, signed, unsigned},
    session::Session,
};
use bytes::Bytes;
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::{CommitId, Committed, sequencer::Sequencer};
use std::{sync::Arc, time::Duration};
use tokio_postgres::{Client, Error, Row, error::SqlState, types::Type};

/// A claim also expires while the server is unavailable, or waits for its standby. Then its holder has this long to renew it.
const HEAD_START: Duration = Duration::from_millis(500);

/// Why an empty database is not used.
const UNFINISHED_RESTORE: &str =
    "a restore into it has not finished: wait for it, or run `outrigger restore` again";

/// The initial state of a new holder.
pub(crate) struct Held {
    pub(crate) client: Session,
    pub(crate) epoch: i64,
    pub(crate) last: Committed,
    pub(crate) has_long: bool,
    pub(crate) sequencer: Sequencer,
}

/// The database's WAL timeline; empty if the server does not report it.
pub(crate) async fn timeline(client: &Client) -> Result<String, Error> {
    match client.query_typed_one(schema::TIMELINE, &[]).await {
        Ok(row) => Ok(row.try_get(0).unwrap_or_default()),
        Err(error) if connection::is_transient(&error) => Err(error),
        Err(_) => Ok(String::new()),
    }
}

/// Creates the tables if they are missing, and returns the last holder and its timeline.
pub(crate) async fn prepare(client: &Client) -> Result<(String, String), OpenError> {
    if !schema::has_table(client, "outrigger_head").await? {
        client.batch_execute(schema::CREATE_TABLES).await?;
    }
    let head = client.query_typed_one(schema::READ_HEAD, &[]).await?;
    let layout: i32 = head.try_get(0)?;
    if layout > schema::LAYOUT {
        return Err(OpenError::Newer { layout });
    }
    Ok((head.get(1), head.get(2)))
}

/// Runs a statement that claims the head, after any transaction that has it locked; `None` if the claim is refused.
pub(crate) async fn claim(
    client: &Client,
    sql: &str,
    values: &[Parameter<'_>],
) -> Result<Option<Row>, Error> {
    if let Err(error) = client.batch_execute(schema::END_STALLED).await {
        tracing::debug!(
            error = message_of(&error),
            "the session of a stalled holder cannot be ended"
        );
    }

    let (begun, row, committed) = futures_util::join!(
        client.batch_execute("BEGIN; SET LOCAL lock_timeout = '1s'"),
        client.query_typed_opt(sql, values),
        client.batch_execute("COMMIT"),
    );
    let row = begun.and(row)?;
    committed.map(|()| row)
}

pub(crate) async fn hold(
    connect: &Connect,
    name: &str,
    world: &Arc<dyn World>,
) -> Result<Held, OpenError> {
    let client = connection::open(connect, &**world).await?;
    // Servers that only implement the wire protocol may not support this query.
    let standby = Standby::of(&client).await.ok();
    let mut warning = standby.and_then(Standby::warning);
    // The first write would block on a disconnected standby, so warn before it.
    if standby == Some(Standby::Disconnected)
        && let Some(warning) = warning.take()
    {
        tracing::warn!("{warning}");
    }

    let (holder, last_timeline) = prepare(&client).await?;
    if holder == schema::RESTORING {
        return Err(OpenError::Database(UNFINISHED_RESTORE.to_owned()));
    }

    let timeline = timeline(&client).await?;
    let acquired = async {
        let Some(head) = claim(&client, schema::HAS_EXPIRED, &[]).await? else { return Ok(None) };
        let has_expired: bool = head.get(0);
        if has_expired {
            world.sleep(HEAD_START).await;
        }

        let is_copy = origin::is_copy(&client).await?;
        let last = Committed { revision: unsigned(head.get(3)), time: Wall(unsigned(head.get(1))) };
        let gap = revision_gap(last, Wall(unsigned(head.get(2))));
        let values: [Parameter<'_>; 4] = [
            (&name, Type::TEXT),
            (&timeline, Type::TEXT),
            (&signed(gap), Type::INT8),
            (&is_copy, Type::BOOL),
        ];
        let row = claim(&client, schema::ACQUIRE_CLAIM, &values).await?;
        Ok::<_, Error>(row.map(|row| (row, gap, is_copy)))
    };

    let claimed = match acquired.await {
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => None,
        claimed => claimed?,
    };
    let (row, gap, is_copy) = claimed.ok_or(OpenError::InUse { holder })?;
    if is_copy {
        tracing::warn!(
            "the database is a copy, such as a restored dump; etags and fencing tokens skip ahead"
        );
    }

    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }

    let last = Committed { revision: unsigned(row.get(1)), time: Wall(unsigned(row.get(2))) };
    if !last_timeline.is_empty() && last_timeline != timeline {
        report_failover(&client, last.revision.saturating_sub(gap)).await;
    }
    origin::record(&client).await?;
    let sequencer = sequencer(&client, last, &**world).await?;
    let client = Session::prepare(client).await?;
    Ok(Held { client, epoch: row.get(0), last, has_long: row.get(3), sequencer })
}

/// How many revisions a new holder skips if commits may be lost. The gap grows with the time, so a database that is set
/// back twice continues higher the second time.
fn revision_gap(last: Committed, now: Wall) -> u64 {
    // A store without commits has no age.
    let time = if last.time == Wall(0) { now } else { last.time };
    let gap = Committed { time, ..last }.after_loss(now).revision - last.revision;
    gap - gap % schema::GAP_UNIT
}

/// Builds a sequencer that continues after `last`, with the upcoming expiries and the ids of recent commits.
pub(crate) async fn sequencer(
    client: &Client,
    last: Committed,
    world: &dyn World,
) -> Result<Sequencer, Error> {
    let mut sequencer = Sequencer::new(last.revision, last.time);
    for row in client.query_typed(schema::READ_COMMIT_IDS, &[]).await? {
        let ids: &[u8] = row.get(0);
        for record in ids.as_chunks::<COMMIT_ID_RECORD_BYTES>().0 {
            let (id, committed) = decode_commit_id(record);
            sequencer.remember(id, committed, world.mono());
        }
    }
    find_expiries(client, &mut sequencer, (Wall(0), Bytes::new())).await?;
    Ok(sequencer)
}

/// Maximum number of expiries loaded at once; up to twice as many stay in memory.
const EXPIRIES_MAX: usize = 500_000;

/// Keeps the nearest expiries in memory: drops the excess, and loads more when few are left.
pub(crate) async fn look_up_expiries(
    client: &Client,
    sequencer: &mut Sequencer,
) -> Result<(), Error> {
    while sequencer.expiries() > 2 * EXPIRIES_MAX {
        sequencer.forget_latest_expiry();
    }
    if sequencer.horizon().is_none() || sequencer.expiries() >= EXPIRIES_MAX / 2 {
        return Ok(());
    }
    match sequencer.fill() {
        Some(from) => find_expiries(client, sequencer, from).await,
        None => Ok(()),
    }
}

/// Loads the expiries from the given time and key on into `sequencer`.
async fn find_expiries(
    client: &Client,
    sequencer: &mut Sequencer,
    (at, key): (Wall, Bytes),
) -> Result<(), Error> {
    let sql = format!(
        "SELECT key, expires_ms FROM {} WHERE expires_ms >= $1 AND (expires_ms, key) >= ($1, $2) \
         ORDER BY expires_ms, key LIMIT {}",
        schema::entries(true),
        EXPIRIES_MAX + 1
    );

    let values: [Parameter<'_>; 2] = [(&ms(at), Type::INT8), (&&key[..], Type::BYTEA)];
    let rows = client.query_typed(&sql, &values).await?;
    let expiry = |row: &Row| (Wall(unsigned(row.get(1))), Bytes::copy_from_slice(row.get(0)));
    for (at, key) in rows.iter().take(EXPIRIES_MAX).map(expiry) {
        sequencer.restore_expiry(&key, at);
    }
    sequencer.end_filling(rows.get(EXPIRIES_MAX).map(expiry));
    Ok(())
}

/// Size of a commit id record: the id, the revision and the time.
const COMMIT_ID_RECORD_BYTES: usize = 32;

/// Encodes a commit's id with its result, as stored in the table.
pub(crate) fn encode_commit_id(id: CommitId, committed: Committed) -> [u8; COMMIT_ID_RECORD_BYTES] {
    let mut bytes = [0; COMMIT_ID_RECORD_BYTES];
    bytes[..16].copy_from_slice(&id.0);
    bytes[16..24].copy_from_slice(&committed.revision.to_be_bytes());
    bytes[24..].copy_from_slice(&committed.time.0.to_be_bytes());
    bytes
}

fn decode_commit_id(bytes: &[u8]) -> (CommitId, Committed) {
    let number =
        |at: usize| bytes[at..at + 8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let mut id = CommitId([0; 16]);
    id.0.copy_from_slice(&bytes[..16]);
    (id, Committed { revision: number(16), time: Wall(number(24)) })
}

/// The time before which commit ids are deleted.
pub(crate) fn commit_id_cutoff(time: Wall) -> i64 {
    let kept = outrigger_keyspace::limits::COMMIT_ID_AGE_MAX.as_millis();
    ms(Wall(time.0.saturating_sub(2 * u64::try_from(kept).unwrap_or(0))))
}

/// Whether the database has a store. Opening it would create one.
///
/// # Errors
/// When the database cannot be read.
pub async fn has_store(connect: &Connect, world: &dyn World) -> Result<bool, OpenError> {
    Ok(schema::has_table(&connection::open(connect, world).await?, "outrigger_head").await?)
}
