//! Resolves a component's settings: fetches secrets, reads environment variables and fills in templates.

use crate::{
    codes,
    component::Component,
    http_endpoint::{ClientTls, HttpEndpoint},
    issue::{Issue, Severity},
    protective::declared,
    value::{NamedValue, ValueSource},
};
use std::collections::BTreeMap;

/// The end of the warning about a reference that cannot be resolved.
const EMPTY_NOW: &str = "; it is empty now";

/// Fetches a field of a secret: `(store, name, key)`. The error is a sentence.
pub type SecretReader<'a> = dyn Fn(&str, &str, &str) -> Result<String, String> + 'a;

/// Reads an environment variable.
pub type EnvReader<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// A component's settings by name as written, with every reference replaced by its value. A reference that cannot be
/// resolved becomes empty and gets a warning: a secret store that failed or is not named, an environment variable that
/// [may not be read](is_runtime_secret) or is not set. For a setting that protects something, that is an error, and so
/// is a reference to an empty value.
#[must_use]
pub fn resolve(
    component: &Component,
    secrets: &SecretReader<'_>,
    env: &EnvReader<'_>,
) -> (BTreeMap<String, String>, Vec<Issue>) {
    let (values, mut issues) =
        resolve_all(&component.metadata, component.secret_store.as_deref(), secrets, env);
    for entry in
        component.metadata.iter().filter(|entry| !matches!(entry.value, ValueSource::Literal(_)))
    {
        let Some(setting) = declared::entry(&component.type_name, &entry.name) else { continue };
        if let Some(issue) = issues.iter_mut().find(|issue| issue.origin == entry.origin) {
            issue.severity = Severity::Error;
            issue.message =
                issue.message.replace(EMPTY_NOW, "; without it the component is not protected");
        } else if setting.needs_referred_value() && values[&entry.name].trim().is_empty() {
            let message = format!("{} cannot be used: the secret or variable is empty", entry.name);
            issues.push(
                setting
                    .refusal(entry.origin.clone(), message)
                    .remedy("Give the secret or variable a value."),
            );
        }
    }
    (values, issues)
}

/// Turns the warnings about secrets that could not be resolved into errors.
pub fn require_secrets(issues: &mut [Issue]) {
    let of_secrets = [codes::NO_SECRET_STORE.id, codes::SECRET_UNREADABLE.id];
    for issue in issues.iter_mut().filter(|issue| of_secrets.contains(&issue.code)) {
        issue.severity = Severity::Error;
        issue.message = issue.message.replace(EMPTY_NOW, "");
    }
}

/// Resolves an endpoint's headers, as for a component's settings.
#[must_use]
pub fn resolve_headers(
    endpoint: &HttpEndpoint,
    secrets: &SecretReader<'_>,
    env: &EnvReader<'_>,
) -> (BTreeMap<String, String>, Vec<Issue>) {
    resolve_all(&endpoint.headers, endpoint.secret_store.as_deref(), secrets, env)
}

/// The PEM texts of an endpoint's client TLS.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsTexts {
    /// Roots to trust instead of the system's.
    pub root_ca: Option<String>,
    /// The client's certificate and its private key.
    pub identity: Option<(String, String)>,
}

/// Resolves an endpoint's client TLS, as for a component's settings.
#[must_use]
pub fn resolve_tls(
    endpoint: &HttpEndpoint,
    secrets: &SecretReader<'_>,
    env: &EnvReader<'_>,
) -> (TlsTexts, Vec<Issue>) {
    let no_tls = ClientTls::default();
    let tls = endpoint.client_tls.as_ref().unwrap_or(&no_tls);
    let part = |name: &str, value: &Option<ValueSource>| {
        let origin = endpoint.origin.clone();
        value.clone().map(|value| NamedValue { name: name.into(), value, origin })
    };
    let parts: Vec<NamedValue> = [
        part("rootCA", &tls.root_ca),
        part("certificate", &tls.certificate),
        part("privateKey", &tls.private_key),
    ]
    .into_iter()
    .flatten()
    .collect();

    let (mut texts, issues) = resolve_all(&parts, endpoint.secret_store.as_deref(), secrets, env);
    let texts = TlsTexts {
        root_ca: texts.remove("rootCA"),
        identity: texts.remove("certificate").zip(texts.remove("privateKey")),
    };
    (texts, issues)
}

