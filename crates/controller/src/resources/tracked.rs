//! Which versions of one resource the sidecars are offered.
//!
//! There are up to three: the current one, the one before it while that is not yet known to be good, and the
//! [last good one](last_good). Each is offered only if the loader accepts it and all its Secrets are there.

use super::{
    Check,
    examine::{self, ExaminedDocument},
    packed::unpack,
    view::{Audience, Entry, OfferedVersion},
};
use crate::{
    api::{self, Kind},
    document::document,
    last_good,
};
use outrigger_kubernetes::feed::{self, Content, Frame, Item};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The size of the secret values of one resource.
const SECRET_BYTES_MAX: usize = 4 << 20;

/// What is known of each Secret, by name. `Ok(None)` is one that does not exist.
pub(super) type Secrets = BTreeMap<String, Result<Option<Arc<Value>>, Unresolved>>;

/// Why a `secretKeyRef` has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unresolved {
    #[error("the Secret {0} has not been read yet")]
    Pending(String),
    #[error("the Secret {0} does not exist")]
    NoSecret(String),
    #[error("the Secret {name} has no key {key}")]
    NoKey { name: String, key: String },
    #[error("its secret values are larger than {SECRET_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the resources of this namespace refer to more than {0} Secrets")]
    TooMany(usize),
}

/// The versions of one object.
pub(super) struct TrackedResource {
    kind: Kind,
    object: Arc<Value>,
    current: Arc<ExaminedDocument>,
    /// Sidecars may run it by now, so an invalid change must not send new pods back to an older version.
    previous: Option<Arc<ExaminedDocument>>,
    last_good: Option<Arc<ExaminedDocument>>,
    /// The last outcome, and the Secrets that it was made from.
    outcome: Option<(Arc<Standing>, Secrets)>,
}

/// The state of one resource, apart from what sidecars report.
pub(super) struct Standing {
    pub(super) kind: Kind,
    /// It is [packed](super::packed).
    pub(super) object: Arc<Value>,
    pub(super) current: Arc<ExaminedDocument>,
    pub(super) unresolved: Option<Unresolved>,
    /// The newest version that is offered.
    pub(super) newest: Option<Arc<ExaminedDocument>>,
    pub(super) last_good: Option<Arc<ExaminedDocument>>,
    pub(super) entry: Arc<Entry>,
}

