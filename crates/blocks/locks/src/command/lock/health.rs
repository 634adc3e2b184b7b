//! The health check of a command that runs under a lock.

use http::Uri;
use outrigger_calls::{AppChannel, AppProtocol, AppTarget, ChannelSettings, http_probe};
use outrigger_command::{
    supervise::{Command, Hang, Liveness, LivenessProbe, LogForwarder, Prefix, Process},
    target::seconds,
};
use outrigger_kernel::World;
use std::{future::pending, ops::RangeInclusive, sync::Arc, time::Duration};

const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct HealthCheck {
    /// Stop the command and give up the lock if this URL stops responding with 2xx.
    #[arg(long, value_name = "URL", value_parser = url, group = "health")]
    health_url: Option<HealthUrl>,
    /// Stop the command and give up the lock if this shell command stops exiting with 0.
    #[arg(long, value_name = "COMMAND", value_parser = script, group = "health")]
    health_cmd: Option<String>,
    /// The command hangs if its health check has not succeeded for this time.
    #[arg(long, value_name = "TIME", value_parser = timeout, default_value = "30s", requires = "health")]
    hang_timeout: Duration,
    /// Takes the place of --hang-timeout until the health check has succeeded once.
    #[arg(long, value_name = "TIME", value_parser = timeout, default_value = "5m", requires = "health")]
    start_timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct HealthUrl {
    target: AppTarget,
    /// With the query.
    path: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Expected {
    #[error(
        "it must be an http or https URL without a login, such as http://127.0.0.1:8080/healthz"
    )]
    Url,
    #[error("it is empty, and would always succeed")]
    Script,
    #[error("it must be a time between 1s and 24h")]
    Timeout,
}

fn url(text: &str) -> Result<HealthUrl, Expected> {
    let text = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let uri: Uri = text.parse().map_err(|_| Expected::Url)?;
    let (protocol, default_port) = match uri.scheme_str() {
        Some("http") => (AppProtocol::Http, 80),
        Some("https") => (AppProtocol::Https, 443),
        _ => return Err(Expected::Url),
    };

    let authority = uri.authority().ok_or(Expected::Url)?;
    let host = authority.host();
    let port = match authority.port_u16() {
        _ if host.is_empty() || authority.as_str().contains('@') => return Err(Expected::Url),
        Some(port) => port,
        None if authority.as_str() == host => default_port,
        None => return Err(Expected::Url),
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{}{query}", uri.path());
    Ok(HealthUrl { target: AppTarget { protocol, host, port, socket: None }, path })
}

fn script(text: &str) -> Result<String, Expected> {
    if text.trim().is_empty() { Err(Expected::Script) } else { Ok(text.to_owned()) }
}

fn timeout(text: &str) -> Result<Duration, Expected> {
    seconds(text).ok().filter(|time| TIMEOUTS.contains(time)).ok_or(Expected::Timeout)
}

impl HealthCheck {
    /// Checks `command`, which has just been started, until it hangs. Never returns if there is no check.
    pub(super) async fn until_hang(&self, command: &Command, world: Arc<dyn World>) -> Hang {
        let probe = match (&self.health_url, &self.health_cmd) {
            (Some(HealthUrl { target, path }), _) => {
                let channel =
                    AppChannel::new(target.clone(), ChannelSettings::default(), Arc::clone(&world));
                http_probe(&channel, path.clone())
            }
            (None, Some(script)) => shell_probe(script, command, Arc::clone(&world)),
            (None, None) => return pending().await,
        };
        let liveness =
            Liveness { start_timeout: self.start_timeout, hang_timeout: self.hang_timeout };
        liveness.until_hang(&probe, &*world).await
    }
}

/// A probe that runs `script` in the folder and with the variables of `command`. Its output is dropped.
fn shell_probe(script: &str, command: &Command, world: Arc<dyn World>) -> LivenessProbe {
    let line = ["/bin/sh", "-c", script].map(str::to_owned).into();
    let check = Command { line, ..command.clone() };
    Box::new(move |_deadline| {
        let log = LogForwarder::new("the health check", Prefix::Banner, false, None);
        let started = Process::start(&check, &[], log, Arc::clone(&world));
        // At its deadline the probe is dropped, which kills the script.
        Box::pin(async move {
            let mut process = started.map_err(|failure| failure.to_string())?;
            let ending = process.wait().await;
            if ending.is_success() { Ok(()) } else { Err(ending.to_string().into()) }
        })
    })
}

#[cfg(test)]
mod tests {
    use super::{Expected, url};

    #[test]
    fn urls_are_read_as_people_type_them() {
        for (text, host, port, path) in [
            ("http://127.0.0.1:8080/healthz?deep=1", "127.0.0.1", 8080, "/healthz?deep=1"),
            ("localhost:8080", "localhost", 8080, "/"),
            ("https://[::1]/live/", "::1", 443, "/live/"),
        ] {
            let read = url(text).unwrap();
            assert_eq!((&*read.target.host, read.target.port, &*read.path), (host, port, path));
        }
        for wrong in
            ["", "/healthz", ":8080/healthz", "tcp://a:1", "http://a:99999/", "http://u:p@a/"]
        {
            assert_eq!(url(wrong), Err(Expected::Url), "{wrong}");
        }
    }
}
