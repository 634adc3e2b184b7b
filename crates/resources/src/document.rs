//! Parses one YAML document into a resource of its kind.

use crate::{
    codes,
    component::Component,
    configuration::Configuration,
    fields::{Fields, Report},
    http_endpoint::HttpEndpoint,
    issue::{Issue, Severity},
    mention::{Mentions, Noun},
    protection,
    resiliency::Resiliency,
    resource::{Body, Other, Resource},
    saga::{self, WorkflowResource},
    spellings::nearest,
    subscription::{Subscription, SubscriptionVersion},
    value::Head,
    workflow_access::WorkflowAccessPolicy,
    yaml::{Node, Value},
};
use std::collections::BTreeSet;

const GROUP: &str = "dapr.io/";

const ACCESS_POLICY: &str = "WorkflowAccessPolicy";

/// The kinds of [`saga::API_VERSION`] that are resources.
const OWN_KINDS: [&str; 2] = ["Saga", "Workflow"];

/// Kinds and the versions in which they exist.
const KINDS: [(&str, &[&str]); 7] = [
    ("Component", &["v1alpha1"]),
    ("Configuration", &["v1alpha1"]),
    ("Subscription", &["v1alpha1", "v2alpha1"]),
    ("Resiliency", &["v1alpha1"]),
    ("HTTPEndpoint", &["v1alpha1"]),
    (ACCESS_POLICY, &["v1alpha1"]),
    // Not served. It only offers something, so an app without it is no more open.
    ("MCPServer", &["v1alpha1"]),
];

/// Reads a document; a configuration is merged into `base`. Returns `None` if the document is unusable, after reporting
/// why.
pub(crate) fn read(report: &mut Report, root: &Node, base: &Configuration) -> Option<Resource> {
    if let Some(gateway) = crate::gateway::read(report, root) {
        let origin = gateway.origin.clone();
        return Some(Resource { origin, body: Body::Gateway(Box::new(gateway)) });
    }

    let resource = read_kind(report, root, base);
    let mut mentions = std::mem::take(&mut report.mentions);
    let mut resource = resource?;
    if let Body::Configuration(_) = resource.body {
        // A list replaces that of an earlier file, and the names in it.
        let replaced: BTreeSet<_> = mentions.iter().map(|mention| mention.noun).collect();
        mentions.extend(
            base.head.mentions.0.iter().filter(|old| !replaced.contains(&old.noun)).cloned(),
        );
    }
    resource.body.head_mut().mentions = Mentions(mentions);
    Some(resource)
}

fn read_kind(report: &mut Report, root: &Node, base: &Configuration) -> Option<Resource> {
    let errors_before = report.errors();
    let Value::Map(_) = &root.value else {
        let message = format!("a resource is a mapping, not {}", root.describe());
        report.warn(codes::NOT_A_RESOURCE, root.position, message);
        return None;
    };
    let mut fields = Fields::open(report, root, String::new())?;
    let (kind, version) = identify(report, &mut fields)?;
    protection::enforce(report, kind, root);
    report.strict = OWN_KINDS.contains(&kind).then_some(codes::BAD_SAGA);

    let head = Head::read(report, &mut fields, kind != "Configuration");
    let origin = report.origin(root.position);
    let body = match kind {
        "Component" => {
            head.require_name(report, &fields);
            Some(Body::Component(Box::new(Component::read(report, &mut fields, head))))
        }
        "Configuration" => {
            let read = base.clone().read(report, &mut fields, head);
            Some(Body::Configuration(Box::new(read)))
        }
        "Subscription" => {
            let version = match version {
                "v2alpha1" => SubscriptionVersion::V2Alpha1,
                _ => SubscriptionVersion::V1Alpha1,
            };
            Subscription::read(report, &mut fields, head, version)
                .map(|subscription| Body::Subscription(Box::new(subscription)))
        }
        "Resiliency" => Resiliency::read(report, &mut fields, head)
            .map(|resiliency| Body::Resiliency(Box::new(resiliency))),
        "HTTPEndpoint" => {
            head.require_name(report, &fields);
            HttpEndpoint::read(report, &mut fields, head)
                .map(|endpoint| Body::HttpEndpoint(Box::new(endpoint)))
        }
        "Saga" | "Workflow" => WorkflowResource::read(report, &mut fields, head, kind == "Saga")
            .map(|workflow| Body::Workflow(Box::new(workflow))),
        ACCESS_POLICY => {
            let policy = WorkflowAccessPolicy::read(report, &mut fields, head);
            Some(Body::WorkflowAccessPolicy(Box::new(policy)))
        }
        _ => {
            note_not_served(report, root, kind, &head.name);
            let document = root.to_json();
            let other = Other { kind: kind.to_owned(), head, document };
            // No field was read, so skip the check for unknown fields.
            return Some(Resource { origin, body: Body::Other(Box::new(other)) });
        }
    };
    fields.get("status");
    fields.finish(report);
    if report.errors() != errors_before {
        return None;
    }
    Some(Resource { origin, body: body? })
}

/// Notes that a document of this kind is kept, and has no effect.
fn note_not_served(report: &mut Report, root: &Node, kind: &str, name: &str) {
    let position_of = |key| root.get(key).unwrap_or(root).position;
    if kind != Other::SLO {
        return report.note(
            codes::NOT_SERVED,
            position_of("kind"),
            format!("{kind} {name} is loaded but not supported"),
        );
    }

    let message = "an SLO is skipped here: store it with `outrigger slo apply -f FILE`";
    report.note(codes::FOREIGN, position_of("apiVersion"), message);
    let subjects = root.get("spec").map_or(&[][..], Node::entries);
    for app in subjects.iter().filter_map(|subject| subject.node.get("app")) {
        report.mention(Noun::Callee, app.text().unwrap_or_default(), "app", app.position);
    }
}

