//! Plans for small clusters. Their writes are applied until there are no more, and their files are loaded as a pod loads them.

mod gateways;
mod policies;
mod routes;
mod tcp;

use super::{
    cluster::{
        BACKEND_TLS, CLASS, COMPOSITION, CONFIG_MAP, Cluster, ENDPOINT, GRANT, GRPC_ROUTE,
        HTTP_ROUTE, Key, POLICY, text,
    },
    compiler::Compiler,
    plan::{CONTROLLER, Change, Plan, Write, plan},
};
use crate::{
    api::{DEPLOYMENT, Kind, NAMESPACE, SECRET, SERVICE, items},
    gateway_marks::GATEWAY,
    last_good,
    trimmed::trim,
};
use outrigger_calls::{OutboundClient, OutboundSettings};
use outrigger_gateway::Table;
use outrigger_kernel::{Wall, World};
use outrigger_resources::{Body, plain_value};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_sim::SimWorld;
use serde_json::{Value, json};
use std::{fs, sync::Arc};

const WEB: &str = "{name: web, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}";
const TO_WEB: &str = "backendRefs: [{name: web, port: 80}]";
/// Where that leads in the namespace `edge`.
const WEB_URL: &str = "http://10.0.0.1:80";

/// The Gateway `edge/main`, and a Service `web` in each of `edge` and `shop`.
struct Scene {
    cluster: Cluster,
    world: Arc<dyn World>,
    compiler: Compiler,
    plan: Plan,
}

fn key(kind: Kind, path: &str) -> Key {
    let (namespace, name) = path.split_once('/').unwrap_or(("", path));
    Key::new(kind, namespace, name)
}

/// The conditions of a status as `Type` if they hold and else `!Type`, with their reasons where those say more.
fn summary(status: &Value) -> String {
    let conditions = items(&status["conditions"]).iter().filter(|it| it["reason"] != "NoConflicts");
    let words = conditions.map(|it| {
        let sign = if it["status"] == "True" { "" } else { "!" };
        let reason = if it["reason"] == it["type"] {
            String::new()
        } else {
            format!(":{}", text(&it["reason"]))
        };
        format!("{sign}{}{reason}", text(&it["type"]))
    });
    Vec::from_iter(words).join(" ")
}

impl Scene {
    fn new() -> Self {
        let world: Arc<dyn World> = SimWorld::new(1);
        let cluster = Cluster {
            objects: Default::default(),
            served: ["edge", "shop"].map(str::to_owned).into(),
            has_gateway_api: true,
            refusals: Default::default(),
            own_namespace: "system".to_owned(),
            own_name: "controller".to_owned(),
            connection: Default::default(),
            now: Wall(0),
        };

        let mut scene =
            Self { cluster, compiler: Compiler::new(&world), world, plan: Plan::default() };
        scene.put(SERVICE, "edge/web", "spec: {clusterIP: 10.0.0.1, ports: [{port: 80}]}");
        scene.put(SERVICE, "shop/web", "spec: {clusterIP: 10.0.0.2, ports: [{port: 80}]}");
        scene.put(
            GATEWAY,
            "edge/main",
            &format!("spec: {{gatewayClassName: outrigger, listeners: [{WEB}]}}"),
        );
        scene
    }

    /// Creates an object, or merges `fields` into it.
    fn put(&mut self, kind: Kind, path: &str, fields: &str) {
        let key = key(kind, path);
        let time = format!("{:012}", self.cluster.now.0);
        let metadata = json!({"namespace": key.namespace, "name": key.name, "uid": time, "creationTimestamp": time});
        let new =
            json!({"apiVersion": kind.api_version(), "kind": kind.name, "metadata": metadata});
        let object = Arc::make_mut(self.cluster.objects.entry(key).or_insert(Arc::new(new)));
        json_patch::merge(object, &plain_value(&format!("{{{fields}}}")).unwrap());
        if [SERVICE, DEPLOYMENT, NAMESPACE, ENDPOINT].contains(&kind) {
            trim(object);
        }
        self.settle();
    }

    fn delete(&mut self, kind: Kind, path: &str) {
        self.cluster.objects.remove(&key(kind, path)).unwrap();
        self.settle();
    }

