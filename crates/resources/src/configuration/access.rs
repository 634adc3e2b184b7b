//! Access rules of a `Configuration`: API allow and deny lists, secret scopes, and access control for calls from other apps.

/// `api`: which parts of the API are served. An allow list restricts the API to its entries; the deny list's entries
/// are never served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiAccess {
    /// `allowed`.
    pub allowed: Option<Vec<ApiRule>>,
    /// `denied`.
    pub denied: Option<Vec<ApiRule>>,
    /// The parts of the API that the lists may name. Without any, names are not checked.
    pub names: Vec<&'static str>,
}

impl ApiAccess {
    /// Whether the part of the API called `name` (such as `state`) in `version` (such as `v1`) is served over
    /// `protocol`. The caller must exempt the health API, which is always served.
    #[must_use]
    pub fn permits(&self, name: &str, version: &str, protocol: ApiProtocol) -> bool {
        let named = |rules: &[ApiRule]| rules.iter().any(|r| r.covers(name, version, protocol));
        // An allow list with entries only for the other protocol does not restrict this one.
        let allowed = self.allowed.as_deref().unwrap_or_default();
        let restricts = allowed.iter().any(|rule| rule.protocol == protocol);
        (!restricts || named(allowed)) && !named(self.denied.as_deref().unwrap_or_default())
    }
}

/// One entry of a list in `api`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiRule {
    /// The part of the API: `state`, `invoke`, ...
    pub name: String,
    /// Normalised to `v1`, `v1alpha1`, `v1alpha2` or `v1beta1`.
    pub version: String,
    /// The protocol; an entry without one stands for two rules.
    pub protocol: ApiProtocol,
}

impl ApiRule {
    fn covers(&self, name: &str, version: &str, protocol: ApiProtocol) -> bool {
        self.name == name && self.version == version && self.protocol == protocol
    }
}

/// How the API is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiProtocol {
    /// HTTP.
    Http,
    /// gRPC.
    Grpc,
}

/// `secrets.scopes[]`: which secrets of one store the app may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretScope {
    /// The secret store.
    pub store_name: String,
    /// `defaultAccess` (allow).
    pub default_access: Action,
    /// `allowedSecrets`: if not empty, the only readable secrets.
    pub allowed: Vec<String>,
    /// `deniedSecrets`.
    pub denied: Vec<String>,
}

impl SecretScope {
    /// Whether `secret` may be read.
    #[must_use]
    pub fn allows(&self, secret: &str) -> bool {
        if !self.allowed.is_empty() {
            return self.allowed.iter().any(|name| name == secret);
        }
        !self.denied.iter().any(|name| name == secret) && self.default_access == Action::Allow
    }
}

/// Allow or deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Allow the access.
    Allow,
    /// Deny the access.
    Deny,
}

/// `accessControl`: which callers may reach this app, and on which operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessControl {
    /// `defaultAction`.
    pub default_action: Option<Action>,
    /// `trustDomain` of this app (`public`).
    pub trust_domain: Option<String>,
    /// `policies`, per caller.
    pub policies: Option<Vec<AppPolicy>>,
}

/// `accessControl.policies[]`: the permissions of one caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppPolicy {
    /// `appId` of the caller.
    pub app_id: String,
    /// `defaultAction` for operations not listed; `None` follows the global one.
    pub default_action: Option<Action>,
    /// `trustDomain` the caller must come from.
    pub trust_domain: String,
    /// `namespace` the caller must come from.
    pub namespace: String,
    /// `operations`.
    pub operations: Vec<Operation>,
}

/// `accessControl.policies[].operations[]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The path; a leading slash is added when missing, `*` stands for one segment or, at the end, for all that follow.
    pub name: String,
    /// `httpVerb`, upper-cased; empty or `*` means all.
    pub verbs: Vec<String>,
    /// `action`.
    pub action: Action,
}

impl Operation {
    /// Whether it certainly matches every call that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let has_all_verbs = self.verbs.is_empty() || self.verbs.iter().any(|verb| verb == "*");
        let has_its_verbs =
            !other.verbs.is_empty() && other.verbs.iter().all(|verb| self.verbs.contains(verb));
        if !has_all_verbs && !has_its_verbs {
            return false;
        }
        let below = self.name.strip_suffix("/**");
        let mut others = other.name.split('/');
        let begins_alike = below.unwrap_or(&self.name).split('/').all(|segment| {
            others.next().is_some_and(|other| segment == other || segment == "*" && other != "**")
        });
        begins_alike && (below.is_some() || others.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::{Action, ApiAccess, ApiProtocol, ApiRule, SecretScope};

    #[test]
    fn api_lists_restrict_one_protocol_at_a_time() {
        let rule = |name: &str| ApiRule {
            name: name.into(),
            version: "v1".into(),
            protocol: ApiProtocol::Http,
        };
        let access = ApiAccess {
            names: Vec::new(),
            allowed: Some(vec![rule("state"), rule("invoke")]),
            denied: Some(vec![rule("invoke")]),
        };
        assert!(access.permits("state", "v1", ApiProtocol::Http));
        assert!(!access.permits("state", "v1alpha1", ApiProtocol::Http));
        assert!(!access.permits("invoke", "v1", ApiProtocol::Http));
        assert!(!access.permits("publish", "v1", ApiProtocol::Http));
        assert!(access.permits("publish", "v1", ApiProtocol::Grpc));
    }

    #[test]
    fn secret_scopes() {
        let scope = |default_access, allowed: &[&str], denied: &[&str]| SecretScope {
            store_name: "vault".into(),
            default_access,
            allowed: allowed.iter().map(|s| (*s).into()).collect(),
            denied: denied.iter().map(|s| (*s).into()).collect(),
        };
        assert!(scope(Action::Allow, &[], &[]).allows("a"));
        assert!(!scope(Action::Allow, &[], &["a"]).allows("a"));
        assert!(!scope(Action::Deny, &[], &[]).allows("a"));
        assert!(scope(Action::Deny, &["a"], &[]).allows("a"));
        assert!(!scope(Action::Allow, &["a"], &[]).allows("b"));
    }
}
