//! The actors of the named app. In the embedded store their keys have the namespace, and in an external system they may not.

use super::{super::bulk::failed, Copy, MANIFEST};
use outrigger_command::{
    failure::{Exit, Failure},
    output,
};
use outrigger_state::{AnyStore, KEY_SEPARATOR};

impl Copy<'_> {
    /// Call this before the state of an actor of the app is written. Fails if that could replace the state of another namespace.
    pub(super) async fn claim_actors(&mut self) -> Result<(), Failure> {
        let Self { args, source, target, .. } = *self;
        let is_claimed = std::mem::replace(&mut self.has_actors, true);
        if is_claimed || !matches!(source.store, AnyStore::Embedded(_)) {
            return Ok(());
        }

        if let Some(other) = self.journal.origin_of_actors(&target.actor_prefix).await?
            && other != source.actor_prefix
            && !args.overwrite
        {
            let source_app = app_of(&source.actor_prefix);
            let what = format!("the actors of {source_app} cannot be copied to {}", args.to);
            return Err(Failure::new("OUTR-0030", Exit::Failed, what)
                .why(format!("it has those of {} under the same keys", app_of(&other)))
                .help("give each namespace a database of its own, or the entries keyPrefix: namespace and namespaceScoped: \"true\"")
                .help("or replace them with --overwrite"));
        }
        self.journal.note_origin_of_actors(&target.actor_prefix, &source.actor_prefix).await
    }

    /// Notes where the actors of the app `id` were copied to, and tells what could keep them from that state.
    pub(super) async fn finish_actors(&self, id: &str) -> Result<(), Failure> {
        let Self { args, source, target, .. } = *self;
        if !self.has_actors {
            return Ok(());
        }

        output::note(&format!(
            "Active actors keep their old state, so restart the instances of {id} that use {} already.",
            args.to
        ));
        if matches!(target.store, AnyStore::Embedded(_)) {
            output::note(&format!(
                "The state of actors is copied for the app {}. NAMESPACE names its namespace.",
                app_of(&target.actor_prefix)
            ));
        }

        if !args.dry_run
            && let Some(manifest) = self.manifest
        {
            let noted = manifest.note_actors(&source.actor_prefix, &target.actor_prefix).await;
            noted.map_err(|error| failed(MANIFEST, "written", &error))?;
        }
        Ok(())
    }
}

fn app_of(actor_prefix: &str) -> &str {
    actor_prefix.trim_end_matches(KEY_SEPARATOR)
}
