//! Operations on PostgreSQL, beside pgx.

use super::traffic::{Access, Writers};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{
    Folder, eventually,
    servers::{Postgres, make_certificate},
};
use std::fs;

fn access(url: String) -> Access {
    Access { kind: "postgresql/v2", entries: vec![("url", url.clone())], usual: ("postgres", url) }
}

fn keys(server: &Postgres, database: &str) -> String {
    server.sql(database, "select key from state union all select key from usual").unwrap()
}

fn end_connections(server: &Postgres, database: &str) {
    let all = format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where datname = '{database}'"
    );
    server.sql("template1", &all).unwrap();
}

#[test]
fn the_password_is_rotated() {
    let server = Postgres::shared().unwrap();
    let (database, _) = server.database().unwrap();
    let login = |password| {
        access(format!("postgres://rotated:{password}@127.0.0.1:{}/{database}", server.port))
    };
    server.sql(&database, "create role rotated superuser login password 'old'").unwrap();
    let mut writers = Writers::saving(&login("old"));
    writers.during(|| drop(server.sql(&database, "alter role rotated password 'new'").unwrap()));
    writers.replace(Writers::saving(&login("new")));
    writers.during(|| end_connections(server, &database));
    writers.judge_keys(&keys(server, &database), 0);
}

#[test]
#[ignore = "a long form"]
fn the_certificate_is_rotated() {
    let server = Postgres::start().unwrap();
    let next = Folder::new("postgres-tls").unwrap();
    make_certificate(next.path()).unwrap();
    let both = [server.certificate(), next.join("server.crt")]
        .map(|file| fs::read_to_string(file).unwrap());
    let trusted = next.write("trusted.crt", &both.concat()).unwrap();
    let options = format!("sslmode=verify-full&sslrootcert={}", trusted.display());
    let mut writers = Writers::saving(&access(format!(
        "postgres://postgres@localhost:{}/postgres?{options}",
        server.port
    )));
    writers.during(|| {
        for name in ["server.crt", "server.key"] {
            fs::write(
                server.certificate().with_file_name(name),
                fs::read(next.join(name)).unwrap(),
            )
            .unwrap();
        }
        server.sql("postgres", "select pg_reload_conf(), pg_sleep(0.2)").unwrap();
        end_connections(&server, "postgres");
    });
    writers.judge_keys(&keys(&server, "postgres"), 0);
}

/// `stop` ends the primary, and its standby is promoted.
fn failover(in_flight: usize, stop: impl FnOnce(&mut Postgres) + Send) {
    let mut primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", primary.port, standby.port);
    let mut writers = Writers::saving(&access(format!(
        "postgres://postgres@{hosts}/postgres?target_session_attrs=read-write"
    )));
    writers.during(|| {
        stop(&mut primary);
        standby.sql("postgres", "select pg_promote()").unwrap();
    });
    writers.judge_keys(&keys(&standby, "postgres"), in_flight);
}

#[test]
fn a_planned_failover() {
    failover(0, |primary| {
        let file = primary.certificate().with_file_name("postmaster.pid");
        let id = fs::read_to_string(&file).unwrap().lines().next().unwrap().parse().unwrap();
        kill(Pid::from_raw(id), Signal::SIGINT).unwrap();
        eventually("it has stopped", || (!file.exists()).then_some(()));
    });
}

#[test]
#[ignore = "a long form"]
fn an_unplanned_failover() {
    failover(1, Postgres::kill);
}
