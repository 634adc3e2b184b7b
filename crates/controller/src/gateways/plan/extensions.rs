//! `RoutePolicy` and `Composition`: which version of each is in force, and what it may do at another namespace's Gateway.

use super::{
    Planner,
    backends::{is_app_id, not_found},
    content_of,
    model::Gateway,
    route::Route,
    status::{Reason, Refusal, condition},
};
use crate::{
    api::SERVICE,
    document::document,
    gateways::{
        cluster::{COMPOSITION, CONFIG_MAP, ENDPOINT, Key, POLICY, members, pick, text},
        compiler,
        documents::{self, FILES_FOLDER, Files, add_folder},
    },
    last_good,
};
use outrigger_gateway::resolved::Resolved;
use outrigger_resources::gateway::Spec;
use serde_json::{Value, json};
use std::path::Path;

/// The fields of a policy that name a file.
const FILE_FIELDS: [&str; 2] = ["/openapi/file", "/grpcJson/proto"];

/// A policy that is in force.
pub(super) struct Policy {
    files: Files,
    /// Why only Gateways of its own namespace can use it.
    local_only: Option<Refusal>,
}

fn document_of(key: &Key, spec: &Value) -> Files {
    documents::document(key.kind, &key.qualified(), &Resolved::default(), spec)
}

