//! Builds bindings: the local ones here, the others through their connectors.

use super::{Builder, backend::Backend, cron::Cron, no_connector};
use outrigger_bindings::{
    Binding, LocalFiles,
    api::{BindingComponent, InputBinding},
};
use outrigger_command::failure::Failure;
use outrigger_connectors::bindings;
use outrigger_jobs::Jobs;
use outrigger_resources::{Component, ComponentBlock, Direction, Settings};
use outrigger_server::{ComponentPolicy, storage_name};
use std::{collections::BTreeMap, sync::Arc};

impl Builder<'_> {
    pub(super) fn add_binding(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        values: &BTreeMap<String, String>,
    ) -> Result<Vec<&'static str>, Failure> {
        let (name, kind) = (&component.head.name, component.type_name.to_ascii_lowercase());
        let world = Arc::clone(&self.node.world);
        let wrong = |setting, reason: String| Failure::from(settings.malformed(setting, &reason));
        let Binding { output, input } = match kind.as_str() {
            "bindings.cron" => {
                let jobs =
                    format!("{}/bindings/{name}", storage_name(&self.app.namespace, &self.app.id));
                let jobs = Jobs::new(self.node.engines.space(Backend::Engine)?, &jobs);
                let cron = Cron::new(jobs, name, settings.required("schedule")?, world);
                let cron = cron.map_err(|why| wrong("schedule", format!("a schedule ({why})")))?;
                let is_added = self
                    .previous
                    .is_some_and(|old| !old.of::<BindingComponent>().contains_key(name));
                let cron = if is_added { cron.starting_now() } else { cron };
                Binding { output: None, input: Some(Arc::new(cron)) }
            }
            "bindings.localstorage" => {
                let folder = self.app.file_of(component, settings.required("rootPath")?);
                let files = LocalFiles::open(&folder, world);
                let files = files.map_err(|why| wrong("rootPath", format!("a folder ({why})")))?;
                Binding { output: Some(Arc::new(files)), input: None }
            }
            _ => bindings::open(&kind, settings, &self.connector_context(component))?
                .ok_or_else(|| no_connector(component))?,
        };
        let directions = settings.text("direction").map(str::to_ascii_lowercase);
        let directions: Option<Vec<&str>> =
            directions.as_deref().map(|directions| directions.split(',').map(str::trim).collect());
        if directions.iter().flatten().any(|word| !["input", "output"].contains(word)) {
            return Err(settings.malformed("direction", "input, output or both").into());
        }
        let has = |word| directions.as_ref().is_none_or(|directions| directions.contains(&word));
        let output = output.filter(|_| has("output"));
        let input = input.filter(|source| has("input") || source.publishes());
        let policy = |direction| {
            let policy = self.policies.component(name, ComponentBlock::Binding, direction)?;
            Ok::<_, Failure>(ComponentPolicy::seeded(policy, self.node.world.random()))
        };
        let (outbound, inbound) = (policy(Direction::Outbound)?, policy(Direction::Inbound)?);
        let route = settings.text("route").unwrap_or(name).to_owned();
        let is_wanted = directions.is_some();
        let input = input.map(|source| InputBinding { source, route, is_wanted, inbound });
        let capabilities = [
            (input.is_some() && has("input")).then_some("INPUT_BINDING"),
            output.is_some().then_some("OUTPUT_BINDING"),
        ];
        let (made_from, called) = ((kind, values.clone()), name.as_str().into());
        let binding = BindingComponent { name: called, made_from, output, input, outbound };
        self.built.insert(name.clone(), Arc::new(binding));
        Ok(capabilities.into_iter().flatten().collect())
    }
}
