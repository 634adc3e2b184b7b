//! Processes that share a space, with a broker of one name in each. A connection is a pipe in memory; a crash is the end of a
//! process's broker and of all its connections.

use super::faulty_engine::{Fault, FaultyEngine};
use crate::{Broker, BrokerSettings, Connection, NewMessage, Peers, serve_member};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World};
use outrigger_keyspace::{CommitError, KeySpace, Space, memory::Memory};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::watch;

/// The processes of a machine.
pub(crate) struct Machine {
    pub(crate) world: Arc<SimWorld>,
    engine: Arc<dyn KeySpace>,
    settings: BrokerSettings,
    processes: Mutex<HashMap<String, Process>>,
    /// The name of a process that neither reads nor writes its connections.
    frozen: watch::Sender<&'static str>,
    me: Weak<Self>,
}

struct Process {
    broker: Arc<Broker>,
    engine: Arc<FaultyEngine>,
    connections: Vec<TaskHandle>,
    /// The links between the two ends of each connection.
    wires: Vec<TaskHandle>,
}

impl Machine {
    pub(crate) fn new() -> Arc<Self> {
        let world = SimWorld::new(7);
        let engine = Memory::new(Arc::clone(&world) as Arc<dyn World>);
        Self::over(world, engine, BrokerSettings::default())
    }

    pub(crate) fn over(
        world: Arc<SimWorld>,
        engine: Arc<dyn KeySpace>,
        settings: BrokerSettings,
    ) -> Arc<Self> {
        let processes = Mutex::default();
        let frozen = watch::Sender::default();
        Arc::new_cyclic(|me| Self { world, engine, settings, processes, frozen, me: me.clone() })
    }

    /// Starts a process; no two may have the same name.
    pub(crate) fn start(&self, name: &str) -> Arc<Broker> {
        let engine = FaultyEngine::new(Arc::clone(&self.engine), Arc::clone(&self.world));
        let space = Space::new(Arc::clone(&engine) as _, Arc::clone(&self.world) as _);
        let peers = MachinePeers { own: name.to_owned(), machine: self.me.clone() };
        let broker = Broker::open_among(space, "b", self.settings.clone(), Arc::new(peers));
        let connections = Vec::new();
        let wires = Vec::new();
        let process = Process { broker: Arc::clone(&broker), engine, connections, wires };
        self.processes.lock().insert(name.to_owned(), process);
        broker
    }

    /// Kills a process; its broker has to be dropped as well.
    pub(crate) fn kill(&self, name: &str) {
        let process = self.processes.lock().remove(name).unwrap();
        process.connections.into_iter().for_each(TaskHandle::abort);
    }

    /// Freezes a process: it is isolated, and its commits hang.
    pub(crate) fn freeze(&self, name: &'static str) {
        self.processes.lock()[name].engine.set(Fault::Slow(Duration::from_secs(86_400)));
        self.isolate(name);
    }

    /// Makes the reads of a process wait until `time` has passed.
    pub(crate) fn stall(&self, name: &str, time: Duration) {
        let fault = Fault::Stalled(self.world.mono().plus(time));
        self.processes.lock()[name].engine.set(fault);
    }

    /// Makes the store refuse the commits of a process, or take them again.
    pub(crate) fn set_refused(&self, name: &str, is_refused: bool) {
        let refusing = Fault::Refusing(CommitError::Unavailable("away".to_owned()));
        let fault = if is_refused { refusing } else { Fault::None };
        self.processes.lock()[name].engine.set(fault);
    }

    /// Cuts a process off from the others, but not from the store: its connections stay open, and they find it silent.
    pub(crate) fn isolate(&self, name: &'static str) {
        self.frozen.send_replace(name);
    }

    /// How many connections were ever made to `name`.
    pub(crate) fn connections_to(&self, name: &str) -> usize {
        self.processes.lock()[name].connections.len()
    }

    /// Breaks every connection to `name`, at both ends.
    pub(crate) fn cut(&self, name: &str) {
        let mut processes = self.processes.lock();
        processes.get_mut(name).unwrap().wires.drain(..).for_each(TaskHandle::abort);
    }

    pub(crate) async fn publish(&self, broker: &Broker, range: std::ops::Range<usize>) {
        let message = |n: usize| NewMessage { data: n.to_string().into(), ..NewMessage::default() };
        let soon = Deadline::after(&*self.world, Duration::from_secs(60));
        broker.publish("t", range.map(message).collect(), soon).await.unwrap();
    }
}

struct MachinePeers {
    own: String,
    machine: Weak<Machine>,
}

impl Peers for MachinePeers {
    fn own(&self) -> &str {
        &self.own
    }

    fn until_silent<'a>(&'a self, name: &'a str) -> BoxFuture<'a, ()> {
        let mut frozen = self.machine.upgrade().unwrap().frozen.subscribe();
        Box::pin(async move { drop(frozen.wait_for(|frozen| *frozen == name).await) })
    }

    fn until_gone<'a>(&'a self, name: &'a str, _: bool) -> BoxFuture<'a, ()> {
        let exists = |it: Arc<Machine>| it.processes.lock().contains_key(name);
        match self.machine.upgrade().is_some_and(exists) {
            true => Box::pin(std::future::pending()),
            false => Box::pin(async {}),
        }
    }

    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let machine = self.machine.upgrade().ok_or(io::ErrorKind::NotFound)?;
            let mut processes = machine.processes.lock();
            let process = processes.get_mut(name).ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, mut near_wire) = tokio::io::duplex(64 * 1024);
            let (mut far_wire, far) = tokio::io::duplex(64 * 1024);
            let mut frozen = machine.frozen.subscribe();
            let ends = [name, &self.own].map(str::to_owned);
            let wire = async move {
                tokio::select! {
                    biased;
                    _ = frozen.wait_for(|frozen| ends.iter().any(|end| end == frozen)) => {}
                    _ = tokio::io::copy_bidirectional(&mut near_wire, &mut far_wire) => return,
                }
                std::future::pending().await
            };

            let broker = Arc::clone(&process.broker);
            let find = move |name: &str| (name == "b").then(|| Arc::clone(&broker));
            let world = Arc::clone(&machine.world) as Arc<dyn World>;
            let serve = serve_member(Box::new(far), Arc::clone(&world), find);
            process.connections.push(world.spawn("connection", Box::pin(serve)));
            process.wires.push(world.spawn("wire", Box::pin(wire)));
            Ok(Box::new(near) as Box<dyn Connection>)
        })
    }
}
