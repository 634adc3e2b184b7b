//! Redis errors as messages with cause and remedy.

use super::target::{Kind, RedisTarget};
use outrigger_kernel::markers::Marker;
use outrigger_keyspace::StoreFault;
use redis::{ErrorKind, RedisError};

/// A command that failed. Its text names the server, the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RedisFault {
    message: String,
    code: Option<String>,
    effect: CommandEffect,
    transient: bool,
}

/// The effect that the failed command may have had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandEffect {
    /// Nothing.
    Nothing,
    /// Nothing, because memory or disk is full.
    Full,
    /// The command may or may not have taken effect.
    Unknown,
}

impl RedisFault {
    /// The server's error code, such as `BUSYGROUP`, if the error came from the server.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref()
    }

    /// Whether the command may have taken effect despite the error.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.effect == CommandEffect::Unknown
    }

    /// Whether the server's memory or disk is full.
    pub(super) fn is_full(&self) -> bool {
        self.effect == CommandEffect::Full
    }

    /// Whether a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        self.transient
    }

    /// This fault for a read-only command, whose effect is never uncertain.
    #[must_use]
    pub(super) fn for_read(mut self) -> Self {
        if self.is_uncertain() {
            self.effect = CommandEffect::Nothing;
        }
        self
    }

    /// This fault with another message.
    pub(super) fn saying(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// This fault for a command that follows a write and was to confirm it.
    pub(super) fn after_write(self) -> Self {
        Self { effect: CommandEffect::Unknown, ..self }
    }

    /// The fault of a failed connect.
    pub(super) fn connecting(target: &RedisTarget, error: &RedisError) -> Self {
        let mut fault = Self { effect: CommandEffect::Nothing, ..Self::of(target, error) };
        // An unknown host is the one error of input and output that is not transient.
        let was_closed = error.kind() == ErrorKind::Io
            && fault.transient
            && !error.is_connection_refusal()
            && !error.is_timeout();
        if was_closed && target.tls.is_none() {
            fault.message.push_str("; does it want TLS (enableTLS), or is it in protected mode?");
        }
        fault
    }

    /// The fault of a command that was sent.
    pub(super) fn of(target: &RedisTarget, error: &RedisError) -> Self {
        // In a pipeline, the first failed command gives the cause.
        let first = error.clone().into_server_errors().and_then(|errors| errors.first().cloned());
        let error = &first.map_or_else(|| error.clone(), |(_, first)| RedisError::from(first));
        let text = error.to_string();
        let code = error.code().map(str::to_owned);
        if code.is_none() {
            // The driver keeps the system's authorities, which may have changed. A cluster does not always say that this is the cause.
            redis::invalidate_cert_bundle();
        }

        let effect = match code.as_deref() {
            // A script's error contains the error of the failed command.
            Some("OOM" | "MISCONF") => CommandEffect::Full,
            _ if text.contains("OOM command") || text.contains("MISCONF Redis") => {
                CommandEffect::Full
            }
            Some(_) => CommandEffect::Nothing,
            None if matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse) => {
                CommandEffect::Unknown
            }
            None => CommandEffect::Nothing,
        };

        let place = target.place();
        let describe = describe(target, error, code.as_deref(), &text);
        let transient = match code.as_deref() {
            Some("MOVED" | "ASK") => target.kind == Kind::Cluster,
            Some(code) => matches!(code, "LOADING" | "CLUSTERDOWN" | "MASTERDOWN" | "TRYAGAIN"),
            // An unknown host and a bad certificate are permanent.
            None => {
                let permanent = ["failed to lookup", "certificate", "InvalidContentType"];
                let retriable = [
                    ErrorKind::Io,
                    ErrorKind::MasterNameNotFoundBySentinel,
                    ErrorKind::ClusterConnectionNotFound,
                ];
                retriable.contains(&error.kind())
                    && !permanent.iter().any(|part| text.contains(part))
            }
        };

        Self {
            message: format!("Redis at {place} {describe} {}", target.origin),
            code,
            effect,
            transient,
        }
    }
}

impl From<RedisFault> for StoreFault {
    fn from(fault: RedisFault) -> Self {
        match fault.effect {
            CommandEffect::Nothing => Self::Unavailable(fault.message),
            CommandEffect::Full => Self::Full(fault.message),
            CommandEffect::Unknown => Self::Unknown(fault.message),
        }
    }
}

/// Cause and remedy, to follow "Redis at ADDRESS".
fn describe(target: &RedisTarget, error: &RedisError, code: Option<&str>, text: &str) -> String {
    let has = |part: &str| text.contains(part);
    if error.kind() == ErrorKind::AuthenticationFailed || code == Some("WRONGPASS") {
        return "refuses the login: check redisUsername and redisPassword".to_owned();
    }

    let description = match code {
        Some("NOAUTH") => "asks for a password: set redisPassword",
        Some("READONLY") => {
            return format!(
                "is a read-only replica {}: set redisHost to the primary, or use Sentinel (failover: true)",
                Marker::ReadOnly
            );
        }
        Some("CROSSSLOT") => {
            "cannot change keys of several slots together (CROSSSLOT): give them a common hash tag, such as {order-1}"
        }
        Some("LOADING") => "is loading its data and will be ready soon",
        Some("MOVED" | "ASK") if target.kind != Kind::Cluster => {
            "is part of a cluster: set redisType: cluster"
        }
        Some("MOVED" | "ASK") => "has no node that answers for this key, as during a failover",
        // The two texts are the errors of scripts, before and since Redis 7.2.
        _ if code == Some("NOPERM") || has("can't run this command") || has("ACL failure") => {
            let user = target.user.as_deref().unwrap_or("default");
            return format!(
                "does not let the user {user} do this {}: {}; grant it with ACL SETUSER",
                Marker::Denied,
                error.detail().unwrap_or("no permission")
            );
        }
        _ if has("cluster support disabled") => "is not a cluster: remove redisType: cluster",
        _ if code == Some("OOM") || has("OOM command") => {
            "has no memory left (see its maxmemory); deletes still work"
        }
        _ if code == Some("MISCONF") || has("MISCONF") => {
            "cannot write to its disk, and takes no changes until it can: free space there"
        }
        _ if has("CertNotValidForName") || has("not valid for name") => {
            return format!(
                "shows a certificate for another name: {text}; set redisHost to a name that it has"
            );
        }
        _ if has("UnknownIssuer") || has("BadSignature") => {
            "shows a certificate from an authority that this machine does not trust: add it to the system's, or name its file in \
             SSL_CERT_FILE"
        }
        _ if has("CaUsedAsEndEntity") => {
            "shows the certificate of an authority as its own: give the server one that is made for servers (CA:FALSE)"
        }
        _ if has("InvalidContentType") => "speaks no TLS: remove enableTLS, or use its TLS port",
        _ if has("failed to lookup") => {
            "is not found: there is no host of that name; check redisHost"
        }
        _ if error.is_connection_refusal() => {
            "is not there: nothing listens at that address; start it, or check redisHost"
        }
        _ if error.is_timeout() && target.tls.is_some() => {
            "did not answer in time: is that its TLS port?"
        }
        // The timeout of a write to a cluster keeps only its text.
        _ if error.is_timeout() || text == "timed out" => "did not answer in time",
        _ if error.kind() == ErrorKind::MasterNameNotFoundBySentinel => {
            "knows no primary of that name that answers: check sentinelMasterName"
        }
        _ if error.kind() == ErrorKind::Io => return format!("closed the connection ({text})"),
        _ => return format!("answered: {text}"),
    };
    description.to_owned()
}