impl Planner<'_> {
    pub(super) fn extensions(&mut self) {
        let cluster = self.cluster;
        for (key, object) in cluster.all(POLICY) {
            let (mut files, refusal) = self.version_in_force(key, object, Self::check_policy);
            // A file that has become invalid keeps its last good content. One that is deleted does not.
            let has_files =
                files.iter().flat_map(Files::keys).any(|file| !documents::is_document(file));
            let is_invalid =
                refusal.as_ref().is_some_and(|refusal| refusal.reason != Reason::FileNotFound);
            if has_files || files.is_none() && is_invalid {
                files = self.good_or_kept(object, POLICY.name, files);
            }

            self.report_extension(key, object, refusal, files.is_some());
            if let Some(files) = files {
                let local_only = self.check_as_guest(key, &files).err();
                self.policies.insert(key.clone(), Policy { files, local_only });
            }
        }

        for (key, object) in cluster.all(COMPOSITION) {
            let (spec, refusal) = self.version_in_force(key, object, Self::check_composition);
            self.report_extension(key, object, refusal, spec.is_some());
            if let Some(spec) = spec {
                self.compositions.insert(key.clone(), spec);
            }
        }
    }

    /// What `check` makes of the current spec, or else of the last good one, and why the current one is refused.
    fn version_in_force<T>(
        &mut self,
        key: &Key,
        object: &Value,
        check: fn(&mut Self, &Key, &Value) -> Result<T, Refusal>,
    ) -> (Option<T>, Option<Refusal>) {
        match check_fields(object).and_then(|()| check(self, key, &object["spec"])) {
            Ok(checked) => {
                self.keep_as_last_good(key, object, document(object));
                (Some(checked), None)
            }
            Err(refusal) => (
                last_good::read(object)
                    .and_then(|last_good| check(self, key, &last_good["spec"]).ok()),
                Some(refusal),
            ),
        }
    }

    fn report_extension(
        &mut self,
        key: &Key,
        object: &Value,
        mut refusal: Option<Refusal>,
        is_in_force: bool,
    ) {
        if is_in_force && let Some(refusal) = &mut refusal {
            refusal.note_last_good();
        }

        let refusal = refusal.as_ref();
        let wanted = [
            condition("Accepted", refusal.filter(|refusal| refusal.reason != Reason::FileNotFound)),
            condition(
                "ResolvedRefs",
                refusal.filter(|refusal| refusal.reason == Reason::FileNotFound),
            ),
            condition("Ready", refusal),
        ];

        let status = json!({
            "conditions": self.conditions(&wanted, object, &object["status"]),
            "observedGeneration": object["metadata"]["generation"],
            "error": refusal.map(|refusal| &refusal.message),
        });
        self.set_status(key, object, &status);
    }

    fn check_policy(&mut self, key: &Key, spec: &Value) -> Result<Files, Refusal> {
        let mut spec = spec.clone();
        let mut files = Files::new();
        for field in FILE_FIELDS {
            let Some(field) = spec.pointer_mut(field) else { continue };
            // The compiler refuses any other path.
            let Some((name, entry)) = text(field).split_once('/') else { continue };
            let source = Key::new(CONFIG_MAP, &key.namespace, name);
            let content = content_of(self.referred(key, &source, Reason::FileNotFound)?);
            if !content.contains_key(entry) {
                return Err(Reason::FileNotFound.because(format!("{source} has no key {entry}")));
            }
            let folder = add_folder(&mut files, FILES_FOLDER, name, content);
            *field = format!("{FILES_FOLDER}/{folder}/{entry}").into();
        }

        files.extend(document_of(key, &spec));
        self.compiler.check(&files)?;
        Ok(files)
    }

    /// A policy runs in the Gateway's pods. It must not use what only that namespace has, or reaches.
    fn check_as_guest(&self, key: &Key, files: &Files) -> Result<(), Refusal> {
        let refused = |why: &str| {
            Reason::RefNotPermitted
                .because(format!("at a Gateway of another namespace, {key} {why}"))
        };
        for document in compiler::parse(Path::new(""), files)? {
            let Ok(Spec::Policy(policy)) = &document.spec else { continue };
            if policy.api_key.is_some() {
                return Err(refused(
                    "cannot have apiKey: it would accept the keys of that namespace",
                ));
            }

            let of_login = document.policy_options().external_auth.map(|auth| auth.url);
            let of_keys =
                policy.jwt.as_ref().map(|jwt| jwt.jwks_url.as_ref().unwrap_or(&jwt.issuer));
            if !of_login.iter().chain(of_keys).all(|url| self.is_open_to(key, url)) {
                return Err(refused(
                    "can name only https URLs, and its own or granted Services as http://NAME.NAMESPACE.svc",
                ));
            }
        }
        Ok(())
    }

    fn is_open_to(&self, policy: &Key, url: &str) -> bool {
        let Ok(url) = url.parse::<http::Uri>() else { return false };
        // No public authority signs for the names within a cluster.
        if url.scheme_str() == Some("https") {
            return true;
        }

        let labels = Vec::from_iter(url.host().unwrap_or_default().split('.'));
        let ([name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"]) = labels[..]
        else {
            return false;
        };
        let service = Key::new(SERVICE, namespace, name);

        // Parsers differ on where a login ends, and so on the host.
        !url.to_string().contains('@')
            && self.cluster.permits(policy, &service)
            && self
                .cluster
                .get(&service)
                .is_some_and(|object| object["spec"]["type"] != "ExternalName")
    }

    /// Adds the policy that `reference` names to what `route` needs, and returns its name there.
    pub(super) fn use_policy(
        &self,
        gateway: &Gateway<'_>,
        route: &mut Route,
        reference: &Value,
    ) -> Result<String, Refusal> {
        let Some(key) = route.key.target(&pick(reference, &["group", "kind", "name"]), &[POLICY])
        else {
            let why = format!(
                "the extension {} must be a RoutePolicy of outrigger.dev",
                reference["name"]
            );
            return Err(Reason::InvalidKind.because(why));
        };

        let policy = self.usable(gateway, &key, self.policies.get(&key))?;
        if key.namespace != gateway.key.namespace
            && let Some(refusal) = &policy.local_only
        {
            return Err(refusal.clone());
        }
        route.needs.extend(policy.files.clone());
        Ok(key.qualified())
    }

    fn usable<T>(
        &self,
        gateway: &Gateway<'_>,
        key: &Key,
        in_force: Option<T>,
    ) -> Result<T, Refusal> {
        let object = self.cluster.get(key).ok_or_else(|| not_found(key))?;
        if !gateway.is_in(&object["scopes"]) {
            return Err(Reason::RefNotPermitted
                .because(format!("the scopes of {key} exclude {}", gateway.id)));
        }
        in_force.ok_or_else(|| {
            Reason::BackendNotFound.because(format!("{key} is not in force: see its status"))
        })
    }

    fn check_composition(&mut self, key: &Key, spec: &Value) -> Result<Value, Refusal> {
        self.compiler.check(&document_of(key, spec))?;
        // The loader would take other spellings, in which the names would not be resolved.
        if !spec["parts"].is_object()
            || !members(&spec["parts"]).all(|(_, part)| part["app"].is_string())
        {
            return Err(Reason::UnsupportedValue
                .because("write parts, and the app of each part, in lowercase"));
        }
        Ok(spec.clone())
    }

    /// Adds a composition to what `route` needs, and returns the reference to it.
    pub(super) fn use_composition(
        &self,
        gateway: &Gateway<'_>,
        route: &mut Route,
        key: &Key,
    ) -> Result<Value, Refusal> {
        let written = self.usable(gateway, key, self.compositions.get(key))?;
        let mut spec = written.clone();
        for (name, part) in members(&written["parts"]) {
            let target = text(&part["app"]);
            let endpoint = Key::new(ENDPOINT, &key.namespace, target);
            let (id, namespace) = target.split_once('.').unwrap_or((target, &key.namespace));
            let address = if self.cluster.get(&endpoint).is_some() {
                self.endpoint(gateway, &endpoint)?
            } else if is_app_id(id) {
                self.permit(key, &Key::new(SERVICE, namespace, id))?;
                self.address_of_app(gateway, route, namespace, id)?
            } else {
                return Err(Reason::InvalidKind.because(format!(
                    "the part {name} of {key} must name an app or an HTTPEndpoint"
                )));
            };
            spec["parts"][name]["app"] = address.into();
        }
        route.needs.extend(document_of(key, &spec));
        Ok(json!({"kind": COMPOSITION.name, "name": key.qualified()}))
    }
}

/// Only `spec` is passed on, so a `jwt` that has lost its indentation would be dropped without a word.
fn check_fields(object: &Value) -> Result<(), Refusal> {
    let allowed = ["apiVersion", "kind", "metadata", "scopes", "spec", "status"];
    match members(object).find(|(name, _)| !allowed.contains(&name.as_str())) {
        Some((name, _)) => {
            Err(Reason::UnsupportedValue.because(format!("there is no field {name} beside spec")))
        }
        None => Ok(()),
    }
}
