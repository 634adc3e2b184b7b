//! The task that reads a connection. It also sends heartbeats: once a second while there are calls, and more seldom while there are none.
//!
//! These heartbeats carry the store's time and status, and never replace a holder. Only its exit does, which releases the folder's lock.

use super::{Connection, FollowerState, NoResponse};
use crate::{
    limits::{HEARTBEAT_EVERY, IDLE_HEARTBEAT_EVERY},
    socket::FrameReceiver,
    wire::{Request, Response},
};
use bytes::Bytes;
use outrigger_kernel::{Mono, World};
use std::{collections::VecDeque, io, time::Duration};

/// Every n-th heartbeat requests the status, which may cost the holder a disk query.
const STATUS_EVERY: u64 = 5;

/// Receives until the connection ends.
pub(crate) async fn receive_responses(
    connection: &Connection,
    mut receiver: FrameReceiver,
    state: &FollowerState,
    world: &dyn World,
) -> io::Result<()> {
    let mut session =
        Session { connection, state, world, heartbeats: 0, unanswered: VecDeque::new() };
    let mut heartbeat = world.sleep(HEARTBEAT_EVERY);
    loop {
        while let Some(frame) = receiver.take()? {
            session.receive(frame)?;
        }
        tokio::select! {
            more = receiver.read() => {
                if !more? {
                    return Ok(());
                }
            }
            resumed = connection.sender.resume() => resumed?,
            () = &mut heartbeat => heartbeat = world.sleep(session.send_heartbeat()),
        }
    }
}

/// Ends the connection when it is dropped, so that callers are notified even if the task is cancelled.
struct Session<'a> {
    connection: &'a Connection,
    state: &'a FollowerState,
    world: &'a dyn World,
    /// How many heartbeats were sent.
    heartbeats: u64,
    /// When the heartbeats were sent that have no response yet.
    unanswered: VecDeque<Mono>,
}

impl Session<'_> {
    fn receive(&mut self, frame: Bytes) -> io::Result<()> {
        if let Some(id) = Response::id_of(&frame).map_err(io::Error::other)? {
            self.connection.deliver(id, frame);
            return Ok(());
        }

        match Response::take(&frame).map_err(io::Error::other)? {
            Response::Leaving {} => self.connection.close(NoResponse::Unsent),
            // A watch must not report a change before the holder that is read now has it.
            _ if self.connection.retired.initialized() => {}
            Response::Changed { watch, revision } => self.state.observe_change(watch, revision),
            Response::Heartbeat { heartbeat } => {
                self.state.observe_heartbeat(heartbeat, self.unanswered.pop_front(), self.world);
            }
            _ => {}
        }
        Ok(())
    }

    /// Sends a heartbeat, which also flushes deferred requests, and fails the calls that have timed out. Returns the
    /// delay until the next heartbeat.
    fn send_heartbeat(&mut self) -> Duration {
        self.heartbeats += 1;
        self.unanswered.push_back(self.world.uptime());

        let has_callers = self.connection.fail_late_calls(self.world.mono());
        let in_use =
            self.connection.take_used() || has_callers || self.state.has_unregistered_watches();
        let status = !in_use || self.heartbeats.is_multiple_of(STATUS_EVERY);
        self.connection.send(&Request::Heartbeat { status });
        if in_use { HEARTBEAT_EVERY } else { IDLE_HEARTBEAT_EVERY }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        // Snapshots and watches may keep the connection alive for a while, so shut it down to notify the peer.
        self.connection.sender.shut_down();
        self.connection.close(NoResponse::Sent);
    }
}
