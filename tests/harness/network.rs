//! Machines with addresses of their own: a network namespace each, on one bridge.
//!
//! Namespaces belong to threads. So the test runs on a thread that has the bridge and its own mounts, and whatever is done
//! on a machine runs on a thread that has entered it. All of it is gone when the test ends, however it ends.

use crate::{Folder, skip};
use anyhow::{Context, Result, ensure};
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    sys::statvfs::statvfs,
    unistd::gettid,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    panic::resume_unwind,
    path::PathBuf,
    process::Command,
    sync::{Mutex, PoisonError},
    thread,
};

/// The size of a disk that is not full.
const DISK_BYTES: u64 = 4 << 30;
const NONE: Option<&str> = None;

/// The bridge, and the names of the machines on it.
#[derive(Debug)]
pub struct Network {
    folder: PathBuf,
    addresses: Mutex<BTreeMap<String, String>>,
}

/// A machine that the others know by its name.
#[derive(Debug)]
pub struct Machine {
    /// Its name.
    pub name: String,
    /// A file system of its own.
    pub disk: PathBuf,
    namespace: File,
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Runs `ip` with each of these lines as its arguments, in the namespace of this thread.
fn ip(lines: &[&str]) -> Result<()> {
    for line in lines {
        let output = Command::new("ip").args(line.split(' ')).output();
        let output = output.context("the test needs `ip`, of the package iproute2")?;
        ensure!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Runs `test` on a thread with its own mounts and its own loopback, where all ports are free. It is skipped where this user
/// may not create namespaces.
///
/// # Errors
/// Those of `test`, and when the loopback cannot be set up.
pub fn alone(test: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    on_new_thread(|| {
        match unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS) {
            Err(Errno::EPERM) => {
                skip::because("network namespaces need root");
                return Ok(());
            }
            unshared => unshared?,
        }
        ip(&["link set lo up"])?;
        test()
    })
}

impl Network {
    /// Runs `test` with a new network. It is skipped where this user may not create namespaces.
    ///
    /// # Errors
    /// Those of `test`, and when the network cannot be set up.
    pub fn run(test: impl FnOnce(&Self) -> Result<()> + Send) -> Result<()> {
        let folder = Folder::new("network")?;
        let names = folder.write("hosts", "")?;
        alone(|| {
            mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
            mount(Some(&names), "/etc/hosts", NONE, MsFlags::MS_BIND, NONE)?;
            ip(&["link add br0 type bridge", "link set dev br0 up"])?;
            test(&Self { folder: folder.path().to_owned(), addresses: Mutex::default() })
        })
    }

    /// Adds a machine whose address ends with `number`.
    ///
    /// # Errors
    /// When it cannot be set up.
    pub fn add(&self, name: &str, number: u8) -> Result<Machine> {
        let bridge = gettid();
        let namespace = on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let cable = format!("link add eth0 type veth peer name {name} netns {bridge}");
            ip(&[&cable, "link set lo up", "link set eth0 up"])?;
            // Rules that drop packets come before the one that accepts those for this machine.
            ip(&["rule add pref 100 lookup local", "rule del pref 0"])?;
            Ok(File::open("/proc/thread-self/ns/net")?)
        })?;
        ip(&[&format!("link set dev {name} master br0 up")])?;
        let machine = Machine { name: name.to_owned(), disk: self.folder.join(name), namespace };
        fs::create_dir(&machine.disk)?;
        mount(Some("tmpfs"), &machine.disk, Some("tmpfs"), MsFlags::empty(), NONE)?;
        machine.set_full(false)?;
        self.set_address(&machine, number)?;
        Ok(machine)
    }

    /// Gives `machine` the address that ends with `number`, in place of its former one.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn set_address(&self, machine: &Machine, number: u8) -> Result<()> {
        let address = format!("10.77.0.{number}");
        let add = format!("addr add {address}/24 dev eth0");
        machine.run(|| ip(&["-4 addr flush dev eth0", &add]))?;
        let mut addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.insert(machine.name.clone(), address);
        let lines = addresses.iter().map(|(name, address)| format!("{address} {name}\n"));
        Ok(fs::write(self.folder.join("hosts"), lines.collect::<String>())?)
    }

    /// Lets `machine` drop the packets of `other` without a word.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn drop_from(&self, machine: &Machine, other: &Machine) -> Result<()> {
        let address =
            self.addresses.lock().unwrap_or_else(PoisonError::into_inner)[&other.name].clone();
        machine.drop_packets(&format!("from {address}"))
    }
}

impl Machine {
    /// Runs `work` on this machine. The sockets, threads and processes that it makes stay there.
    ///
    /// # Errors
    /// Those of `work`.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        on_new_thread(|| {
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            work()
        })
    }

    /// Plugs its cable in, or pulls it.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn set_connected(&self, is_connected: bool) -> Result<()> {
        ip(&[&format!("link set dev {} {}", self.name, if is_connected { "up" } else { "down" })])
    }

    /// Drops the incoming packets that match `selector` of `ip rule`, without a word.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn drop_packets(&self, selector: &str) -> Result<()> {
        self.run(|| ip(&[&format!("rule add pref 10 iif eth0 {selector} blackhole")]))
    }

    /// Accepts all packets again.
    ///
    /// # Errors
    /// When the machine cannot be entered.
    pub fn accept_all(&self) -> Result<()> {
        self.run(|| {
            while ip(&["rule del pref 10"]).is_ok() {}
            Ok(())
        })
    }

    /// Shrinks its disk to what is in use, or gives it room.
    ///
    /// # Errors
    /// When the disk cannot be resized.
    pub fn set_full(&self, is_full: bool) -> Result<()> {
        let disk = statvfs(&self.disk)?;
        // The runtime may write a little more meanwhile.
        let used = (disk.blocks() - disk.blocks_free()) * disk.block_size() + (256 << 10);
        let size = format!("size={}", if is_full { used } else { DISK_BYTES });
        Ok(mount(NONE, &self.disk, NONE, MsFlags::MS_REMOUNT, Some(&*size))?)
    }
}
