//! PostgreSQL errors as messages with cause and remedy.

use super::target::PostgresTarget;
use outrigger_kernel::markers::Marker;
use outrigger_keyspace::StoreFault;
use std::{error::Error as _, io};
use tokio_postgres::{
    Error,
    error::{DbError, Severity, SqlState},
};

/// Cause and remedy for a server that refuses writes.
pub(super) fn read_only() -> String {
    format!(
        "is a read-only replica {}: name the primary, or all servers with target_session_attrs=read-write",
        Marker::ReadOnly
    )
}

/// A statement that failed. Its text names the server, the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PostgresFault {
    message: String,
    code: Option<SqlState>,
    effect: StatementEffect,
}

/// The effect that the failed statement may have had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatementEffect {
    /// Nothing.
    Nothing,
    /// Nothing, because concurrent transactions changed the same rows.
    Contended,
    /// Nothing, because the disk is full.
    Full,
    /// The statement may or may not have taken effect.
    Unknown,
}

impl PostgresFault {
    /// The SQLSTATE code, if the error came from the server.
    #[must_use]
    pub fn code(&self) -> Option<&SqlState> {
        self.code.as_ref()
    }

    /// Whether the statement may have taken effect despite the error.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.effect == StatementEffect::Unknown
    }

    /// Whether concurrent transactions changed the same rows, so that an immediate retry makes sense.
    pub(super) fn is_contended(&self) -> bool {
        self.effect == StatementEffect::Contended
    }

    /// Whether the server refuses the data itself: an invalid value, a violated constraint, or a key that is too long.
    pub(super) fn is_of_data(&self) -> bool {
        let class = self.code.as_ref().and_then(|code| code.code().get(..2));
        matches!(class, Some("22" | "23" | "54"))
    }

    /// This fault for a read-only statement, whose effect is never uncertain.
    #[must_use]
    pub(super) fn for_read(mut self) -> Self {
        if self.is_uncertain() {
            self.effect = StatementEffect::Nothing;
        }
        self
    }

    /// A timeout of a connect or a statement.
    pub(super) fn timeout(target: &PostgresTarget, what: &str, sent: bool) -> Self {
        let effect = if sent { StatementEffect::Unknown } else { StatementEffect::Nothing };
        Self {
            message: format!("PostgreSQL at {} {what} {}", target.place, target.origin),
            code: None,
            effect,
        }
    }

    /// The fault of a statement that was sent.
    pub(super) fn of(target: &PostgresTarget, error: &Error) -> Self {
        let code = error.code().cloned();
        let effect = match &code {
            _ if error.as_db_error().is_some_and(leaves_outcome_open) => StatementEffect::Unknown,
            Some(code) if *code == SqlState::DISK_FULL => StatementEffect::Full,
            Some(code) if is_contention(code) => StatementEffect::Contended,
            Some(_) => StatementEffect::Nothing,
            None => StatementEffect::Unknown,
        };
        let message =
            format!("PostgreSQL at {} {} {}", target.place, describe(target, error), target.origin);
        Self { message, code, effect }
    }
}

impl From<PostgresFault> for StoreFault {
    fn from(fault: PostgresFault) -> Self {
        match fault.effect {
            StatementEffect::Nothing => Self::Unavailable(fault.message),
            StatementEffect::Contended => Self::Contended,
            StatementEffect::Full => Self::Full(fault.message),
            StatementEffect::Unknown => Self::Unknown(fault.message),
        }
    }
}

/// Whether the statement may have been committed although this error has arrived.
fn leaves_outcome_open(error: &DbError) -> bool {
    let code = error.code();
    match error.parsed_severity() {
        // The server ends the connection, perhaps after it has done the work. If it crashes, as it does without space for its
        // write-ahead log, recovery may find the commit.
        Some(Severity::Fatal | Severity::Panic) => true,
        // The server's own complaint about a request, such as a wrong number of parameters.
        Some(Severity::Error) if *code == SqlState::PROTOCOL_VIOLATION => false,
        // A pooler has lost the server or has stopped waiting for it, and the statement may run on. Poolers send the severity only
        // as text. PgBouncer's codes are of the class 08.
        _ => {
            error.severity() == "FATAL"
                || code.code().starts_with("08")
                || *code == SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN
        }
    }
}