fn resolve_all(
    entries: &[NamedValue],
    store: Option<&str>,
    secrets: &SecretReader<'_>,
    env: &EnvReader<'_>,
) -> (BTreeMap<String, String>, Vec<Issue>) {
    let mut issues = Vec::new();
    let mut resolved = |entry: &NamedValue| {
        let value = resolve_one(entry, store, secrets, env).unwrap_or_else(|issue| {
            issues.push(issue);
            String::new()
        });
        (entry.name.clone(), value)
    };
    let values = entries.iter().map(&mut resolved).collect();
    (values, issues)
}

fn resolve_one(
    entry: &NamedValue,
    store: Option<&str>,
    secrets: &SecretReader<'_>,
    env: &EnvReader<'_>,
) -> Result<String, Issue> {
    let issue = |code, message: String| {
        let message = format!("{message}{EMPTY_NOW}");
        Issue::new(Severity::Warning, code, entry.origin.clone(), message)
    };
    let wanted = &entry.name;
    match &entry.value {
        ValueSource::Literal(text) => Ok(text.clone()),
        ValueSource::Secret { name, key } => {
            let store = store.ok_or_else(|| {
                let message =
                    format!("{wanted} refers to the secret {name}, but no secret store is named");
                issue(codes::NO_SECRET_STORE, message)
            })?;
            secrets(store, name, key).map_err(|reason| {
                let location = if name == key { name.clone() } else { format!("{name}/{key}") };
                let message = format!("{wanted} needs the secret {location} of {store}: {reason}");
                issue(codes::SECRET_UNREADABLE, message)
            })
        }
        ValueSource::Env(name) if !env_allowed(name) => {
            let message = format!("{wanted} may not use the environment variable {name}");
            Err(issue(codes::ENV_REFUSED, message))
        }
        ValueSource::Env(name) => env(name).ok_or_else(|| {
            let message = format!("{wanted} needs the environment variable {name}");
            issue(codes::ENV_NOT_SET, message)
        }),
    }
}

/// Variables that hold the sidecar's own secrets are out of reach of resource files.
fn env_allowed(name: &str) -> bool {
    !name.is_empty() && !is_runtime_secret(name) && !name.contains([' ', '=', '\0'])
}

/// Whether the environment variable `name` may hold a secret of the runtime itself, which no app is given.
#[must_use]
pub fn is_runtime_secret(name: &str) -> bool {
    const PREFIXES: [&str; 5] =
        ["DAPR_", "OUTRIGGER__", "OUTRIGGER_ADMIN_", "OUTRIGGER_CLUSTER_", "OUTRIGGER_JOIN"];
    let name = name.to_ascii_uppercase();
    name == "APP_API_TOKEN" || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The values of the templates in metadata values.
pub struct Templates<'a> {
    /// `{appID}`.
    pub app_id: &'a str,
    /// `{namespace}` stands for this, a dot and the app id.
    pub namespace: &'a str,
    /// `{podName}`.
    pub pod_name: Option<&'a str>,
    /// `{uuid}`: called for every occurrence, with the name of its setting and its position there.
    pub uuid: &'a dyn Fn(&str, usize) -> String,
}

