//! Calls that a node relays while it stops.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Start,
    app::{App, Reply},
    cluster::{self, Member},
    eventually, ports,
};
use std::{thread, time::Duration};

#[test]
fn a_relayed_call_outlasts_the_stop_of_its_node() -> Result<()> {
    let members = [Member::new()?, Member::new()?, Member::new()?];
    let addresses = cluster::addresses(&members);
    let launch = |member: &Member| {
        cluster::listed(member.place(Start::sidecar("node")), &addresses).launch()
    };
    let mut nodes = members.iter().map(launch).collect::<Result<Vec<_>>>()?;
    let _leader = cluster::formed(&members);
    let app = App::start(|request| {
        thread::sleep(Duration::from_millis(if request.path == "/slow" { 1_500 } else { 0 }));
        Reply::status(200)
    })?;
    let sidecar = |id| {
        let start = Start::sidecar(id).flag("--store", &format!("outrigger://{addresses}"));
        // Nothing listens there, so calls are relayed.
        start
            .environment("OUTRIGGER_CLUSTER_SECRET", cluster::SECRET)
            .flag("--direct-address", &format!("127.0.0.1:{}", ports::free()))
    };
    let _callee = sidecar("callee").app_port(app.port).ready()?;
    let relay = eventually("its node", || {
        nodes.iter().position(|it| it.log().contains("another host uses the data folder"))
    });
    let caller = sidecar("caller").ready()?;
    let call = |path| caller.post(&format!("/v1.0/invoke/callee/method/{path}"), &().into());
    eventually("a call", || (call("quick").ok()?.status == 200).then_some(()));
    let response = thread::scope(|scope| {
        let slow = scope.spawn(|| call("slow"));
        drop(app.wait_for("/slow", 1));
        nodes[relay].stop()?;
        slow.join().unwrap()
    })?;
    ensure!(response.status == 200 && call("quick")?.status == 200, "{response:?}");
    assert_eq!(app.bodies("/slow").len(), 1);
    Ok(())
}