/// The kind and version of a document, if both are known.
fn identify<'n>(report: &mut Report, fields: &mut Fields<'n>) -> Option<(&'static str, &'n str)> {
    let api_version = fields.text(report, "apiVersion");
    let kind = fields.text(report, "kind");
    // Without a document that was meant as a resource, the app would be open, or keep its data in a default store.
    let is_meant_as_resource = api_version
        .is_some_and(|version| version.starts_with(GROUP) || version == saga::API_VERSION)
        || kind == Some("Saga")
        || kind.is_some_and(|kind| {
            nearest(kind, KINDS.iter().map(|(kind_name, _)| *kind_name)).is_some()
        });

    let severity = if is_meant_as_resource { Severity::Error } else { Severity::Warning };
    let (Some(api_version), Some(kind)) = (api_version, kind) else {
        let missing = if api_version.is_none() { "apiVersion" } else { "kind" };
        let message = format!("the document has no {missing}");
        let origin = report.origin(fields.position());
        let issue = Issue::new(severity, codes::NOT_A_RESOURCE, origin, message);
        report.push(fields.suggest_misspelt_key(issue, missing));
        return None;
    };

    let is_own =
        nearest(api_version.split('/').next().unwrap_or_default(), ["outrigger.dev"]).is_some();
    if is_own && kind == Other::SLO {
        return Some((Other::SLO, api_version));
    }
    if is_own || OWN_KINDS.contains(&kind) && api_version.starts_with(GROUP) {
        return identify_own(report, fields, api_version, kind);
    }
    let Some(version) = api_version.strip_prefix(GROUP) else {
        report_foreign(report, fields, api_version, kind, severity);
        return None;
    };
    let Some((kind_name, versions)) = KINDS.iter().find(|(kind_name, _)| *kind_name == kind) else {
        let message = format!("there is no kind {kind} in {api_version}");
        let origin = report.origin(fields.position_of("kind"));
        let issue = Issue::new(severity, codes::UNKNOWN_KIND, origin, message);
        report
            .push(issue.did_you_mean(nearest(kind, KINDS.iter().map(|(kind_name, _)| *kind_name))));
        return None;
    };

    if !versions.contains(&version) {
        let message = format!("the kind {kind} does not exist in {api_version}");
        let origin = report.origin(fields.position_of("apiVersion"));
        let newest = versions.last().copied().unwrap_or_default();
        let issue = Issue::new(severity, codes::UNKNOWN_VERSION, origin, message);
        report.push(issue.remedy(format!("Write apiVersion: {GROUP}{newest}.")));
        return None;
    }
    Some((kind_name, version))
}

/// The same for a document that is meant as a saga or a workflow.
fn identify_own<'n>(
    report: &mut Report,
    fields: &Fields<'_>,
    api_version: &'n str,
    kind: &str,
) -> Option<(&'static str, &'n str)> {
    let issue = match OWN_KINDS.into_iter().find(|own_kind| *own_kind == kind) {
        Some(own_kind) if api_version == saga::API_VERSION => return Some((own_kind, api_version)),
        Some(_) => {
            let message = format!("the kind {kind} does not exist in {api_version}");
            let origin = report.origin(fields.position_of("apiVersion"));
            let issue = Issue::error(codes::UNKNOWN_VERSION, origin, message);
            issue.remedy(format!("Write apiVersion: {}.", saga::API_VERSION))
        }
        None => {
            let message = format!("there is no kind {kind} in {api_version}");
            let origin = report.origin(fields.position_of("kind"));
            Issue::error(codes::UNKNOWN_KIND, origin, message).did_you_mean(nearest(
                kind,
                OWN_KINDS.into_iter().chain(["RoutePolicy", "Composition"]),
            ))
        }
    };
    report.push(issue);
    None
}

/// Whether the document of `spec` attaches itself to a gateway or a route, as other gateways' logins and rate limits do.
fn targets_gateway(spec: &Node) -> bool {
    let lists = ["targetRefs", "targetSelectors"].into_iter().filter_map(|key| spec.get(key));
    let targets = lists.flat_map(Node::items).map(|item| &**item).chain(spec.get("targetRef"));
    targets
        .filter_map(|target| target.get("kind")?.text())
        .any(|kind| matches!(kind, "Gateway" | "HTTPRoute" | "GRPCRoute" | "TCPRoute" | "TLSRoute"))
}

/// Reports a document of another API group than Dapr's and ours.
fn report_foreign(
    report: &mut Report,
    fields: &mut Fields<'_>,
    api_version: &str,
    kind: &str,
    severity: Severity,
) {
    let group = api_version.split('/').next().unwrap_or_default();
    let position = fields.position_of("apiVersion");
    match nearest(group, ["dapr.io"]) {
        Some(near) => {
            let message = format!("there is no API {api_version}");
            let origin = report.origin(position);
            let issue = Issue::new(severity, codes::UNKNOWN_VERSION, origin, message);
            report.push(issue.remedy(format!("Did you mean {near}/v1alpha1?")));
        }
        None if fields.get("spec").is_some_and(targets_gateway) => {
            let message = format!(
                "{kind} of {api_version} is a policy for another gateway, and is not enforced"
            );
            let issue =
                Issue::new(Severity::Warning, codes::FOREIGN, report.origin(position), message);
            report.push(issue.remedy("Write it as a RoutePolicy, or remove it.".to_owned()));
        }
        None => {
            let message = format!("{kind} of {api_version} belongs to another API and is skipped");
            report.note(codes::FOREIGN, position, message);
        }
    }
}