    fn get(&self, kind: Kind, path: &str) -> &Value {
        self.cluster.get(&key(kind, path)).unwrap_or(&Value::Null)
    }

    fn listeners(&mut self, listeners: &[&str]) {
        self.put(GATEWAY, "edge/main", &format!("spec: {{listeners: [{}]}}", listeners.join(", ")));
    }

    fn route(&mut self, path: &str, rule: &str) {
        self.put(
            HTTP_ROUTE,
            path,
            &format!(
                "spec: {{parentRefs: [{{name: main, namespace: edge}}], rules: [{{{rule}}}]}}"
            ),
        );
    }

    fn grant(&mut self, from: Kind, namespace: &str, to: Kind, path: &str) {
        let spec = json!({
            "from": [{"group": from.group, "kind": from.name, "namespace": namespace}],
            "to": [{"group": to.group, "kind": to.name, "name": key(to, path).name}],
        });
        self.put(GRANT, path, &format!("spec: {spec}"));
    }

    fn route_status(&self, path: &str) -> String {
        summary(&self.get(HTTP_ROUTE, path)["status"]["parents"][0])
    }

    fn settle(&mut self) {
        for _ in 0..5 {
            self.cluster.now.0 += 1_000;
            self.plan = plan(&self.cluster, &mut self.compiler);
            self.compiler.end_round().unwrap();
            if self.plan.writes.is_empty() {
                return;
            }

            for Write { key, change, .. } in &self.plan.writes {
                let patch = match change {
                    Change::Create(patch) | Change::Patch(patch) | Change::Status(patch) => {
                        patch.clone()
                    }
                    Change::LastGood { version, .. } => {
                        json!({"metadata": {"annotations": {last_good::ANNOTATION: version.to_string()}}})
                    }
                    Change::Delete(_) => {
                        self.cluster.objects.remove(key);
                        continue;
                    }
                };
                json_patch::merge(
                    Arc::make_mut(self.cluster.objects.entry(key.clone()).or_default()),
                    &patch,
                );
            }
        }
        panic!("the writes do not end: {:#?}", self.plan.writes);
    }

    fn files(&self) -> &super::documents::Files {
        &self.plan.files[&outrigger_kernel::StorageName::new("edge", "main-outrigger")]
    }

    fn has_file_with(&self, content: &str) -> bool {
        self.files().values().any(|it| it == content)
    }

    fn table(&self) -> Table {
        let folder = tempfile::tempdir().unwrap();
        for (path, content) in self.files() {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }

        let (resources, issues) = outrigger_resources::load(&[folder.path().to_owned()]);
        assert!(
            issues.iter().all(|it| it.severity != outrigger_resources::Severity::Error),
            "{issues:?}"
        );

        let documents = Vec::from_iter(resources.iter().map(|it| match &it.body {
            Body::Gateway(document) if document.spec.is_ok() => &**document,
            other => panic!("{other:?}"),
        }));
        let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&self.world));
        let context = MiddlewareContext { world: Arc::clone(&self.world), outbound };
        let table = Table::compile(&documents, ([127, 0, 0, 1], 0).into(), &context, None).unwrap();
        assert!(table.lost_guards(&documents, &[]).is_empty());
        table
    }

    /// Where a pod sends a request and after which policies, or the status of its own response.
    fn ask(&self, url: &str) -> String {
        let table = self.table();
        let Ok(explained) =
            table.explain(&http::Method::GET, &url.parse().unwrap(), Default::default())
        else {
            return "no listener".to_owned();
        };
        let rules = json!(explained.rules);
        let Some(winner) = items(&rules).iter().find(|it| it["verdict"] == "wins") else {
            return explained.outcome[0][..3].to_owned();
        };
        let backend = text(&winner["to"]);
        if backend.starts_with("_missing") || winner["policy"] == "_closed" {
            return "500".to_owned();
        }

        let service = table.services().find(|it| it.name == backend);
        let target = service.map_or(backend, |it| it.base.as_str());
        winner["policy"].as_str().map_or(target.to_owned(), |policy| format!("{policy}, {target}"))
    }
}