fn is_contention(code: &SqlState) -> bool {
    [SqlState::T_R_DEADLOCK_DETECTED, SqlState::T_R_SERIALIZATION_FAILURE].contains(code)
}

/// Cause and remedy, to follow "PostgreSQL at ADDRESS".
fn describe(target: &PostgresTarget, error: &Error) -> String {
    let PostgresTarget { user, database, .. } = target;
    let Some(db_error) = error.as_db_error() else { return describe_transport(error) };
    let text = db_error.message();
    match db_error.code() {
        code if *code == SqlState::INVALID_PASSWORD => {
            format!("refuses the login of the user {user}: check the password")
        }
        code if *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            format!("refuses the login: {text}; its pg_hba.conf says who may connect from where")
        }
        code if *code == SqlState::INVALID_CATALOG_NAME => {
            format!(
                "has no database {database}: make it with `createdb {database}`, or correct the name"
            )
        }
        code if *code == SqlState::INSUFFICIENT_PRIVILEGE => {
            format!(
                "does not let the user {user} do this {}: {text}; grant the right to that user",
                Marker::Denied
            )
        }
        code if *code == SqlState::READ_ONLY_SQL_TRANSACTION => read_only(),
        code if *code == SqlState::DISK_FULL => {
            format!("has no room left on its disk: {text}; free space there")
        }
        code if *code == SqlState::TOO_MANY_CONNECTIONS => {
            format!(
                "has too many connections: {text}; lower maxConns, or raise its max_connections"
            )
        }
        code if [SqlState::DUPLICATE_PSTATEMENT, SqlState::INVALID_SQL_STATEMENT_NAME]
            .contains(code) =>
        {
            format!(
                "answered: {text}; behind a pooler that does not keep prepared statements, set queryExecMode: exec at once, since it mixes up those of its clients"
            )
        }
        code if *code == SqlState::CANNOT_CONNECT_NOW => {
            "is starting or stopping, and takes no connections until it is done".to_owned()
        }
        _ => match db_error.hint() {
            Some(hint) => format!("answered: {text} ({hint})"),
            None => format!("answered: {text}"),
        },
    }
}

/// Describes an error that is not a response of the server.
fn describe_transport(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        if let Some(error) = cause.downcast_ref::<io::Error>() {
            match error.kind() {
                io::ErrorKind::ConnectionRefused => {
                    return "is not there: nothing listens at that address; start it, or check the host and port".to_owned();
                }
                io::ErrorKind::TimedOut => return "did not answer in time".to_owned(),
                _ => {}
            }
        }
        text = cause.to_string();
        source = cause.source();
    }

    let has = |part: &str| text.contains(part);
    match () {
        () if has("failed to lookup") => "is not found: there is no host of that name; check the host in the component".to_owned(),
        () if has("not valid for name") || has("NotValidForName") => {
            format!("shows a certificate for another name: {text}; connect by a name that it has")
        }
        // `BadSignature` occurs when another authority has the same name.
        () if has("UnknownIssuer") || has("BadSignature") => {
            "shows a certificate from an authority that this machine does not trust: name its file in sslRootCert".to_owned()
        }
        () if has("UnsupportedCertVersion") || has("CaUsedAsEndEntity") => {
            "shows a certificate that cannot be verified: give the server one of X.509 version 3, with CA:FALSE and its name in subjectAltName".to_owned()
        }
        () if has("does not support TLS") => "speaks no TLS: set sslmode=disable".to_owned(),
        () if has("password missing") => "asks for a password: set password".to_owned(),
        () if error.is_closed() => "closed the connection".to_owned(),
        () => format!("cannot be used: {text}"),
    }
}
