//! [`Extension`]: a kind of workflow whose worker is a block of the runtime, and not the app.
//!
//! Each extension of an app has an engine of its own, stored as `APP:NAME`. With one engine for all, the block's worker would own slots
//! in processes that have no worker for the app's code. Clients see the instances of all engines as one list, with one set of ids.
//!
//! The instances of an extension are started only by the names that it [defines](Workflows::define), and are never rerun. They can be
//! [commanded](Workflows::command), can [hold keys](Workflows::hold), and are [found by their custom status](Workflows::noted).

mod instances;

pub use instances::{COMMAND_PREFIX, REPEATED};

use crate::{
    error::WorkflowError,
    hub::{Hub, Workflows, locked},
    listing::{Order, Page},
    read::record,
    repair::OperatorWait,
    tables::Instance,
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::OrchestrationStatus;
use std::{
    collections::BTreeMap,
    iter::successors,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Stands between the names of an app and of an extension. No app's name has it.
const SEPARATOR: char = ':';
/// How long a start waits for its definition to be stored.
const STORED_WITHIN: Duration = Duration::from_secs(5);

/// Describes an extension.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Extension {
    /// Its name in the store.
    pub name: &'static str,
    /// What one of its instances is called.
    pub noun: &'static str,
    /// The error for an operation that does not apply to its instances, such as `rerun`.
    pub refusal: fn(&'static str) -> WorkflowError,
    /// What [`Workflows::retry`] does with its instances, if it applies to them.
    pub retry: Option<crate::RetryRule>,
    /// Tells from the record of an instance whether it waits for an operator.
    pub operator_wait: Option<fn(&Instance) -> Option<OperatorWait>>,
}

impl Extension {
    /// See the fields.
    #[must_use]
    pub const fn new(
        name: &'static str,
        noun: &'static str,
        refusal: fn(&'static str) -> WorkflowError,
    ) -> Self {
        Self { name, noun, refusal, retry: None, operator_wait: None }
    }

    /// The same with a rule for retries.
    #[must_use]
    pub const fn with_retry(self, rule: crate::RetryRule) -> Self {
        Self { retry: Some(rule), ..self }
    }

    /// The same with instances that may wait for an operator.
    #[must_use]
    pub const fn with_operator_wait(self, rule: fn(&Instance) -> Option<OperatorWait>) -> Self {
        Self { operator_wait: Some(rule), ..self }
    }

    /// The name under which the instances of `app` are stored.
    pub(crate) fn stored_name(&self, app: &str) -> String {
        format!("{app}{SEPARATOR}{}", self.name)
    }
}

/// The place of an engine among those of its app. They form a list that begins with the engine of the app's own code.
#[derive(Default)]
pub(crate) struct Extended {
    /// `None` for the first.
    extension: Option<Extension>,
    next: OnceLock<Workflows>,
    may_have_instances: AtomicBool,
    defined: Mutex<Defined>,
}

#[derive(Default)]
struct Defined {
    /// By name, the version with which an instance starts.
    versions: BTreeMap<String, String>,
    /// Cancelled once all of them are stored.
    stored: CancellationToken,
}

/// The app whose instances are stored under `name`.
pub(crate) fn owner_of(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(app, _)| app)
}

impl Hub {
    /// `None` if its instances are the app's own code.
    pub(crate) fn extension(&self) -> Option<&Extension> {
        self.extended.extension.as_ref()
    }
}

impl Workflows {
    /// The app's engine for `extension`, which the first call adds. A block does that when it is opened.
    #[must_use]
    pub fn extension(&self, extension: Extension) -> &Self {
        let mut engine = self;
        while engine.0.extension().is_none_or(|it| it.name != extension.name) {
            engine = engine.0.extended.next.get_or_init(|| self.new_engine(extension));
        }
        engine
    }

    fn new_engine(&self, extension: Extension) -> Self {
        let hub = &self.0;
        let name = extension.stored_name(owner_of(&hub.app));
        let mut engine =
            Self::for_client(Arc::clone(&hub.vault), (&hub.client, &name), hub.ownership.lease);
        if let Some(new) = Arc::get_mut(&mut engine.0) {
            new.access.needs_grant = hub.access.needs_grant;
            new.extended.extension = Some(extension);
            new.flows.copy(&hub.flows);
            locked(&new.destinations).clone_from(&locked(&hub.destinations));
            locked(&new.options).clone_from(&locked(&hub.options));
        }
        engine
    }

    /// Says that this engine of an extension may have instances, so that requests look for them too.
    pub fn expect_instances(&self) {
        self.0.extended.may_have_instances.store(true, Ordering::Relaxed);
    }

    /// Has the app's [`Workflows::start`] give these names to this engine, each with its version. A start waits for `stored`.
    pub fn define(&self, versions: BTreeMap<String, String>, stored: CancellationToken) {
        if !versions.is_empty() {
            self.expect_instances();
        }
        *locked(&self.0.extended.defined) = Defined { versions, stored };
    }

    /// This engine and those of the app's extensions.
    pub(crate) fn engines(&self) -> impl Iterator<Item = &Self> {
        successors(Some(self), |engine| engine.0.extended.next.get())
    }

    /// This engine and the others that may have instances.
    pub(crate) fn engines_in_use(&self) -> Vec<&Self> {
        let others = self
            .engines()
            .skip(1)
            .filter(|it| it.0.extended.may_have_instances.load(Ordering::Relaxed));
        [self].into_iter().chain(others).collect()
    }

    pub(crate) fn extensions(&self) -> impl Iterator<Item = &Extension> {
        self.engines().filter_map(|engine| engine.0.extension())
    }

    /// The names under which the instances of any `app` are stored.
    pub(crate) fn stored_names(&self, app: &str) -> Vec<String> {
        [app.to_owned()]
            .into_iter()
            .chain(self.extensions().map(|it| it.stored_name(app)))
            .collect()
    }

    /// The engine that defines `name`, and the version with which that starts.
    pub(crate) async fn definer(&self, name: &str) -> Result<Option<(&Self, String)>, StoreFault> {
        let found = self.engines().skip(1).find_map(|engine| {
            let defined = locked(&engine.0.extended.defined);
            Some((engine, defined.versions.get(name)?.clone(), defined.stored.clone()))
        });
        let Some((engine, version, stored)) = found else { return Ok(None) };
        let world = &**self.0.world();
        match within(world, Deadline::after(world, STORED_WITHIN), stored.cancelled()).await {
            Ok(()) => Ok(Some((engine, version))),
            Err(_) => {
                Err(StoreFault::Unavailable(format!("the definition of {name} is not stored yet")))
            }
        }
    }

    /// The engine that has the instance `id`: that of an extension, or else this one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holding(self, id: &str) -> Result<Self, WorkflowError> {
        for engine in self.engines_in_use().into_iter().skip(1) {
            if engine.has(id).await? {
                return Ok(engine.clone());
            }
        }
        Ok(self)
    }

    pub(crate) async fn has(&self, id: &str) -> Result<bool, StoreFault> {
        let is_valid = crate::operations::check(id).is_ok();
        Ok(is_valid && record(&self.0.space, &self.0.app, id).await?.is_some())
    }

    /// Like [`Workflows::list`], over all engines.
    pub(crate) async fn list_all(
        &self,
        from: (Order, Option<&str>),
        max: usize,
        status: Option<OrchestrationStatus>,
    ) -> Result<Page, WorkflowError> {
        let mut page = self.list(from, max, status).await?;
        for engine in self.engines_in_use().into_iter().skip(1) {
            page = merged([page, engine.list(from, max, status).await?], from.0, max);
        }
        Ok(page)
    }
}

fn merged(pages: [Page; 2], order: Order, max: usize) -> Page {
    let mut left = pages.each_ref().map(|(page, has_more)| has_more.then_some(page.len()));
    let mut all = Vec::new();
    for (side, (page, _)) in pages.into_iter().enumerate() {
        all.extend(page.into_iter().map(|instance| (side, instance)));
    }
    let time = |it: &Instance| if order == Order::Id { 0 } else { it.created_us };
    all.sort_by(|(_, a), (_, b)| (time(&a.1), &a.0).cmp(&(time(&b.1), &b.0)));
    if order == Order::Newest {
        all.reverse();
    }
    let total = all.len();
    let has_more = left != [None, None];
    let mut page = Vec::new();
    for (side, instance) in all.into_iter().take(max.max(1)) {
        page.push(instance);
        // What follows the last instance of a page that is not the last one is unknown.
        left[side] = left[side].map(|count| count - 1);
        if left[side] == Some(0) {
            break;
        }
    }
    let has_more = has_more || page.len() < total;
    (page, has_more)
}
