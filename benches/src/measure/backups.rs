//! What do scheduled backups cost writes, and does their memory depend on the size of the store?
//!
//! A runtime with a schedule begins with a full backup. So each round starts a runtime on the same data, with or without a schedule.

use crate::{
    measure::http::{Side, over_http_for, state_writes},
    process::{Folder, Server, outrigger, part},
    report::Figure,
    wire::{Protocol, Wire, request},
};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::{
    ops::Range,
    thread,
    time::{Duration, Instant},
};

const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_secs(3);
const CLIENTS: usize = 64;
/// Together a megabyte.
const VALUES_PER_REQUEST: usize = 100;
const VALUE_BYTES: usize = 10_000;
const SMALL_MEGABYTES: u64 = 1_000;
const LARGE_MEGABYTES: u64 = 10_000;
const BACKUP_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Nothing is restored, so nobody has the private key.
const RECIPIENT: &str = "age130dgltsytxrjy96mprwkrfgkfptfaakx4xt3yftvgajxnxs5nd3qnef5am";

pub(crate) fn cost() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let increments = writes(&home, "an increment every second")?;
    fill(&home, 0..part(SMALL_MEGABYTES))?;
    Ok(vec![increments, writes(&home, "a full backup of 1 GB")?])
}

pub(crate) fn memory() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    fill(&home, 0..part(SMALL_MEGABYTES))?;
    let small = FullBackup::take(&home)?;
    fill(&home, part(SMALL_MEGABYTES)..part(LARGE_MEGABYTES))?;
    let large = FullBackup::take(&home)?;
    let ratio = large.peak_megabytes / small.peak_megabytes;
    let figure = Figure::new("highest resident memory in a full backup of 10 GB", large.summary());
    Ok(vec![
        figure
            .beside(format!("of 1 GB: {}; ratio {ratio:.2}", small.summary()))
            .goal("at most 1.1", ratio <= 1.1),
    ])
}

struct FullBackup {
    peak_megabytes: f64,
    time: Duration,
}

impl FullBackup {
    fn take(home: &Folder) -> Result<Self> {
        let archive = Folder::new()?;
        let began = Instant::now();
        let mut server = with_schedule(home, &archive)?;
        while !archive.path().read_dir()?.flatten().any(|it| it.path().join("BACKUP").exists()) {
            ensure!(began.elapsed() < BACKUP_TIME_MAX, "no backup: {}", server.log());
            thread::sleep(Duration::from_secs(1));
        }
        let taken =
            Self { peak_megabytes: server.status("VmHWM")? as f64 / 1024.0, time: began.elapsed() };
        server.stop()?;
        Ok(taken)
    }

    fn summary(&self) -> String {
        format!("{:.0} MB, in {} s", self.peak_megabytes, self.time.as_secs())
    }
}

fn plain(home: &Folder) -> Result<Server> {
    outrigger(home, &["--app-id=shop"])
}

fn with_schedule(home: &Folder, archive: &Folder) -> Result<Server> {
    let location = archive.path().to_string_lossy();
    outrigger(
        home,
        &[
            "--app-id=shop",
            "--backup-every=1s",
            "--backup-to",
            &location,
            "--backup-recipient",
            RECIPIENT,
        ],
    )
}

fn writes(home: &Folder, backup: &str) -> Result<Figure> {
    let scripts = state_writes(CLIENTS);
    let measure = |mut server: Server| {
        let turn = over_http_for(ROUND, &server, &scripts, &[204])?;
        server.stop().map(|()| turn)
    };
    let mut with = Side::default();
    let mut without = Side::default();
    for _ in 0..ROUNDS {
        without.0.push(measure(plain(home)?)?);
        let archive = Folder::new()?;
        with.0.push(measure(with_schedule(home, &archive)?)?);
        ensure!(archive.path().join("ARCHIVE").exists(), "no backup has begun");
    }
    let ratio = with.times(&without).unwrap_or_default();
    Ok(Figure::new(
        &format!("durable writes, {CLIENTS} connections, during {backup}"),
        with.summary_without_cpu(),
    )
    .beside(format!("without backups: {}; ratio {ratio:.2}", without.summary_without_cpu()))
    .goal("0.9x or more", ratio >= 0.9))
}

fn fill(home: &Folder, megabytes: Range<u64>) -> Result<()> {
    let mut server = plain(home)?;
    let mut wire = Wire::open(server.port, Protocol::Http)?;
    let value = "x".repeat(VALUE_BYTES);
    for megabyte in megabytes {
        let item =
            |number| json!({"key": format!("stock-{megabyte:05}-{number:02}"), "value": value});
        let body = serde_json::to_vec(&Value::from_iter((0..VALUES_PER_REQUEST).map(item)))?;
        let status = wire.exchange(&request("POST", "/v1.0/state/statestore", &[], &body))?;
        ensure!(status == 204, "{}", String::from_utf8_lossy(wire.response()));
    }
    server.stop()
}
