//! One Gateway: which version of it is in force, its files and its status.

use super::{
    CONTROLLER, Planner, check_class,
    model::{Gateway, Listener},
    status::{Reason, Refusal, condition},
    workload::{self, CLASS_ANNOTATION, Settings},
};
use crate::{
    api::{DEPLOYMENT, SERVICE, items},
    document::document,
    gateways::{
        cluster::{CLASS, Key, text},
        documents::Files,
    },
    last_good,
};
use outrigger_kernel::StorageName;
use serde_json::{Value, json};

/// The most addresses that the status of a Gateway takes.
const ADDRESSES_MAX: usize = 16;

impl Planner<'_> {
    pub(super) fn gateway(&mut self, key: &Key, object: &Value) {
        let mut gateway = Gateway {
            key,
            object,
            id: workload::id_of(&key.name),
            version: Value::Null,
            listeners: Vec::new(),
            files: Files::new(),
        };
        let Some(of_class) = self.class_of(&gateway) else {
            self.delete_owned(&gateway);
            return;
        };
        let (settings, refusal) = self.choose_version(&mut gateway, of_class);
        self.add_listeners(&mut gateway);

        let files = self.routes(&mut gateway);
        let app = StorageName::new(&key.namespace, &gateway.id);
        let of_pod = self.cluster.refusals.get(&app).map(|why| Reason::Invalid.because(why));
        let mut obstacle = match &files {
            Err(mistake) => Some(Reason::Invalid.because(mistake.to_string())),
            Ok(_) => of_pod,
        };
        if let Some(settings) = settings {
            let objects = workload::objects(&gateway, &settings, &self.cluster.connection);
            obstacle = self.maintain(&gateway, objects).err().or(obstacle);
        }

        // The pods of a stranger's Deployment of this name must not get the keys.
        let deployment = Key::new(DEPLOYMENT, &key.namespace, &gateway.id);
        if self.cluster.get(&deployment).is_none() || self.owned(&gateway, DEPLOYMENT).is_some() {
            // Without files, pods keep those that they have.
            if let Ok(files) = files {
                self.plan.files.insert(app, files);
            }
        }
        self.report_gateway(&gateway, refusal.as_ref(), obstacle);
    }

    /// Whether its class is valid; `None` if the Gateway is not ours.
    fn class_of(&self, gateway: &Gateway<'_>) -> Option<Result<(), Refusal>> {
        let name = text(&gateway.object["spec"]["gatewayClassName"]);
        if let Some(class) = self.cluster.get(&Key::new(CLASS, "", name)) {
            return (class["spec"]["controllerName"] == CONTROLLER).then(|| check_class(class));
        }
        // The deletion of a class does not cost its Gateways their pods and addresses.
        let deployment = self.owned(gateway, DEPLOYMENT)?;
        (deployment["metadata"]["annotations"][CLASS_ANNOTATION] == name).then_some(Ok(()))
    }

    /// Returns the settings of the version in force, and why that is not the current one.
    fn choose_version(
        &mut self,
        gateway: &mut Gateway<'_>,
        of_class: Result<(), Refusal>,
    ) -> (Option<Settings>, Option<Refusal>) {
        let namespace = &gateway.key.namespace;
        if !self.cluster.served.contains(namespace) {
            let why = format!(
                "Outrigger does not serve the namespace {namespace}: label it outrigger.dev/enabled=true"
            );
            return (None, Some(Reason::Invalid.because(why)));
        }

        let mut current = document(gateway.object);
        // Beside the metadata, of which a last good version keeps only the identity.
        current["annotations"] = workload::annotations(gateway.object);
        match of_class.and_then(|()| check(&current)) {
            Ok(settings) => {
                self.keep_as_last_good(gateway.key, gateway.object, current.clone());
                gateway.version = current;
                (Some(settings), None)
            }
            Err(mut refusal) => {
                let earlier = last_good::read(gateway.object)
                    .and_then(|last_good| Some((check(&last_good).ok()?, last_good)));
                let Some((settings, version)) = earlier else { return (None, Some(refusal)) };
                refusal.note_last_good();
                gateway.version = version;
                (Some(settings), Some(refusal))
            }
        }
    }

    fn report_gateway(
        &mut self,
        gateway: &Gateway<'_>,
        refusal: Option<&Refusal>,
        obstacle: Option<Refusal>,
    ) {
        let object = gateway.object;
        let refused = gateway.listeners.iter().filter(|listener| listener.refusal.is_some());
        let refused = Vec::from_iter(refused.map(Listener::name));
        let accepted = if refusal.is_some() || refused.is_empty() {
            condition("Accepted", refusal)
        } else {
            Reason::ListenersNotValid
                .because(format!("these listeners are not valid: {}", refused.join(", ")))
                .as_condition("Accepted", refused.len() < gateway.listeners.len())
        };

        let deployment = self.owned(gateway, DEPLOYMENT);
        let has_pod = deployment
            .is_some_and(|deployment| deployment["status"]["availableReplicas"].as_u64() > Some(0));
        let pending = (!has_pod).then(|| {
            Reason::Pending.because(format!("the Deployment {} has no ready pod", gateway.id))
        });
        let addresses = self.owned(gateway, SERVICE).map(addresses).unwrap_or_default();
        let unprogrammed = if let Some(refusal) = refusal {
            Some(Reason::Invalid.because(&refusal.message))
        } else if gateway.files.is_empty() {
            Some(Reason::Invalid.because("no listener can be served"))
        } else {
            let why = format!("the Service {} has no address", gateway.id);
            let unassigned = addresses.is_empty().then(|| Reason::AddressNotAssigned.because(why));
            obstacle.or_else(|| pending.clone()).or(unassigned)
        };

        let wanted = [accepted, condition("Programmed", unprogrammed.as_ref())];
        let listeners = gateway.listeners.iter();
        let listeners: Value = listeners
            .map(|listener| self.listener_status(object, listener, pending.as_ref()))
            .collect();
        let conditions = self.conditions(&wanted, object, &object["status"]);
        let status =
            json!({"conditions": conditions, "addresses": addresses, "listeners": listeners});
        self.set_status(gateway.key, object, &status);
    }
}

