//! Sidecars that have only a service account token, with real nodes and a mock of the API server.

mod admission;
mod api_server;
mod backlog;
mod controller;
mod operators;
mod renewal;

use crate::remote_store::COMPONENTS;
use anyhow::Result;
use api_server::ApiServer;
use outrigger_tests::{
    Folder, Node, Start,
    cluster::{Member, SECRET, addresses, formed, listed},
};

/// The Kubernetes namespace of the nodes.
const SYSTEM: &str = "system";

struct Store {
    nodes: Vec<Node>,
    members: Vec<Member>,
    api: ApiServer,
    tokens: Folder,
}

impl Store {
    fn of(size: usize) -> Result<Self> {
        Self::with(size, |_, start| start)
    }

    fn with(size: usize, adjust: impl Fn(usize, Start) -> Start) -> Result<Self> {
        let mut store = Self {
            nodes: Vec::new(),
            members: (0..size).map(|_| Member::new()).collect::<Result<_>>()?,
            api: ApiServer::start()?,
            tokens: Folder::new("tokens")?,
        };
        for at in 0..size {
            store.nodes.push(adjust(at, store.node(at)).launch()?);
        }
        store.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        let _leader = formed(&store.members);
        Ok(store)
    }

    fn node(&self, at: usize) -> Start {
        listed(self.members[at].place(Start::sidecar("outrigger")), &addresses(&self.members))
            .resource("components.yaml", COMPONENTS)
            .environment("NAMESPACE", SYSTEM)
            .environment("OUTRIGGER_ADMIT_PODS", "true")
            .environment("KUBECONFIG", &self.api.kubeconfig)
    }

    fn sidecar(&self, namespace: &str, app_id: &str) -> Start {
        self.without_resources(namespace, app_id).resource("components.yaml", COMPONENTS)
    }

    fn without_resources(&self, namespace: &str, app_id: &str) -> Start {
        Start::sidecar(app_id)
            .flag("--store", &format!("outrigger://{}", addresses(&self.members)))
            .environment("NAMESPACE", namespace)
    }

    fn pod(&self, namespace: &str, app_id: &str) -> Result<Start> {
        self.with_token(self.sidecar(namespace, app_id), &format!("outrigger:{namespace}:{app_id}"))
    }

    fn with_token(&self, start: Start, token: &str) -> Result<Start> {
        let file = self.tokens.join(token);
        // A running sidecar may be reading it.
        if !file.exists() {
            self.tokens.write(token, token)?;
        }
        Ok(start
            .environment("OUTRIGGER_POD_TOKEN_FILE", file)
            .environment("OUTRIGGER_STORE_ROOT", root(SECRET)?))
    }

    fn command(&self, line: &str) -> Result<String> {
        self.members[0].command(&Vec::from_iter(line.split_whitespace()))
    }
}

fn root(secret: &str) -> Result<String> {
    Ok(outrigger_credentials::pod::store_root(secret, None)?)
}

fn value(node: &Node, key: &str) -> Result<String> {
    Ok(node.get(&format!("/v1.0/state/statestore/{key}"))?.text())
}

fn until_logged(node: &Node, text: &str) {
    outrigger_tests::eventually(text, || node.log().contains(text).then_some(()));
}