impl Templates<'_> {
    /// Replaces every template in `settings`. Substituted text is not scanned again.
    ///
    /// # Errors
    /// When a value contains `{podName}` and there is no pod name.
    pub fn fill(
        &self,
        component: &Component,
        settings: &mut BTreeMap<String, String>,
    ) -> Result<(), Issue> {
        for (name, value) in settings.iter_mut().filter(|(_, value)| value.contains('{')) {
            *value = self.filled(name, value).ok_or_else(|| {
                let origin = component.entry(name).map_or(&component.origin, |e| &e.origin);
                let message =
                    format!("{name} contains {{podName}}, but the pod's name is not known");
                Issue::error(codes::TEMPLATE, origin.clone(), message)
            })?;
        }
        Ok(())
    }

    /// Fills the templates in `text`, the value of `name`; `None` if it needs a pod name and there is none.
    fn filled(&self, name: &str, text: &str) -> Option<String> {
        let mut filled = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find('{') {
            filled.push_str(&rest[..start]);
            rest = &rest[start..];
            let template = ["{uuid}", "{podName}", "{namespace}", "{appID}"]
                .into_iter()
                .find(|template| rest.starts_with(template));
            match template {
                Some("{uuid}") => filled.push_str(&(self.uuid)(name, filled.len())),
                Some("{podName}") => filled.push_str(self.pod_name?),
                Some("{namespace}") => {
                    filled.push_str(self.namespace);
                    filled.push('.');
                    filled.push_str(self.app_id);
                }
                Some(_) => filled.push_str(self.app_id),
                None => filled.push('{'),
            }
            rest = &rest[template.map_or(1, str::len)..];
        }
        filled.push_str(rest);
        Some(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::{Templates, resolve};
    use crate::{Body, Component, Severity, load::parse};
    use std::{collections::BTreeMap, path::Path};

    fn component(metadata: &str) -> Component {
        let source = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: c}}\n\
             auth: {{secretStore: vault}}\nspec:\n  type: state.redis\n  metadata:\n{metadata}"
        );
        let (resources, _) = parse(Path::new("c.yaml"), source.as_bytes());
        match resources.into_iter().next().map(|resource| resource.body) {
            Some(Body::Component(component)) => *component,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn references_are_replaced() {
        let component = component(
            "  - {name: plain, value: 012, secretKeyRef: {name: '', key: ''}}\n  - {name: list, value: [1, b]}\n\
             \x20 - {name: secret, secretKeyRef: {name: redis, key: password}}\n\
             \x20 - {name: short, secretKeyRef: {name: token}}\n  - {name: home, envRef: HOME}\n",
        );
        let settings =
            resolve(&component, &|store, name, key| Ok(format!("{store}:{name}:{key}")), &|name| {
                Some(format!("${name}"))
            });
        let expected: BTreeMap<String, String> = [
            ("plain", "012"),
            ("list", "[1,\"b\"]"),
            ("secret", "vault:redis:password"),
            ("short", "vault:token:token"),
            ("home", "$HOME"),
        ]
        .map(|(k, v)| (k.into(), v.into()))
        .into();
        assert_eq!(settings, (expected, Vec::new()));
    }

    #[test]
    fn failures_are_reported_with_their_position() {
        for (entry, store, code) in [
            ("envRef: DAPR_API_TOKEN", "v", "OUTR-0126"),
            ("envRef: app_api_token", "v", "OUTR-0126"),
            ("envRef: UNSET", "v", "OUTR-0127"),
            ("secretKeyRef: {name: gone}", "v", "OUTR-0125"),
            ("secretKeyRef: {name: gone}", "", "OUTR-0124"),
        ] {
            let entries = format!("  - {{name: good, value: x}}\n  - {{name: a, {entry}}}\n");
            let mut component = component(&entries);
            component.secret_store = Some(store.to_owned()).filter(|store| !store.is_empty());
            let resolved = resolve(&component, &|_, _, _| Err("no such secret".into()), &|_| None);
            let (values, issues) = resolved;
            assert_eq!((values["good"].as_str(), values["a"].as_str()), ("x", ""));
            let [issue] = issues.as_slice() else { panic!("{issues:?}") };
            assert_eq!((issue.origin.line, issue.code), (9, code), "{entry}");
            assert_eq!(issue.severity, Severity::Warning);
        }
    }

    #[test]
    fn templates() {
        let component = component("  - {name: a, value: x}\n  - {name: pod, value: y}\n");
        let templates = |pod_name| Templates {
            app_id: "shop",
            namespace: "prod",
            pod_name,
            uuid: &|_, _| "0-1".into(),
        };
        let mut settings: BTreeMap<String, String> =
            [("a".into(), "{uuid}/{namespace}/{appID}/{other}{".into())].into();
        assert_eq!(templates(None).fill(&component, &mut settings), Ok(()));
        assert_eq!(settings["a"], "0-1/prod.shop/shop/{other}{");

        settings.insert("pod".into(), "{podName}".into());
        let issue = templates(None).fill(&component, &mut settings).unwrap_err();
        assert_eq!((issue.code, issue.origin.line), ("OUTR-0128", 9));
        assert_eq!(templates(Some("p-0")).fill(&component, &mut settings), Ok(()));
        assert_eq!(settings["pod"], "p-0");
    }
}
