//! The admin token: commands send it, and apps are not given it.

use crate::{
    harness::{Sandbox, free_port, http, start, stderr},
    run::quiet,
};

const TOKEN: &str = "only-for-operators";

#[test]
fn an_operator_changes_flags_and_an_app_does_not() {
    for variable in ["OUTRIGGER_ADMIN_TOKEN", "OUTRIGGER__API__ADMIN_TOKEN"] {
        let sandbox = Sandbox::new();
        let port = free_port();
        let port_text = port.to_string();
        let app = "env; echo that is all; exec sleep 60";
        let flags = ["--ephemeral", "--log-level=debug", "--", "sh", "-c", app];
        let mut run = sandbox.command(&quiet(&port_text, &flags));
        run.env(variable, TOKEN).env("OUTRIGGER_JOIN_TOKEN", TOKEN);
        let mut running = start(run);
        running.until("APP_ID=app");
        running.until("| that is all");

        let mut set = sandbox.command(&["flag", "on", "new", "--dapr-http-port", &port_text]);
        let refused = set.output().unwrap();
        assert!(stderr(&refused).contains("ERR_ADMIN_TOKEN_REQUIRED"), "{}", stderr(&refused));
        assert_eq!(http(port, "GET", "/v1.0-alpha1/flags/new", "").status, 404);
        let done = set.env(variable, TOKEN).output().unwrap();
        assert!(done.status.success(), "{}", stderr(&done));
        assert_eq!(http(port, "GET", "/v1.0-alpha1/flags/new", "").status, 200);

        let (_, output) = running.stop();
        assert!(!output.contains(TOKEN), "{output}");
    }
}
