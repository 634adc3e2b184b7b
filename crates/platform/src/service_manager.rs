//! The notification protocol of systemd, as `sd_notify(3)` and `sd_watchdog_enabled(3)` describe it.

use crate::system::sockets::abstract_address;
use std::{
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
const TIMEOUT_VARIABLE: &str = "WATCHDOG_USEC";
const PID_VARIABLE: &str = "WATCHDOG_PID";
/// The process that systemd has started, since its version 248.
const MAIN_PID_VARIABLE: &str = "SYSTEMD_EXEC_PID";

/// The service manager that has started this process.
#[derive(Debug)]
pub struct ServiceManager {
    socket: UnixDatagram,
    address: SocketAddr,
    watchdog_timeout: Option<Duration>,
}

/// What a service tells its manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// It has started.
    Ready,
    /// It still works.
    Alive,
    /// It has begun to shut down.
    Stopping,
}

impl ServiceManager {
    /// The variables of the protocol. A process that notifies the manager keeps them from its children.
    pub const VARIABLES: [&str; 3] = [SOCKET_VARIABLE, TIMEOUT_VARIABLE, PID_VARIABLE];

    /// The manager that the environment names, if any. `variable` looks up a variable.
    /// `None` also if the manager has started another process, such as a script: that one speaks for the service.
    ///
    /// # Errors
    /// If the manager's address is not that of a Unix socket, or no socket can be opened.
    pub fn find<'a>(variable: impl Fn(&str) -> Option<&'a str>) -> io::Result<Option<Self>> {
        let Some(name) = variable(SOCKET_VARIABLE) else { return Ok(None) };
        let names_another =
            |name: &str| variable(name).is_some_and(|pid| pid.parse() != Ok(std::process::id()));
        if names_another(PID_VARIABLE) || names_another(MAIN_PID_VARIABLE) {
            return Ok(None);
        }

        let address = match name.strip_prefix('@') {
            Some(name) => abstract_address(name)?,
            None if name.starts_with('/') => SocketAddr::from_pathname(name)?,
            None => return Err(io::Error::other(format!("{name} is not a Unix socket"))),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;

        let micros = variable(TIMEOUT_VARIABLE).and_then(|micros| micros.parse::<u64>().ok());
        let watchdog_timeout = micros.filter(|micros| *micros > 0).map(Duration::from_micros);
        Ok(Some(Self { socket, address, watchdog_timeout }))
    }

    /// How long the manager waits for [`ServiceState::Alive`] before it ends this process; `None` if it expects none.
    #[must_use]
    pub fn watchdog_timeout(&self) -> Option<Duration> {
        self.watchdog_timeout
    }

    /// Sends `state`, without waiting.
    ///
    /// # Errors
    /// If the manager does not listen, or its queue is full.
    pub fn notify(&self, state: ServiceState) -> io::Result<()> {
        let message = match state {
            ServiceState::Ready => "READY=1",
            ServiceState::Alive => "WATCHDOG=1",
            ServiceState::Stopping => "STOPPING=1",
        };
        self.socket.send_to_addr(message.as_bytes(), &self.address).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::{ServiceManager, ServiceState, abstract_address};
    use std::{os::unix::net::UnixDatagram, time::Duration};

    fn find(variables: &[(&str, &str)]) -> std::io::Result<Option<ServiceManager>> {
        ServiceManager::find(|name| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
        })
    }

    #[test]
    fn messages_reach_a_path_and_an_abstract_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify").display().to_string();
        let mut listeners = vec![(UnixDatagram::bind(&path).unwrap(), path.clone())];
        if let Ok(address) = abstract_address(&path) {
            listeners.push((UnixDatagram::bind_addr(&address).unwrap(), format!("@{path}")));
        }

        for (listener, name) in listeners {
            let manager = find(&[("NOTIFY_SOCKET", &name)]).unwrap().unwrap();
            manager.notify(ServiceState::Alive).unwrap();
            let mut message = [0; 32];
            let length = listener.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"WATCHDOG=1");
        }
        assert!(find(&[]).unwrap().is_none());
        assert!(find(&[("NOTIFY_SOCKET", "vsock:2:9")]).is_err());
    }

    #[test]
    fn the_manager_of_another_process_is_not_ours() {
        let timeout = |micros: &str, pid: &str| {
            let variables =
                [("NOTIFY_SOCKET", "/x"), ("WATCHDOG_USEC", micros), ("WATCHDOG_PID", pid)];
            find(&variables).unwrap().unwrap().watchdog_timeout()
        };
        let own = std::process::id().to_string();
        assert_eq!(timeout("3000000", &own), Some(Duration::from_secs(3)));
        assert_eq!(timeout("0", &own), None);
        for name in ["WATCHDOG_PID", "SYSTEMD_EXEC_PID"] {
            assert!(find(&[("NOTIFY_SOCKET", "/x"), (name, "0")]).unwrap().is_none());
        }
    }
}
