//! Gives the namespace's resources and apps to the code of `outrigger check`, as files in a temporary folder.

use super::{
    Finding, UNREADABLE,
    inventory::{Document, Inventory},
    secrets::KUBERNETES_TYPE,
};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_kubernetes::feed::SECRET_STORE;
use outrigger_node::check::{Subject, check, unsupported_type, written_settings};
use outrigger_policies::resolution::Resolution;
use outrigger_resources::{Body, Issue, Severity, codes, system::Extent};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_settings::{Layers, app::AppSettings};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    path::PathBuf,
};
use tempfile::TempDir;

const RESOURCES: &str = "resources";

pub(super) fn findings(
    inventory: &Inventory,
    context: &MiddlewareContext,
) -> Result<Vec<Finding>, Failure> {
    let files = Files::write(inventory).map_err(|error| {
        Failure::new(
            UNREADABLE,
            Exit::Failed,
            "the resources cannot be copied to a temporary folder",
        )
        .why(error)
    })?;

    let checked = check(&files.subject(inventory)?, &Environment::default(), context);
    let mut findings =
        Vec::from_iter(checked.findings.into_iter().map(|finding| files.finding(finding)));
    for document in &inventory.documents {
        findings.extend(document.issues.iter().cloned().map(Finding::from));
        let Some(resource) = &document.resource else { continue };
        match &resource.body {
            // Only a pluggable component knows which settings such a type has.
            Body::Component(component) if unsupported_type(component).is_some() => {
                let void =
                    Vec::from_iter(written_settings(component).into_iter().map(Finding::from));
                findings.retain(|finding| !void.contains(finding));
            }
            Body::Configuration(configuration) => {
                // The variables of this process are not those of a pod.
                let environment = outrigger_command::Environment::default();
                if let Err(failure) = Resolution::read(configuration, &environment, &context.world)
                {
                    findings.push(failure.into_issue(&resource.origin).into());
                }
            }
            _ => {}
        }
    }

    for finding in &mut findings {
        if finding.code == codes::ENV_NOT_SET.id {
            finding.severity = Severity::Note;
            finding.remedy = "The check has none of a sidecar's variables. Make sure that dapr.io/env sets this one.".to_owned();
        } else if finding.code == codes::NOT_SERVED.id {
            finding.severity = Severity::Error;
        }
    }
    Ok(findings)
}

struct Files {
    folder: TempDir,
    /// By the label of their object.
    paths: BTreeMap<String, PathBuf>,
}

impl Files {
    fn write(inventory: &Inventory) -> io::Result<Self> {
        let mut files = Self { folder: tempfile::tempdir()?, paths: BTreeMap::new() };
        fs::create_dir(files.folder.path().join(RESOURCES))?;
        // A refused document would end the check of all others.
        for document in inventory.documents.iter().filter(|document| document.resource.is_some()) {
            files.add(&document.label, &without_local_secrets(document))?;
        }

        if inventory.component(SECRET_STORE).is_none() {
            let built_in = json!({
                "apiVersion": "dapr.io/v1alpha1",
                "kind": "Component",
                "metadata": { "name": SECRET_STORE },
                "spec": { "type": KUBERNETES_TYPE },
            });
            files.add(&format!("component/{SECRET_STORE}"), &built_in)?;
        }
        Ok(files)
    }

    fn add(&mut self, label: &str, document: &Value) -> io::Result<()> {
        let subfolder = if document["kind"] == "Configuration" { "" } else { RESOURCES };
        // Files are loaded in the order of their names.
        let path = self.folder.path().join(subfolder).join(format!("{:06}.yaml", self.paths.len()));
        // Only its owner can read such a file, and a resource may contain a password.
        let mut file = tempfile::NamedTempFile::new_in(&self.folder)?;
        file.write_all(document.to_string().as_bytes())?;
        file.persist(&path)?;
        self.paths.insert(label.to_owned(), path);
        Ok(())
    }

    fn subject(&self, inventory: &Inventory) -> Result<Subject, Failure> {
        let any_app = AppSettings {
            id: String::new(),
            namespace: inventory.namespace.clone(),
            resources: vec![self.folder.path().join(RESOURCES)],
            ..AppSettings::read(&Layers::default(), "app", true)?
        };

        let apps = Vec::from_iter(inventory.apps().map(|app| {
            AppSettings {
                id: app.app_id().to_owned(),
                configuration: Vec::from_iter(
                    app.configuration()
                        .and_then(|configuration| self.paths.get(&configuration).cloned()),
                ),
                ..any_app.clone()
            }
        }));
        if apps.is_empty() {
            return Ok(Subject { apps: vec![any_app], is_folder_only: true, ..Subject::default() });
        }
        // Like a run file, a namespace may be only a part of a system.
        Ok(Subject { apps, extent: Extent::RunFile, ..Subject::default() })
    }

    /// `issue` with objects in the place of files.
    fn finding(&self, issue: Issue) -> Finding {
        let mut finding = Finding::from(issue);
        for (label, path) in &self.paths {
            let path = path.display().to_string();
            for text in [&mut finding.object, &mut finding.message, &mut finding.remedy] {
                *text = text.replace(&path, label);
            }
        }
        finding
    }
}

/// A local secret store means the files and variables of a pod. The check would open those of this machine.
fn without_local_secrets(document: &Document) -> Value {
    let mut value = document.value.clone();
    if document
        .component()
        .is_some_and(|component| component.type_name.starts_with("secretstores.local."))
    {
        value["spec"] = json!({ "type": KUBERNETES_TYPE });
    }
    value
}
