//! PostgreSQL for tests: the server of Debian's package, in a folder of its own.
//!
//! The user `postgres` needs no password; every other user does. The certificate is for the name `localhost` only.

use super::Process;
use crate::{Folder, clock, ports, skip, tools, wait};
use anyhow::{Context, Result, bail, ensure};
use std::{
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

const PROGRAMS: &str = "/usr/lib/postgresql";
const PGBOUNCER: &str = "/usr/sbin/pgbouncer";
const ACCESS: &str = "host all postgres 127.0.0.1/32 trust\nhost replication postgres 127.0.0.1/32 trust\nhostssl all no_tls 127.0.0.1/32 reject\nhost all all 127.0.0.1/32 scram-sha-256\n";

/// A running server.
#[derive(Debug)]
pub struct Postgres {
    /// Where it listens, on 127.0.0.1.
    pub port: u16,
    process: Option<Process>,
    /// Whether a commit waits for the disk. Tests kill only processes, so they do without.
    flushes: bool,
    /// How far its clock is behind.
    lag: Duration,
    folder: Folder,
}

impl Postgres {
    /// The server that all tests of this process share.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<std::result::Result<Postgres, String>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| Self::start().map_err(|error| format!("{error:#}")));
        shared.as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    /// A server for the caller alone, which it may kill.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start() -> Result<Self> {
        let mut server = Self::create()?;
        server.restart()?;
        Ok(server)
    }

    /// A server that has not been started yet.
    fn create() -> Result<Self> {
        let folder = Folder::new("postgres")?;
        let data = folder.join("data");
        make_folder(&data)?;
        let data = data.to_string_lossy().into_owned();
        run(&mut program("initdb", &["-D", &data, "-U", "postgres", "-A", "trust", "--no-sync"])?)?;
        std::fs::write(folder.join("data/pg_hba.conf"), ACCESS)?;
        let key = format!("{data}/server.key");
        let certificate = format!("{data}/server.crt");
        let mut make = as_owner("openssl");
        make.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj"]);
        make.args(["/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]);
        make.args(["-addext", "basicConstraints=critical,CA:FALSE"]);
        run(make.args(["-keyout", &key, "-out", &certificate]))?;
        Ok(Self::in_folder(folder))
    }

    fn in_folder(folder: Folder) -> Self {
        Self { port: ports::free(), folder, process: None, flushes: false, lag: Duration::ZERO }
    }

    /// A server with continuous archiving and a base backup, for [`Postgres::recover_to`]. Its clock is `lag` behind.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn archiving(lag: Duration) -> Result<Self> {
        let mut server = Self::create()?;
        server.lag = lag;
        let archive = server.folder.join("archive");
        make_folder(&archive)?;
        let archive = archive.display();
        let settings = format!(
            "archive_mode = on\narchive_command = 'cp %p {archive}/%f'\nrestore_command = 'cp {archive}/%f %p'\n"
        );
        server.folder.write("data/postgresql.auto.conf", &settings)?;
        server.restart()?;
        server.base_backup(&server.folder.join("base"), &[])?;
        Ok(server)
    }

    /// Replaces the data with the base backup, and replays the archive up to `time`, which has passed. It works once.
    ///
    /// # Errors
    /// When the server is not [`Postgres::archiving`], or does not start again.
    pub fn recover_to(&mut self, time: &str) -> Result<()> {
        // A recovery fails unless the archive has a commit after its target.
        self.sql("postgres", "create table after_the_target ()")?;
        let last = self.sql("postgres", "select pg_walfile_name(pg_switch_wal())")?;
        let is_archived = format!("select last_archived_wal >= '{last}' from pg_stat_archiver");
        self.until_true("the archive", &is_archived);
        self.kill();

        std::fs::rename(self.folder.join("data"), self.folder.join("lost"))?;
        std::fs::rename(self.folder.join("base"), self.folder.join("data"))?;
        let settings = std::fs::read_to_string(self.folder.join("data/postgresql.auto.conf"))?;
        let target = format!("recovery_target_time = '{time}'\nrecovery_target_action = promote\n");
        self.folder.write("data/postgresql.auto.conf", &(settings + &target))?;
        self.folder.write("data/recovery.signal", "")?;
        self.restart()?;
        self.until_true("the end of the recovery", "select not pg_is_in_recovery()");
        Ok(())
    }

    fn until_true(&self, what: &str, query: &str) {
        wait::eventually(what, || self.sql("postgres", query).ok().filter(|answer| answer == "t"));
    }

    /// Copies the data into the new folder `target`, with these `flags` of `pg_basebackup`.
    fn base_backup(&self, target: &Path, flags: &[&str]) -> Result<()> {
        make_folder(target)?;
        let from = format!("host=127.0.0.1 port={} user=postgres sslmode=disable", self.port);
        let mut backup = program("pg_basebackup", &["-d", &from, "-c", "fast", "--no-sync"])?;
        run(backup.args(flags).arg("-D").arg(target))
    }

    /// A server whose commits wait for the disk, for benchmarks.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn flushing() -> Result<Self> {
        let mut server = Self::start()?;
        server.kill();
        server.flushes = true;
        server.restart()?;
        Ok(server)
    }

    /// A streaming standby of this server.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn standby(&self) -> Result<Self> {
        let folder = Folder::new("postgres-standby")?;
        self.base_backup(&folder.join("data"), &["-R"])?;
        let mut server = Self::in_folder(folder);
        server.restart()?;
        Ok(server)
    }

    /// PgBouncer in transaction mode in front of this server, and its port.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn pgbouncer(&self) -> Result<(Process, u16)> {
        self.pgbouncer_in("transaction")
    }

    /// PgBouncer with the `pool_mode` `mode`, and its port.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn pgbouncer_in(&self, mode: &str) -> Result<(Process, u16)> {
        ensure!(Path::new(PGBOUNCER).exists(), skip::missing("PgBouncer"));
        let port = ports::free();
        // Round robin: consecutive transactions of a client get different connections.
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = {mode}\n\
             server_round_robin = 1\nserver_login_retry = 1\nadmin_users = postgres\n",
            self.port
        );
        let file = self.folder.write(&format!("pgbouncer-{port}/pgbouncer.ini"), &settings)?;
        let process = Process::spawn(as_owner(PGBOUNCER).arg(&file), &file.with_file_name(""))?;
        wait::eventually("PgBouncer listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        Ok((process, port))
    }

    /// Starts it again after [`Postgres::kill`].
    ///
    /// # Errors
    /// When it does not answer in time; the error holds its log.
    pub fn restart(&mut self) -> Result<()> {
        let data = self.folder.join("data");
        let port = self.port.to_string();
        let mut command = server_program(self.lag)?;
        command.args(["-p", &port, "-c", "listen_addresses=127.0.0.1"]);
        command.args([
            "-c",
            "unix_socket_directories=",
            "-c",
            if self.flushes { "fsync=on" } else { "fsync=off" },
            "-c",
            "ssl=on",
            "-c",
            "max_connections=300",
            "-c",
            "max_prepared_transactions=100",
        ]);
        command.arg("-D").arg(&data);
        // Leftover processes of a killed server can block the start for a moment.
        for _ in 0..3 {
            self.process = Some(Process::spawn(&command, self.folder.path())?);
            let time = Duration::from_secs(10);
            if wait::poll(time, || self.sql("postgres", "select 1").ok()).is_some() {
                return Ok(());
            }
            self.kill();
        }
        let log = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        bail!("PostgreSQL does not answer:\n{log}")
    }

    /// Kills the server without a graceful shutdown.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill();
        }
    }

    /// A new empty database, and its connection string for the user `postgres`.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn database(&self) -> Result<(String, String)> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("test{}", NEXT.fetch_add(1, Ordering::Relaxed));
        self.sql("postgres", &format!("create database {name}"))?;
        let url = format!("postgres://postgres@127.0.0.1:{}/{name}", self.port);
        Ok((name, url))
    }

    /// Runs statements in a database, and returns their rows, with `|` between the columns.
    ///
    /// # Errors
    /// If the server returns an error.
    pub fn sql(&self, database: &str, text: &str) -> Result<String> {
        let port = self.port.to_string();
        let mut psql = Command::new(folder()?.join("psql"));
        psql.args([
            "-X",
            "-A",
            "-t",
            "-q",
            "-v",
            "ON_ERROR_STOP=1",
            "-h",
            "127.0.0.1",
            "-p",
            &port,
        ]);
        // The handshake would cost more than most statements.
        psql.env("PGSSLMODE", "disable");
        let output = psql.args(["-U", "postgres", "-d", database, "-c", text]).output()?;
        if !output.status.success() {
            bail!("{}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
    }

    /// The file with its certificate.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.join("data/server.crt")
    }
}

