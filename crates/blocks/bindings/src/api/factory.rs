//! Builds bindings from their documents: the local ones here, the others through their connectors.

use super::{BindingComponent, InputBinding, cron::Cron};
use crate::{Binding, LocalFiles};
use outrigger_command::failure::Failure;
use outrigger_jobs::Jobs;
use outrigger_resources::{ComponentBlock, Direction};
use outrigger_server::factory::{Assembly, Backend, Factory, Spec, file_of};
use std::sync::Arc;

const CRON: &str = "bindings.cron";
const LOCAL_FILES: &str = "bindings.localstorage";

pub(crate) struct BindingFactory;

impl Factory for BindingFactory {
    fn types(&self) -> &'static [&'static str] {
        &[CRON, LOCAL_FILES, "bindings.*"]
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { name, ref settings, .. } = *spec;
        let kind = spec.component.type_name.to_ascii_lowercase();
        let Binding { output, input } = match kind.as_str() {
            CRON => cron(assembly, spec)?,
            LOCAL_FILES => local_files(assembly, spec)?,
            _ => spec.connect()?,
        };
        let directions = settings.text("direction").map(str::to_ascii_lowercase);
        let directions: Option<Vec<&str>> =
            directions.as_deref().map(|directions| directions.split(',').map(str::trim).collect());
        if directions.iter().flatten().any(|word| !["input", "output"].contains(word)) {
            return Err(settings.malformed("direction", "input, output or both").into());
        }

        let has = |word| directions.as_ref().is_none_or(|directions| directions.contains(&word));
        let output = if has("output") { output } else { None };
        let input = input.filter(|source| has("input") || source.publishes());
        let outbound = assembly.policy(name, ComponentBlock::Binding, Direction::Outbound)?;
        let inbound = assembly.policy(name, ComponentBlock::Binding, Direction::Inbound)?;
        let route = settings.text("route").unwrap_or(name).to_owned();
        let is_wanted = directions.is_some();
        let input = input.map(|source| InputBinding { source, route, is_wanted, inbound });
        let capabilities = [
            (input.is_some() && has("input")).then_some("INPUT_BINDING"),
            output.is_some().then_some("OUTPUT_BINDING"),
        ];
        let made_from = (kind, spec.values.clone());
        let binding = BindingComponent { name: name.into(), made_from, output, input, outbound };
        assembly.built.insert(name.to_owned(), Arc::new(binding));
        Ok(capabilities.into_iter().flatten().map(str::to_owned).collect())
    }
}

fn cron(assembly: &Assembly<'_>, spec: &Spec<'_>) -> Result<Binding, Failure> {
    let Spec { name, ref settings, .. } = *spec;
    let space = assembly.runtime.space(Backend::Engine)?;
    let jobs = Jobs::of_binding(space, &assembly.storage_name(), name);
    let cron = Cron::new(jobs, name, settings.required("schedule")?, assembly.world())
        .map_err(|why| settings.malformed("schedule", &format!("a schedule ({why})")))?;
    let is_added =
        assembly.previous.is_some_and(|old| !old.of::<BindingComponent>().contains_key(name));
    let cron = if is_added { cron.starting_now() } else { cron };
    Ok(Binding { output: None, input: Some(Arc::new(cron)) })
}

fn local_files(assembly: &Assembly<'_>, spec: &Spec<'_>) -> Result<Binding, Failure> {
    let folder =
        file_of(assembly.runtime.folder(), spec.component, spec.settings.required("rootPath")?);
    let files = LocalFiles::open(&folder, assembly.world())
        .map_err(|why| spec.settings.malformed("rootPath", &format!("a folder ({why})")))?;
    Ok(Binding { output: Some(Arc::new(files)), input: None })
}
