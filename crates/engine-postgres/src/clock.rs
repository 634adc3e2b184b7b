//! The store's time, which is that of the database server.

use outrigger_kernel::{Wall, World};
use outrigger_keyspace::clock::{Reading, STEP_GRACE_PERIOD, SteadyClock, TrackedClock};
use tokio_postgres::{Client, Error};

const READ_CLOCK: &str = "SELECT floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint";

pub(crate) struct Clock {
    /// `None` if the store goes by the clock of its world.
    server: Option<TrackedClock>,
    steady: SteadyClock,
}

impl Clock {
    pub(crate) fn new(server: Option<TrackedClock>, last_commit: Wall) -> Self {
        Self { server, steady: SteadyClock::from(last_commit) }
    }

    pub(crate) fn now(&self, world: &dyn World) -> Wall {
        let time = self.server.as_ref().and_then(|server| server.now(world.uptime()));
        self.steady.follow(time.unwrap_or_else(|| world.wall()), world)
    }

    /// Reads the server's clock.
    pub(crate) async fn refresh(&self, client: &Client, world: &dyn World) -> Result<(), Error> {
        let Some(server) = &self.server else { return Ok(()) };
        let asked_at = world.uptime();
        let time = Wall(crate::schema::unsigned(
            client.query_typed_one(READ_CLOCK, &[]).await?.try_get(0)?,
        ));
        let answered_at = world.uptime();
        server.steer(Reading::between(asked_at, time, answered_at), answered_at, STEP_GRACE_PERIOD);
        Ok(())
    }
}
