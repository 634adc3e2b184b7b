//! How do builds of the binary compare? State writes, calls and consumed events, each in turns between them.

use crate::{
    measure::{events, http, invoke},
    process::{Folder, binary, outrigger_on, port},
};
use anyhow::Result;

/// `builds [BINARY..]`
pub(crate) fn alone(binaries: &[String]) -> Result<()> {
    let own = || Ok::<_, anyhow::Error>(vec![binary()?.display().to_string()]);
    let binaries = if binaries.is_empty() { own()? } else { binaries.to_vec() };
    let after = |first: &[&str], rest: &[String]| -> Vec<String> {
        first.iter().map(|word| (*word).to_owned()).chain(rest.iter().cloned()).collect()
    };
    println!("state writes, 64 connections");
    http::alone(&after(&["64", "2"], &binaries))?;
    println!("calls, 32 connections");
    invoke::alone(&after(&["32", "2"], &binaries))?;
    println!("consumed events");
    let (home, mut servers, mut ports) = (Folder::new()?, Vec::new(), Vec::new());
    for binary in &binaries {
        let grpc = port()?;
        let folder = home.path().join(grpc.to_string());
        servers.push(outrigger_on(grpc, binary.as_ref(), &folder, &["--app-id", "events"])?);
        ports.push(grpc.to_string());
        println!("{grpc} is {binary}");
    }
    events::alone(&after(&["consume"], &ports))
}
