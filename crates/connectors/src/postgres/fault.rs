//! PostgreSQL errors as messages with cause and remedy.

use super::target::Target;
use outrigger_keyspace::StoreFault;
use std::{error::Error as _, io};
use tokio_postgres::{
    Error,
    error::{DbError, Severity, SqlState},
};

/// A statement that failed. Its text names the server, the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    message: String,
    code: Option<SqlState>,
    effect: Effect,
}

/// What the statement may have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// Nothing.
    Nothing,
    /// Nothing, since others changed the same rows.
    Contended,
    /// Nothing, since there is no room.
    Full,
    /// That is not known.
    Unknown,
}

impl Fault {
    /// The server's code, if it is one of the server's.
    #[must_use]
    pub fn code(&self) -> Option<&SqlState> {
        self.code.as_ref()
    }

    /// Whether the statement may have been carried out all the same.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.effect == Effect::Unknown
    }

    /// Whether others changed the same rows, so that trying again at once makes sense.
    pub(super) fn is_contended(&self) -> bool {
        self.effect == Effect::Contended
    }

    /// The same fault of a statement that changes nothing.
    #[must_use]
    pub(super) fn of_reading(mut self) -> Self {
        if self.is_uncertain() {
            self.effect = Effect::Nothing;
        }
        self
    }

    /// A timeout of a connect or a statement.
    pub(super) fn timeout(target: &Target, what: &str, sent: bool) -> Self {
        let effect = if sent { Effect::Unknown } else { Effect::Nothing };
        Self {
            message: format!("PostgreSQL at {} {what} {}", target.place, target.origin),
            code: None,
            effect,
        }
    }

    /// Of a statement that was sent.
    pub(super) fn of(target: &Target, error: &Error) -> Self {
        let code = error.code().cloned();
        let severity = error.as_db_error().and_then(DbError::parsed_severity);
        let effect = match &code {
            // The server crashes, as it does without space for its write-ahead log; recovery may find the commit.
            _ if severity == Some(Severity::Panic) => Effect::Unknown,
            Some(code) if *code == SqlState::DISK_FULL => Effect::Full,
            Some(code) if is_contention(code) => Effect::Contended,
            // The server ends the connection, perhaps after it has done the work.
            Some(code) if code.code().starts_with("57P0") => Effect::Unknown,
            Some(_) => Effect::Nothing,
            None => Effect::Unknown,
        };
        let message =
            format!("PostgreSQL at {} {} {}", target.place, describe(target, error), target.origin);
        Self { message, code, effect }
    }
}

impl From<Fault> for StoreFault {
    fn from(fault: Fault) -> Self {
        match fault.effect {
            Effect::Nothing => Self::Unavailable(fault.message),
            Effect::Contended => Self::Contended,
            Effect::Full => Self::Full(fault.message),
            Effect::Unknown => Self::Unknown(fault.message),
        }
    }
}

fn is_contention(code: &SqlState) -> bool {
    [SqlState::T_R_DEADLOCK_DETECTED, SqlState::T_R_SERIALIZATION_FAILURE].contains(code)
}

/// The rest of a sentence that begins with the server.
fn describe(target: &Target, error: &Error) -> String {
    let Target { user, database, .. } = target;
    let Some(answer) = error.as_db_error() else { return describe_transport(error) };
    let text = answer.message();
    match answer.code() {
        code if *code == SqlState::INVALID_PASSWORD => {
            format!("refuses the login of the user {user}: check the password")
        }
        code if *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            format!("refuses the login: {text}; its pg_hba.conf says who may connect from where")
        }
        code if *code == SqlState::INVALID_CATALOG_NAME => {
            format!("has no database {database}: make it with `createdb {database}`, or correct the name")
        }
        code if *code == SqlState::INSUFFICIENT_PRIVILEGE => {
            format!("does not let the user {user} do this: {text}; grant the right to that user")
        }
        code if *code == SqlState::READ_ONLY_SQL_TRANSACTION => {
            "is a read-only replica: name the primary, or all servers with target_session_attrs=read-write".to_owned()
        }
        code if *code == SqlState::DISK_FULL => format!("has no room left on its disk: {text}; free space there"),
        code if *code == SqlState::TOO_MANY_CONNECTIONS => {
            format!("has too many connections: {text}; lower maxConns, or raise its max_connections")
        }
        code if *code == SqlState::CANNOT_CONNECT_NOW => {
            "is starting or stopping, and takes no connections until it is done".to_owned()
        }
        _ => match answer.hint() {
            Some(hint) => format!("answered: {text} ({hint})"),
            None => format!("answered: {text}"),
        },
    }
}

/// Why there was no answer.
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
        // The second where another authority has the same name.
        () if has("UnknownIssuer") || has("BadSignature") => {
            "shows a certificate from an authority that this machine does not trust: name its file in sslRootCert".to_owned()
        }
        () if has("does not support TLS") => "speaks no TLS: set sslmode=disable".to_owned(),
        () if has("password missing") => "asks for a password: set password".to_owned(),
        () if error.is_closed() => "closed the connection".to_owned(),
        () => format!("cannot be used: {text}"),
    }
}
