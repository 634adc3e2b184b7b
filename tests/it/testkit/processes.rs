//! Apps and commands that hang, exit or fork, and interrupted simulations: each gives a message and leaves no process.

use super::outrigger;
use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_tests::{Folder, tools, wait::eventually};
use serde_json::json;
use std::{
    fs,
    process::{Command, Stdio},
};

/// Starts a daemon that ignores SIGTERM, and notes its id and the shell's own.
const FORK: &str = "trap '' TERM; setsid sleep 600 >/dev/null 2>&1 & echo $! $$ >>pids";
const SERVE: &str = "exec python3 -m http.server --bind 127.0.0.1 0";
const CALL: &str = "curl -sf localhost:$DAPR_HTTP_PORT/v1.0/invoke/shop/method/pids";
const FAR_JOB: &str = r#"curl -sf localhost:$DAPR_HTTP_PORT/v1.0/jobs/a -d '{"dueTime": "9000h"}'"#;

fn simulate(home: &Folder, [app, scenario, check]: [&str; 3], timeout: &str) -> Result<Command> {
    let app = json!({ "appID": "shop", "appDirPath": ".", "command": ["sh", "-c", format!("{FORK}; {app}")] });
    home.write("dapr.yaml", &json!({ "version": 1, "apps": [app] }).to_string())?;
    let mut command = outrigger(home)?;
    command.args([
        "simulate",
        "-f",
        ".",
        "--timeout",
        timeout,
        "--scenario",
        scenario,
        "--check",
        check,
    ]);
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    Ok(command)
}

fn survivors(home: &Folder) -> Vec<String> {
    let pids = fs::read_to_string(home.join("pids")).expect("the app has run");
    let lives = |pid: &&str| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    };
    pids.split_whitespace().filter(lives).map(str::to_owned).collect()
}

#[test]
fn what_cannot_be_simulated_is_named_and_leaves_no_process() -> Result<()> {
    let hanging = format!("{FORK}; sleep 600");
    for (commands, timeout, message) in [
        (
            ["echo broken; exit 3", CALL, "true"],
            "30s",
            "ended with exit code 3 before it was ready",
        ),
        (["true", CALL, "true"], "30s", "stay in the foreground"),
        (["sleep 600", CALL, "true"], "2s", "neither listened on a port nor called the runtime"),
        ([SERVE, &hanging, "true"], "8s", "did not end within"),
        ([SERVE, CALL, "echo 3 is not 4; false"], "30s", "3 is not 4"),
        ([SERVE, FAR_JOB, "true"], "30s", "--advance 1d"),
        ([SERVE, "true", "true"], "30s", "no interaction"),
    ] {
        let home = Folder::new("unruly")?;
        let output = simulate(&home, commands, timeout)?.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(2) && said.contains(message),
            "{commands:?}: {}: {said}",
            output.status
        );
        assert_eq!(survivors(&home), [""; 0], "{commands:?}");
    }
    Ok(())
}

#[test]
fn an_interrupted_simulation_leaves_no_process() -> Result<()> {
    for (signal, code) in [(Signal::SIGINT, Some(130)), (Signal::SIGKILL, None)] {
        let home = Folder::new("interrupted")?;
        let simulation = simulate(
            &home,
            [SERVE, "echo $$ >>pids; touch playing; exec sleep 600", "true"],
            "60s",
        )?
        .spawn()?;
        eventually("the scenario", || home.join("playing").exists().then_some(()));
        kill(Pid::from_raw(simulation.id().cast_signed()), signal)?;
        assert_eq!(simulation.wait_with_output()?.status.code(), code);
        eventually("the end of all processes", || survivors(&home).is_empty().then_some(()));
    }
    Ok(())
}

#[test]
fn commands_and_settings_lead_to_the_test_runtime_and_not_to_a_real_one() -> Result<()> {
    let home = Folder::new("beside")?;
    let real = std::net::TcpListener::bind("127.0.0.1:0")?;
    real.set_nonblocking(true)?;
    let port = real.local_addr()?.port();
    home.write("outrigger.yaml", &format!("{{http: {{port: {port}}}, app: {{port: {port}}}}}"))?;
    let binary = fs::canonicalize(tools::binary()?)?;
    let set = |key| format!("{binary:?} state set statestore {key} --app-id shop");
    let app = format!("{}; {SERVE}", set("a 19$APP_PORT"));
    let check = "curl -s localhost:$DAPR_HTTP_PORT/v1.0/state/statestore/[a-b]; false";
    let mut command = simulate(&home, [&app, &set("b 90"), check], "30s")?;
    command.envs(["APP_PORT", "DAPR_HTTP_PORT"].map(|name| (name, port.to_string())));
    let output =
        command.args(["--reset", &format!("! {binary:?} state delete statestore a")]).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(said.contains("wrong without any fault") && said.contains("1990"), "{said}");
    assert!(real.accept().is_err());
    Ok(())
}
