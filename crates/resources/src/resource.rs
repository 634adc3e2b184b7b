//! [`Resource`]: a document of any kind, once it has been read.

use crate::{
    codes,
    component::Component,
    configuration::Configuration,
    http_endpoint::HttpEndpoint,
    issue::{Issue, Origin, Severity},
    resiliency::Resiliency,
    saga::WorkflowResource,
    subscription::Subscription,
    value::Head,
    workflow_access::WorkflowAccessPolicy,
};

/// One document.
#[derive(Clone, Debug, PartialEq)]
pub struct Resource {
    /// Where the document begins.
    pub origin: Origin,
    /// The document's content.
    pub body: Body,
}

impl Resource {
    /// Name, namespace, labels and scopes.
    #[must_use]
    pub fn head(&self) -> &Head {
        self.body.head()
    }

    /// Whether the app may use it: see [`Head::applies_to`].
    #[must_use]
    pub fn applies_to(&self, app_id: &str, namespace: Option<&str>) -> bool {
        self.head().applies_to(app_id, namespace)
    }

    /// A warning if the scopes miss the app only by letter case or punctuation, such as `Shop` or `"shop, pay"` for
    /// `shop`.
    #[must_use]
    #[deprecated(note = "`system::System::findings` checks every name")]
    pub fn misspelt_scope(&self, app_id: &str) -> Option<Issue> {
        let Head { name, scopes, .. } = self.head();
        if scopes.iter().any(|scope| scope == app_id) {
            return None;
        }

        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
        let scope = scopes.iter().find(|scope| {
            scope.split(is_separator).any(|word| word.eq_ignore_ascii_case(app_id))
        })?;
        let message = format!("the app {app_id} does not get {name}: its scope is \"{scope}\"");
        let issue =
            Issue::new(Severity::Warning, codes::UNKNOWN_TARGET, self.origin.clone(), message);
        Some(issue.remedy(format!(
            "Write {app_id} as an entry of its own in scopes, if that app is meant."
        )))
    }
}

/// A document by its kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// Kind `Component`.
    Component(Box<Component>),
    /// Kind `Configuration`.
    Configuration(Box<Configuration>),
    /// Kind `Subscription`.
    Subscription(Box<Subscription>),
    /// Kind `Resiliency`.
    Resiliency(Box<Resiliency>),
    /// Kind `HTTPEndpoint`.
    HttpEndpoint(Box<HttpEndpoint>),
    /// Kind `WorkflowAccessPolicy`.
    WorkflowAccessPolicy(Box<WorkflowAccessPolicy>),
    /// Kind `Saga` or `Workflow`.
    Workflow(Box<WorkflowResource>),
    /// A document of the gateway.
    Gateway(Box<crate::gateway::GatewayResource>),
    /// A kind that is known to exist but not served.
    Other(Box<Other>),
}

impl Body {
    /// Name, namespace, labels and scopes.
    #[must_use]
    pub fn head(&self) -> &Head {
        match self {
            Self::Component(component) => &component.head,
            Self::Configuration(configuration) => &configuration.head,
            Self::Subscription(subscription) => &subscription.head,
            Self::Resiliency(resiliency) => &resiliency.head,
            Self::HttpEndpoint(endpoint) => &endpoint.head,
            Self::WorkflowAccessPolicy(policy) => &policy.head,
            Self::Workflow(workflow) => &workflow.head,
            Self::Gateway(resource) => &resource.head,
            Self::Other(other) => &other.head,
        }
    }

    pub(crate) fn head_mut(&mut self) -> &mut Head {
        match self {
            Self::Component(component) => &mut component.head,
            Self::Configuration(configuration) => &mut configuration.head,
            Self::Subscription(subscription) => &mut subscription.head,
            Self::Resiliency(resiliency) => &mut resiliency.head,
            Self::HttpEndpoint(endpoint) => &mut endpoint.head,
            Self::WorkflowAccessPolicy(policy) => &mut policy.head,
            Self::Workflow(workflow) => &mut workflow.head,
            Self::Gateway(resource) => &mut resource.head,
            Self::Other(other) => &mut other.head,
        }
    }
}

/// A document kept as it was read.
#[derive(Clone, Debug, PartialEq)]
pub struct Other {
    /// Its kind, such as `MCPServer`.
    pub kind: String,
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// The whole document.
    pub document: serde_json::Value,
}

impl Other {
    /// The kind of a service level objective. A command stores those, and a folder is only where they are kept.
    pub const SLO: &str = "SLO";
}
