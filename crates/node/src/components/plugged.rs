//! Connects components to the programs that serve them: a user's pluggable component, or else the companion.

use super::{Builder, backend, sandbox};
use crate::{Node, blocks::BLOCKS, served_externally};
use outrigger_changes::{Facts, Outage, POSTPONED, Setup};
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::{
    has_connector,
    pluggable::{
        CONSUMER_ID, FOLDER_VARIABLE, Link,
        companion::{self, CompanionError, HOW_TO_INSTALL, Launch, PROGRAM},
    },
};
use outrigger_kernel::Deadline;
use outrigger_resources::Component;
use outrigger_server::factory::{Connectors, unusable};
use outrigger_state::{ExternalStore, UnconnectedStore};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How long a pod's pluggable containers have to claim a type that the runtime would otherwise serve itself.
const SOCKETS_APPEAR_WITHIN: Duration = Duration::from_secs(5);
const SOCKET_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The link to the program that serves the component of its name.
#[derive(Debug)]
pub(crate) struct Plugged(pub(crate) Arc<Link>);

impl outrigger_server::Component for Plugged {}

impl Node {
    /// In a pod with pluggable containers, waits a while for the sockets of `types`. A new pod has no record of who has served them.
    async fn wait_for_containers(&self, types: &BTreeSet<&str>) {
        if self.feed().is_none() || self.environment.get(FOLDER_VARIABLE).is_none() {
            return;
        }
        let due = Deadline::after(&*self.world, SOCKETS_APPEAR_WITHIN);
        while self.sockets.named(types.iter().copied()).len() < types.len()
            && !due.expired(self.world.mono())
        {
            self.world.sleep(SOCKET_POLL_INTERVAL).await;
        }
    }

    /// Whether another program serves the component `name` of the app `app_id`, or of the first app.
    pub(crate) fn is_plugged(&self, app_id: Option<&str>, name: &str) -> bool {
        let sidecars = self.sidecars();
        let sidecar =
            sidecars.iter().find(|sidecar| app_id.is_none_or(|id| sidecar.app_id() == id));
        sidecar.is_some_and(|sidecar| {
            sidecar.host().components.load().of::<Plugged>().contains_key(name)
        })
    }
}

