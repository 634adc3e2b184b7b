//! Reads the objects that the check needs, with the user's rights.

use super::{
    UNREADABLE,
    inventory::Inventory,
    secrets::{Secret, Secrets},
};
use futures_util::future::join_all;
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
};
use outrigger_controller::{
    Api, ApiError, KINDS, Kind,
    api::{self, DEPLOYMENT, NAMESPACE, SECRET},
};
use serde_json::Value;
use std::{collections::BTreeSet, sync::Arc};

const WORKLOADS: [Kind; 4] = [
    DEPLOYMENT,
    Kind::new("apps", "v1", "StatefulSet", "statefulsets"),
    Kind::new("apps", "v1", "DaemonSet", "daemonsets"),
    Kind::new("batch", "v1", "CronJob", "cronjobs"),
];
/// These are not read in other namespaces, where there may be very many.
const LOCAL_KINDS: [Kind; 4] = [
    Kind::new("batch", "v1", "Job", "jobs"),
    Kind::new("", "v1", "Pod", "pods"),
    Kind::new("", "v1", "ConfigMap", "configmaps"),
    Kind::new("dapr.io", "v1alpha1", "MCPServer", "mcpservers"),
];
/// Only recent versions of Dapr have these. The API server refuses a kind that no role names before it looks whether the kind exists.
const RECENT_KINDS: [&str; 2] = ["MCPServer", "WorkflowAccessPolicy"];
/// The resources that can name an app of another namespace.
const POLICY_KINDS: [&str; 2] = ["Configuration", "Resiliency"];

pub(super) struct Cluster<'a> {
    api: Api,
    namespace: &'a str,
}

impl<'a> Cluster<'a> {
    pub(super) async fn connect(context: &Context, namespace: &'a str) -> Result<Self, Failure> {
        let connected = Api::connect(Arc::clone(&context.world) as _).await;
        let api = connected.map_err(|error| unreadable("the cluster", &error))?;
        match api.get(NAMESPACE, "", namespace).await {
            Ok(Some(_)) => Ok(Self { api, namespace }),
            Ok(None) => Err(Failure::new(
                UNREADABLE,
                Exit::NotFound,
                format!("there is no namespace {namespace:?}"),
            )
            .help("`kubectl get namespaces` lists them")),
            Err(error) => Err(unreadable("the namespace", &error)),
        }
    }

    pub(super) async fn inventory(&self) -> Result<Inventory, Failure> {
        let resources = KINDS.into_iter().filter(|kind| kind.group == "dapr.io");
        let kinds = Vec::from_iter(resources.chain(WORKLOADS).chain(LOCAL_KINDS));
        let mut objects = Vec::new();
        let mut gaps = Vec::new();
        for (kind, listed) in kinds.iter().zip(self.list(&kinds, self.namespace).await) {
            match listed {
                Ok(listed) => objects.extend(listed),
                Err(error) if is_forbidden(&error) && RECENT_KINDS.contains(&kind.name) => {
                    gaps.push(format!("its {} were not checked: {error}", kind.plural));
                }
                Err(error) => {
                    return Err(unreadable(
                        &format!("the {} of {}", kind.plural, self.namespace),
                        &error,
                    ));
                }
            }
        }

        match self.other_namespaces().await {
            Ok(others) => objects.extend(others),
            Err(error) => {
                gaps.push(format!("other namespaces were not searched for calls: {error}"))
            }
        }
        Ok(Inventory { gaps, ..Inventory::new(self.namespace, objects) })
    }

    async fn other_namespaces(&self) -> Result<Vec<Value>, ApiError> {
        let policies = KINDS.into_iter().filter(|kind| POLICY_KINDS.contains(&kind.name));
        let kinds = Vec::from_iter(policies.chain(WORKLOADS));
        let mut objects = Vec::new();
        for listed in self.list(&kinds, "").await {
            objects.extend(listed?);
        }
        objects.retain(|object| api::namespace(object) != self.namespace);
        Ok(objects)
    }

    async fn list(&self, kinds: &[Kind], namespace: &str) -> Vec<Result<Vec<Value>, ApiError>> {
        join_all(kinds.iter().map(|kind| self.api.list(*kind, namespace))).await
    }

    pub(super) async fn secrets(&self, names: BTreeSet<String>) -> Result<Secrets, Failure> {
        let mut secrets = Secrets::new();
        for name in names {
            let secret = match self.api.get(SECRET, self.namespace, &name).await {
                Ok(Some(object)) => {
                    let data = object["data"].as_object().into_iter().flatten();
                    Secret::Keys(data.map(|(key, _)| key.clone()).collect())
                }
                // 400 is the response for a name that no Secret can have.
                Ok(None) | Err(ApiError::Refused { code: 400, .. }) => continue,
                Err(error) if is_forbidden(&error) => Secret::Forbidden,
                Err(error) => return Err(unreadable(&format!("the Secret {name}"), &error)),
            };
            secrets.insert(name, secret);
        }
        Ok(secrets)
    }
}

fn is_forbidden(error: &ApiError) -> bool {
    matches!(error, ApiError::Refused { code: 401 | 403, .. })
}

fn unreadable(what: &str, error: &ApiError) -> Failure {
    let exit = match error {
        ApiError::NotConfigured(_) => Exit::Usage,
        ApiError::Timeout => Exit::Timeout,
        _ if is_forbidden(error) => Exit::Forbidden,
        _ => Exit::Unavailable,
    };
    Failure::new(UNREADABLE, exit, format!("{what} cannot be read")).why(error).help(
        "the command uses the current context of KUBECONFIG or ~/.kube/config, as kubectl does",
    )
}
