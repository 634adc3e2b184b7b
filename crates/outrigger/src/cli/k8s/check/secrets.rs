//! The references to secrets that would not be resolved. No value of a Secret gets here.

use super::{
    Finding, UNREADABLE,
    components::{may_be_plugged, severity_of_loss},
    inventory::{Document, Inventory},
};
use outrigger_kubernetes::feed::SECRET_STORE;
use outrigger_node::check::unsupported_type;
use outrigger_resources::{Body, Severity, codes, resolve, resolve_headers, resolve_tls};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

pub(super) const KUBERNETES_TYPE: &str = "secretstores.kubernetes";

/// By name. A Secret that does not exist has no entry.
pub(super) type Secrets = BTreeMap<String, Secret>;

pub(super) enum Secret {
    Keys(BTreeSet<String>),
    /// The user may not read it.
    Forbidden,
}

struct Reference<'a> {
    /// The label of the object that has the reference.
    object: &'a str,
    /// How bad it is if the secret is missing.
    severity: Severity,
    store: String,
    name: String,
    key: String,
}

/// The Secrets that the namespace's objects refer to.
pub(super) fn names(inventory: &Inventory) -> BTreeSet<String> {
    let references = references(inventory).into_iter();
    references
        .filter(|reference| reference.is_to_kubernetes(inventory))
        .map(|reference| reference.name)
        .collect()
}

pub(super) fn findings(inventory: &Inventory, secrets: &Secrets) -> Vec<Finding> {
    let finding = |reference: &Reference<'_>| {
        if reference.is_to_kubernetes(inventory) {
            reference.missing_secret(secrets)
        } else {
            reference.missing_store(inventory)
        }
    };
    references(inventory).iter().filter_map(finding).collect()
}

impl Reference<'_> {
    fn is_to_kubernetes(&self, inventory: &Inventory) -> bool {
        self.store == SECRET_STORE
            || inventory
                .component(&self.store)
                .is_some_and(|store| store.type_name == KUBERNETES_TYPE)
    }

    fn missing_secret(&self, secrets: &Secrets) -> Option<Finding> {
        let Self { name, key, .. } = self;
        let message = match secrets.get(name) {
            Some(Secret::Keys(keys)) if keys.contains(key) => return None,
            Some(Secret::Keys(_)) => format!("the Secret {name} has no key {key}"),
            None => format!("there is no Secret {name}"),
            Some(Secret::Forbidden) => {
                let message =
                    format!("the Secret {name} was not checked, because you may not read it");
                return Some(Finding::new(Severity::Warning, UNREADABLE, self.object, message));
            }
        };
        Some(self.unresolved(message).remedy("Create it, or remove the reference."))
    }

    fn missing_store(&self, inventory: &Inventory) -> Option<Finding> {
        let why = match inventory.component(&self.store) {
            None => "which is missing or invalid".to_owned(),
            Some(store)
                if unsupported_type(store).is_some() && !may_be_plugged(inventory, store) =>
            {
                format!("whose type {} is not supported", store.type_name)
            }
            Some(_) => return None,
        };

        let message = format!("its secrets are in the store {}, {why}", self.store);
        Some(
            self.unresolved(message)
                .remedy("Put them into Kubernetes Secrets, and remove auth.secretStore."),
        )
    }

    fn unresolved(&self, message: String) -> Finding {
        Finding::new(self.severity, codes::SECRET_UNREADABLE.id, self.object, message)
    }
}

fn references(inventory: &Inventory) -> Vec<Reference<'_>> {
    let mut references = Vec::from_iter(
        inventory.documents.iter().flat_map(|document| references_of(document, inventory)),
    );
    for app in inventory.apps() {
        let names =
            ["api-token-secret", "app-token-secret"].map(|annotation| app.annotation(annotation));
        references.extend(names.into_iter().flatten().map(|name| Reference {
            object: &app.label,
            severity: Severity::Error,
            store: SECRET_STORE.to_owned(),
            name: name.to_owned(),
            key: "token".to_owned(),
        }));
    }
    references
}

fn references_of<'a>(document: &'a Document, inventory: &Inventory) -> Vec<Reference<'a>> {
    let severity = document
        .component()
        .map_or(Severity::Error, |component| severity_of_loss(inventory, component));
    let references = RefCell::new(Vec::new());
    let record = |store: &str, name: &str, key: &str| {
        references.borrow_mut().push(Reference {
            object: &document.label,
            severity,
            store: store.to_owned(),
            name: name.to_owned(),
            key: key.to_owned(),
        });
        Ok(String::new())
    };

    match document.body() {
        Some(Body::Component(component)) => drop(resolve(component, &record, &|_| None)),
        Some(Body::HttpEndpoint(endpoint)) => {
            drop(resolve_headers(endpoint, &record, &|_| None));
            drop(resolve_tls(endpoint, &record, &|_| None));
        }
        _ => {}
    }
    references.into_inner()
}