/// The folder with the programs of the newest version that is installed.
fn folder() -> Result<PathBuf> {
    let versions = std::fs::read_dir(PROGRAMS).into_iter().flatten().flatten();
    let folders = versions.map(|version| version.path().join("bin"));
    let found = folders.filter(|folder| folder.join("postgres").exists()).max();
    found.ok_or_else(|| skip::missing("PostgreSQL"))
}

fn program(name: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = as_owner(&folder()?.join(name).to_string_lossy());
    command.args(arguments);
    Ok(command)
}

/// The server, with a wall clock that is `lag` behind.
fn server_program(lag: Duration) -> Result<Command> {
    if lag.is_zero() {
        return program("postgres", &[]);
    }
    // libfaketime makes a semaphore, so it must be loaded after the change of user.
    let mut command = as_owner("env");
    command.arg(format!("LD_PRELOAD={}", clock::library()?.display()));
    command.arg(format!("FAKETIME=-{}", lag.as_secs_f64()));
    command.args(["FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]);
    command.arg(folder()?.join("postgres"));
    Ok(command)
}

/// The server refuses to run as root.
fn as_owner(program: &str) -> Command {
    if !tools::is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--init-groups", program]);
    command.current_dir(Path::new("/"));
    command
}

/// Makes a folder that belongs to the server's user.
fn make_folder(path: &Path) -> Result<()> {
    run(Command::new("install").args(["-d", "-m", "700"]).args(owner()).arg(path))
}

fn owner() -> &'static [&'static str] {
    if tools::is_root() { &["-o", "postgres", "-g", "postgres"] } else { &[] }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed:\n{stderr}");
    Ok(())
}
