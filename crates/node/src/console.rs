//! Starts the web console of a node.

use crate::{Node, Notice};
use outrigger_command::failure::{Exit, Failure};
use outrigger_console::{Console, tls_config};
use outrigger_server::{Listener, serve_browsers};
use outrigger_settings::{
    app::Port,
    ports::{WhenTaken, bind},
};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

impl Node {
    /// Serves the console if the settings, or else `by_default`, say so. Returns its address, and the console. A port that cannot
    /// be used is a notice, since apps must not wait for a console.
    ///
    /// # Errors
    /// When its certificate or key cannot be used.
    pub fn serve_console(
        self: &Arc<Self>,
        by_default: bool,
    ) -> Result<Option<(String, Arc<Console>)>, Failure> {
        let settings = &self.settings.console;
        if !settings.enabled.unwrap_or(by_default) {
            return Ok(None);
        }

        let tls = settings.tls.as_ref().map(read_tls).transpose()?;
        let wanted = Port { explicit: false, ..settings.port.clone() };
        // A port that was set is among the reserved ones only if an app has it too.
        let bound = bind(&[settings.address], &wanted, WhenTaken::Forward, &self.ports);
        let (port, listeners) = match bound.and_then(|bound| Ok((bound.port, bound.listeners()?))) {
            Ok(bound) => bound,
            Err(failure) => {
                self.notice([Notice::plain(format!("there is no console: {}", failure.what()))]);
                return Ok(None);
            }
        };

        if settings.port.explicit && ![0, port].contains(&wanted.number) {
            self.notice([Notice::plain(format!(
                "port {} is taken; the console has port {port}",
                wanted.number
            ))]);
        }

        let node = Arc::downgrade(self);
        let console = Console::new(settings.options.clone(), move || {
            node.upgrade()?.local_hosts().into_iter().next()
        });
        for listener in listeners {
            let world = Arc::clone(&self.world);
            let stop = self.closing.clone();
            let serving = serve_browsers(
                console.requests(),
                tls.clone(),
                world,
                Listener::Tcp(listener),
                stop,
            );
            drop(self.world.spawn("console", serving));
        }

        let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let address = SocketAddr::new(
            if settings.address.is_unspecified() { local } else { settings.address },
            port,
        );
        let url = match (&tls, settings.options.hosts.first()) {
            (Some(_), Some(name)) => format!("https://{name}:{port}"),
            (Some(_), None) => format!("https://{address}"),
            (None, _) => format!("http://{address}"),
        };
        tracing::info!("the console is at {url}");
        Ok(Some((url, console)))
    }
}

fn read_tls([chain, key]: &[PathBuf; 2]) -> Result<Arc<rustls::ServerConfig>, Failure> {
    tls_config(chain, key).map_err(|why| {
        Failure::new("OUTR-0001", Exit::Usage, "the console's certificate cannot be used")
            .at("--console-tls-cert")
            .why(why)
    })
}
