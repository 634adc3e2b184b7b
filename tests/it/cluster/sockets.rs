//! Finds out which process has made a TCP connection on this machine.
//!
//! It asks Linux for the one socket, as `man 7 sock_diag` describes. `/proc/net/tcp` lists them all: beside other tests that is
//! tens of thousands, which takes longer than an election timeout, and skips some while others open and close.

use anyhow::{Result, bail, ensure};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    fs,
    io::{Read, Write},
    net::SocketAddr,
    path::PathBuf,
};

const AF_INET: u8 = 2;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The offset of `nlmsg_type` in the response.
const TYPE_AT: usize = 4;
/// The offset of `idiag_inode` in the response.
const INODE_AT: usize = 84;

/// The inode of the socket at `local` that is connected to `remote`.
pub(super) fn inode_of(local: SocketAddr, remote: SocketAddr) -> Result<u32> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        bail!("only IPv4 is looked up");
    };
    let request: [&[u8]; 14] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and sender
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4], // in any state
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12], // room for IPv6
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],    // on any interface
        &[0xff; 8], // with any cookie
    ];
    let protocol = Protocol::from(NETLINK_SOCK_DIAG);
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
    kernel.write_all(&request.concat())?;
    let mut response = [0; 1024];
    let length = kernel.read(&mut response)?;
    let is_found = response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    ensure!(is_found && length > INODE_AT, "no socket connects {local} to {remote}");
    Ok(u32::from_ne_bytes(response[INODE_AT..][..4].try_into()?))
}

/// Whether the process `pid` has the socket with this inode open.
pub(super) fn has_open(pid: u32, inode: u32) -> bool {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
}