impl TrackedResource {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            object: Arc::default(),
            current: Arc::default(),
            previous: None,
            last_good: None,
            outcome: None,
        }
    }

    /// Follows the packed object, and returns whether it has changed.
    pub(super) fn update(&mut self, object: &Arc<Value>, check: Check) -> bool {
        if Arc::ptr_eq(&self.object, object) {
            return false;
        }
        self.object = Arc::clone(object);

        let object = &unpack(object);
        let current = self.examine(&document(object), check);
        if let Some((standing, _)) = self.outcome.take()
            && let Some(newest) = &standing.newest
            && !Arc::ptr_eq(&current, &self.current)
        {
            self.previous = Some(Arc::clone(newest));
        }
        self.current = current;

        // `kubectl replace` drops the annotation, and an applied copy of the object brings an old one.
        if let Some(recorded) =
            last_good::read(object).map(|last_good| self.examine(&last_good, check))
            && recorded.is_accepted()
            && recorded.generation <= self.current.generation
            && self.last_good.as_ref().is_none_or(|kept| kept.generation < recorded.generation)
        {
            self.last_good = Some(recorded);
        }

        if let Some(good) = &self.last_good {
            self.previous.take_if(|previous| previous.generation <= good.generation);
        }
        true
    }

    fn examine(&self, document: &Value, check: Check) -> Arc<ExaminedDocument> {
        let text = examine::text(document);
        let same = self.all().find(|examined| examined.text == text).cloned();
        same.unwrap_or_else(|| Arc::new(ExaminedDocument::new(document, check)))
    }

    fn all(&self) -> impl Iterator<Item = &Arc<ExaminedDocument>> {
        std::iter::once(&self.current).chain(&self.previous).chain(&self.last_good)
    }

    /// The versions that the loader accepts, the newest first.
    fn accepted(&self) -> Vec<&Arc<ExaminedDocument>> {
        let mut accepted = Vec::from_iter(self.all().filter(|examined| examined.is_accepted()));
        accepted.dedup_by_key(|examined| examined.generation);
        accepted
    }

    /// The Secrets that [`TrackedResource::standing`] needs.
    pub(super) fn secret_names(&self) -> BTreeSet<String> {
        self.accepted().into_iter().flat_map(|examined| examined.secrets.keys().cloned()).collect()
    }

    pub(super) fn standing(&mut self, secrets: Secrets) -> Arc<Standing> {
        if let Some((standing, earlier_secrets)) = &self.outcome
            && *earlier_secrets == secrets
        {
            return Arc::clone(standing);
        }

        let mut versions = Vec::new();
        let mut newest = None;
        let mut unresolved = None;
        for examined in self.accepted() {
            match offer(examined, &secrets) {
                Ok(offered) => {
                    versions.push(offered);
                    newest.get_or_insert_with(|| Arc::clone(examined));
                }
                Err(why) => {
                    let is_pending = matches!(why, Unresolved::Pending(_));
                    if Arc::ptr_eq(examined, &self.current) {
                        unresolved = Some(why);
                    }
                    // This version may be fine, so a new pod waits instead of starting with an older one.
                    if is_pending {
                        break;
                    }
                }
            }
        }

        let problem = self
            .current
            .errors
            .first()
            .cloned()
            .or_else(|| unresolved.as_ref().map(ToString::to_string));

        let standing = Arc::new(Standing {
            kind: self.kind,
            object: Arc::clone(&self.object),
            current: Arc::clone(&self.current),
            unresolved,
            newest,
            last_good: self.last_good.clone(),
            entry: Arc::new(self.entry(versions, problem)),
        });
        self.outcome = Some((Arc::clone(&standing), secrets));
        standing
    }

    fn entry(&self, mut versions: Vec<OfferedVersion>, problem: Option<String>) -> Entry {
        let name = api::name(&self.object);
        let key = feed::key(self.kind.name, name);
        // Valid scopes take the resource from an app at once, even if the rest of that change has to wait for a Secret.
        let scopes = self
            .accepted()
            .first()
            .map_or(&self.current.scopes, |examined| &examined.scopes)
            .clone();
        if versions.is_empty() && self.kind.name == "WorkflowAccessPolicy" {
            // Without any policy everything is allowed, and one without rules allows nothing.
            versions.push(self.substitute(json!({ "spec": { "rules": [] } }), 0));
        }

        // A reload waits for the queued work of a deleted component, but not of one that belongs to other apps now.
        let revocation = (self.kind.name == "Component" && !scopes.is_empty()).then(|| {
            let content = json!({ "spec": { "type": "state.in-memory" }, "scopes": scopes });
            self.substitute(content, self.current.generation).line
        });
        let audience = match self.kind.name {
            "Configuration" => Audience::Configured(name.to_owned()),
            _ if !scopes.is_empty() => Audience::Scoped(scopes),
            "Resiliency" | "HTTPEndpoint" => Audience::All,
            _ => Audience::AllButGateways,
        };

        let item = Item {
            key: key.clone(),
            generation: self.current.generation,
            problem,
            is_optional: self.current.is_optional,
        };
        Entry { key, audience, head: feed::line(&Frame::Item(item)), versions, revocation }
    }

    /// A version that has nothing of this resource but its name.
    fn substitute(&self, mut content: Value, generation: i64) -> OfferedVersion {
        let metadata = &self.object["metadata"];
        content["apiVersion"] = json!(self.kind.api_version());
        content["kind"] = json!(self.kind.name);
        content["metadata"] =
            json!({ "name": metadata["name"], "uid": metadata["uid"], "generation": generation });
        OfferedVersion::new(ExaminedDocument::trusted(&content).version())
    }
}

/// `examined` with the values that it refers to.
fn offer(examined: &ExaminedDocument, secrets: &Secrets) -> Result<OfferedVersion, Unresolved> {
    let mut version = examined.version();
    let mut id = format!("{}/{}", version.uid, version.generation);
    for (name, keys) in &examined.secrets {
        let secret = secrets.get(name).ok_or_else(|| Unresolved::Pending(name.clone()))?.clone()?;
        version.secrets.insert(name.clone(), values(name, keys, secret.as_deref())?);
        id.push('/');
        if let Some(secret) = &secret {
            id.extend(secret["metadata"]["resourceVersion"].as_str());
        }
    }

    let bytes: usize =
        version.secrets.values().flat_map(BTreeMap::values).map(|value| value.0.len()).sum();
    if bytes > SECRET_BYTES_MAX {
        return Err(Unresolved::TooLarge);
    }
    Ok(OfferedVersion { id, scopes: examined.scopes.clone(), ..OfferedVersion::new(version) })
}

/// The values of `keys` in the Secret `name`.
fn values(
    name: &str,
    keys: &BTreeSet<String>,
    secret: Option<&Value>,
) -> Result<BTreeMap<String, Content>, Unresolved> {
    let secret = secret.ok_or_else(|| Unresolved::NoSecret(name.to_owned()))?;
    let value = |key: &String| match Content::deserialize(&secret["data"][key]) {
        Ok(content) => Ok((key.clone(), content)),
        Err(_) => Err(Unresolved::NoKey { name: name.to_owned(), key: key.clone() }),
    };
    keys.iter().map(value).collect()
}