/// Refuses what concerns a whole Gateway and is not supported.
fn check(version: &Value) -> Result<Settings, Refusal> {
    let spec = &version["spec"];
    if !items(&spec["addresses"]).is_empty() {
        let why = "addresses is not supported: ask your load balancer for one in infrastructure.annotations";
        return Err(Reason::UnsupportedAddress.because(why));
    }

    let unsupported = [
        ("tls.backend", &spec["tls"]["backend"]["clientCertificateRef"]),
        ("backendTLS", &spec["backendTLS"]["clientCertificateRef"]),
        ("allowedListeners", &spec["allowedListeners"]["namespaces"]["from"]),
        ("defaultScope", &spec["defaultScope"]),
    ];
    if let Some((field, _)) =
        unsupported.into_iter().find(|(_, value)| !value.is_null() && text(value) != "None")
    {
        return Err(Reason::Invalid.because(format!("{field} is not supported")));
    }

    // A mistyped port would leave the intended one open.
    for entry in items(&spec["tls"]["frontend"]["perPort"]) {
        let port = &entry["port"];
        let is_used = items(&spec["listeners"])
            .iter()
            .any(|listener| listener["port"] == *port && listener["protocol"] == "HTTPS");
        if !is_used && !entry["tls"]["validation"].is_null() {
            let why = format!(
                "tls asks for client certificates at port {port}, which has no HTTPS listener"
            );
            return Err(Reason::Invalid.because(why));
        }
    }
    Settings::read(version)
}

fn addresses(service: &Value) -> Vec<Value> {
    let address = |kind: &str, value: &Value| Some(json!({"type": kind, "value": value.as_str()?}));
    if service["spec"]["type"] != "LoadBalancer" {
        return Vec::from_iter(address("IPAddress", &service["spec"]["clusterIP"]));
    }
    items(&service["status"]["loadBalancer"]["ingress"])
        .iter()
        .filter_map(|ingress| {
            address("IPAddress", &ingress["ip"])
                .or_else(|| address("Hostname", &ingress["hostname"]))
        })
        .take(ADDRESSES_MAX)
        .collect()
}
