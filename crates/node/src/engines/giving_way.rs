//! The holder of a database that the other hosts no longer reach gives way to a standby.
//!
//! It cannot tell that from the sudden loss of all those hosts. But a new holder has lost none, so the database moves only once.

use super::{Engines, database::connector};
use outrigger_connectors::postgres::Server;
use outrigger_credentials::seal_file;
use outrigger_engine_postgres::{Connect, STANDBY_INTERVAL, announce_standby, has_standby};
use outrigger_settings::node::DataLocation;
use std::{future::pending, time::Duration};

/// How often the holder looks for a standby. One that is started later is no reason to give way.
const LOOKS: usize = 12;
/// How often a runtime that serves no other host looks for a standby that does.
const RIVAL_INTERVAL: Duration = Duration::from_secs(60);

impl Engines {
    pub(crate) fn database(&self) -> Option<Connect> {
        let DataLocation::Database(database) = &self.location else { return None };
        Some(connector(&Server::read(&database.url).ok()?, &self.host))
    }

    /// Tells the holder of this standby, whenever it could serve other hosts. It never returns.
    pub(super) async fn announce_standby(&self) {
        let Some(connect) = self.database() else { return pending().await };
        let Some(folder) = &self.folder else { return pending().await };
        if !self.needs_seal {
            return self.warn_of_standby(&connect).await;
        }

        loop {
            if folder.join(seal_file::NAME).exists()
                && let Err(error) = announce_standby(&connect, &*self.host).await
            {
                tracing::debug!(%error, "the holder was not told of this standby");
            }
            self.host.sleep(STANDBY_INTERVAL).await;
        }
    }

    /// Warns if this process, which serves no other host, could take the database before a standby that does. It never returns.
    async fn warn_of_standby(&self, connect: &Connect) {
        self.host.sleep(STANDBY_INTERVAL).await;
        while self.shared().is_some_and(|shared| !shared.holds()) {
            if has_standby(connect, &*self.host).await.unwrap_or(false) {
                tracing::warn!(
                    "this runtime may take over the database before the standby, and without mutual TLS it serves no other host: start it with --store outrigger://HOLDER,STANDBY"
                );
                break;
            }
            self.host.sleep(RIVAL_INTERVAL).await;
        }
        pending().await
    }

    /// Returns when this process should leave its database to a standby. One that serves no other host never does, and only warns.
    pub(crate) async fn until_cut_off(&self) {
        let Some(connect) = self.database() else { return pending().await };
        let Some(server) = self.store_server() else { return self.warn_of_standby(&connect).await };
        let mut is_cut_off = server.is_cut_off.subscribe();
        loop {
            drop(is_cut_off.wait_for(|is_cut_off| *is_cut_off).await);
            for _ in 0..LOOKS {
                self.host.sleep(STANDBY_INTERVAL).await;
                if has_standby(&connect, &*self.host).await.unwrap_or(false) && *is_cut_off.borrow()
                {
                    return;
                }
            }
            server.is_cut_off.send_replace(false);
        }
    }
}