impl Builder<'_> {
    /// Finds out which programs offer the types of `components`.
    pub(super) async fn find_programs(&mut self, components: &[&Component]) -> Result<(), Failure> {
        let mut contested: BTreeSet<&str> =
            components.iter().map(|component| component.type_name.as_str()).collect();
        contested.retain(|kind| backend::is_late_addition(kind));
        if self.assembly.previous.is_none() {
            self.node.wait_for_containers(&contested).await;
        }

        let types = components.iter().map(|component| component.type_name.as_str());
        let offers = self.node.sockets.find(types).await.into_iter();
        self.offers = offers
            .map(|(kind, offer)| (kind.to_owned(), offer.map_err(|error| error.to_string())))
            .collect();
        for kind in contested {
            self.keep_with_socket(kind);
        }

        // Only a program that the user has named may be a custom build.
        if self.node.settings.components_program.is_none() {
            return Ok(());
        }

        let unserved = components.iter().copied().find(|component| {
            !self.offers.contains_key(&component.type_name)
                && backend::unsupported_type(component).is_some()
        });
        if let Some(component) = unserved {
            let launch = self.launch();
            let types = Box::pin(launch.types(&*self.node.world)).await;
            self.custom_types = types.map_err(|why| no_companion(component, &why))?;
        }
        Ok(())
    }

    /// Keeps a type with the user's program once that has served it, since the program may only be late.
    fn keep_with_socket(&mut self, kind: &str) {
        let external = self.node.engines.served_externally();
        let record = format!("{kind} socket");
        match self.offers.get(kind) {
            Some(Ok(_)) => external.remember(&record),
            None if external.knows(&record) => {
                let why = format!(
                    "the socket of its pluggable component is missing (to let Outrigger serve the type, delete the line {record:?} from {} in the data folder, and restart)",
                    served_externally::FILE
                );
                self.offers.insert(kind.to_owned(), Err(why));
            }
            _ => {}
        }
    }

    /// Whether the companion may serve `component`. It would take a test runtime past its stubs.
    pub(super) fn has_companion_for(&self, component: &Component) -> bool {
        let kind = component.type_name.to_ascii_lowercase();
        (companion::has_type(&kind) || self.custom_types.contains(&kind))
            && !has_connector(&kind)
            && sandbox::is_real(&*self.node.world, &component.head.name)
    }

    /// An app's own variables may choose its cloud identity, so its companion gets them, and no other app's.
    pub(super) fn launch(&self) -> Launch {
        let variables = self.node.environment.pairs().chain(self.app.environment.pairs());
        Launch::new(self.node.settings.components_program.clone(), variables, &self.app.folder)
    }

    /// Connects to the program that serves `component`, if one does, and gives it its settings.
    pub(super) async fn plug(
        &mut self,
        component: &Component,
        settings: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<Link>>, Failure> {
        let sockets = &self.node.sockets;
        if let Some(Ok(offer)) = self.offers.get(&component.type_name) {
            let app = self.assembly.storage_name();
            let name = &component.head.name;
            let settings = self.prepared(component, settings.clone());
            let opening =
                sockets.open_for(&app, offer.clone(), name, settings, component.init_timeout);
            return opening.await.map(Some).map_err(|why| unusable(component, &why));
        }

        if !self.has_companion_for(component) {
            return Ok(None);
        }
        let launch = self.launch();
        let link = self.companion_link(&launch, component, settings);

        // One that is in use reconnects by itself, so its outage need not refuse a reload.
        let previous =
            self.assembly.previous.and_then(|all| all.of::<Plugged>().get(&component.head.name));
        if previous.is_some_and(|previous| Arc::ptr_eq(&previous.0, &link)) {
            return Ok(Some(link));
        }

        let is_replacement = previous.is_some();
        let opened = link.open().await;
        let Err(why) = opened else { return Ok(Some(link)) };
        if link.session_holder().is_some_and(|holder| self.replaces(component, &holder)) {
            self.admit_held_session(component, why.to_string())?;
        }

        self.fetched.unopened.push(link);
        Err(match launch.find() {
            Ok(_) if is_replacement => postponed(component).why(why),
            Ok(_) => unusable(component, &why),
            Err(missing) => no_companion(component, &missing),
        })
    }

    /// Asks the planner about a `component` whose predecessor has its session. That cannot wait until all components are built,
    /// because this one is not built without a connection.
    fn admit_held_session(&mut self, component: &Component, why: String) -> Result<(), Failure> {
        let held = Outage { component: component.head.name.clone(), why };
        let facts = Facts { held_sessions: vec![held], ..Facts::default() };
        let plan = outrigger_changes::plan(&Setup::default(), &Setup::default(), &facts);
        let occasion = self.node.occasion_of_reload();
        let Err(step) = plan.admit(&self.app.id, occasion) else { return Ok(()) };
        self.is_held_back = true;
        Err(step.failure(occasion).at(&component.origin))
    }

    /// Whether [`Self::plug`] would connect `component` to a program.
    pub(super) fn has_program_for(&self, component: &Component) -> bool {
        self.has_offer_for(component) || self.has_companion_for(component)
    }

    fn has_offer_for(&self, component: &Component) -> bool {
        matches!(self.offers.get(&component.type_name), Some(Ok(_)))
    }

    /// What a dry run has in place of the program that serves the state store `component`.
    pub(super) fn unconnected_store(
        &self,
        component: &Component,
        settings: &BTreeMap<String, String>,
    ) -> Connectors {
        let location = if self.has_offer_for(component) {
            None
        } else {
            self.companion_link(&self.launch(), component, settings).location()
        };
        let store: Arc<dyn ExternalStore> = Arc::new(UnconnectedStore::new(location));
        let mut connectors = Connectors::default();
        connectors.add(move |_, _| Ok(Some(Arc::clone(&store))));
        connectors
    }

    /// The companion gets the settings only when the link is opened.
    fn companion_link(
        &self,
        launch: &Launch,
        component: &Component,
        settings: &BTreeMap<String, String>,
    ) -> Arc<Link> {
        // The runtime sets this entry too, and the component must not get it in two spellings.
        let settings = settings.iter().map(|(name, value)| {
            let name =
                if name.eq_ignore_ascii_case(CONSUMER_ID) { CONSUMER_ID } else { name.as_str() };
            (name.to_owned(), value.clone())
        });
        let settings = self.prepared(component, settings.collect());
        self.node.sockets.companion_link(launch, component, settings)
    }

    /// Whether a reload puts `component` in the place of the running component `old`.
    fn replaces(&self, component: &Component, old: &str) -> bool {
        let is_running =
            self.assembly.previous.is_some_and(|all| all.of::<Plugged>().contains_key(old));
        is_running && (old == component.head.name || !self.assembly.names_in_files.contains(&old))
    }

    fn prepared(
        &self,
        component: &Component,
        mut settings: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        if let Some(factory) = BLOCKS.factory(&component.type_name) {
            factory.prepare_for_plugin(&mut settings, &self.app.id);
        }
        settings
    }
}

/// The reload is tried again, since the server may get a new password after the file.
fn postponed(component: &Component) -> Failure {
    let what = format!("the component {} does not work with its new settings", component.head.name);
    Failure::new(POSTPONED, Exit::Failed, what)
        .at(&component.origin)
        .help("correct them; if they are right, they apply as soon as that system accepts them")
}

fn no_companion(component: &Component, why: &CompanionError) -> Failure {
    let Component { head, type_name, origin, .. } = component;
    let what = format!("component {} has the type {type_name}, which needs {PROGRAM}", head.name);
    Failure::new("OUTR-0012", Exit::Usage, what).at(origin).why(why).help(HOW_TO_INSTALL)
}
