//! A mock of the API server, whose tokens are `AUDIENCE:NAMESPACE:NAME`. Its own audience is `api`.
//!
//! Every pod exists except `deleted`. The namespaces `on` and `off` have our label. The account `ops` operates its namespace.

use anyhow::Result;
use outrigger_tests::{App, Folder, Reply, app::Incoming};
use serde_json::{Value, json};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

pub(super) struct ApiServer {
    pub(super) kubeconfig: PathBuf,
    state: Arc<State>,
    _server: App,
    _folder: Folder,
}

#[derive(Default)]
struct State {
    is_down: AtomicBool,
    has_dapr: AtomicBool,
}

impl ApiServer {
    pub(super) fn start() -> Result<Self> {
        let state = Arc::<State>::default();
        let served = Arc::clone(&state);
        let server = App::start(move |request| served.respond(request))?;
        let config = json!({
            "current-context": "mock",
            "contexts": [{ "name": "mock", "context": { "cluster": "mock", "user": "node" } }],
            "clusters": [{ "name": "mock", "cluster": {
                "server": format!("http://127.0.0.1:{}", server.port),
                "insecure-skip-tls-verify": true,
            } }],
            "users": [{ "name": "node", "user": { "token": "node" } }],
        });
        let folder = Folder::new("api-server")?;
        let kubeconfig = folder.write("kubeconfig", &config.to_string())?;
        Ok(Self { kubeconfig, state, _server: server, _folder: folder })
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.state.is_down.store(is_down, SeqCst);
    }

    pub(super) fn install_dapr(&self) {
        self.state.has_dapr.store(true, SeqCst);
    }
}

impl State {
    fn respond(&self, request: &Incoming) -> Reply {
        if self.is_down.load(SeqCst) {
            return Reply::status(503);
        }
        let spec = &request.json()["spec"];
        Reply::json(&match Vec::from_iter(request.path.split('/'))[..] {
            [.., "tokenreviews"] => json!({ "status": token_status(spec) }),
            [.., "subjectaccessreviews"] => {
                let namespace =
                    spec["resourceAttributes"]["namespace"].as_str().unwrap_or_default();
                let operator = format!("system:serviceaccount:{namespace}:ops");
                json!({ "status": { "allowed": spec["user"] == operator } })
            }
            [.., "pods", name] if name != "deleted" => {
                json!({ "metadata": { "uid": name, "labels": { "dapr.io/app-id": name } } })
            }
            [.., "namespaces", name] => {
                let label = ["on", "off"].contains(&name).then(|| (name == "on").to_string());
                json!({ "metadata": { "name": name, "labels": { "outrigger.dev/enabled": label } } })
            }
            [.., "dapr-sidecar-injector"] if self.has_dapr.load(SeqCst) => json!({}),
            _ => return Reply::status(404),
        })
    }
}

fn token_status(spec: &Value) -> Value {
    let wanted = spec["audiences"][0].as_str().unwrap_or("api");
    match Vec::from_iter(spec["token"].as_str().unwrap_or_default().split(':'))[..] {
        [audience, namespace, name] if audience == wanted => json!({
            "authenticated": true,
            "audiences": [audience],
            "user": {
                "username": format!("system:serviceaccount:{namespace}:{name}"),
                "extra": {
                    "authentication.kubernetes.io/pod-name": [name],
                    "authentication.kubernetes.io/pod-uid": [name],
                },
            },
        }),
        _ => json!({ "error": "another audience" }),
    }
}
