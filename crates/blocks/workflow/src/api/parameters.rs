//! The query parameters of the workflow API.

use outrigger_resources::spellings::url::query_value;
use outrigger_server::{
    http::{
        Query,
        query::{Field, Parameter},
    },
    parameters,
};
use std::collections::BTreeMap;

parameters! {
    /// Whose instances are meant.
    AppQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
    }
}

parameters! {
    /// How an instance is started, as of release 0.4. [`StartParameters`] has all parameters.
    StartQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// The id of the instance; by default a new one.
        id: Parameter = "instanceID",
        /// A tag by which the instance can be found. Each tag is a parameter with its own `NAME`.
        tags: Tags = "tag.NAME",
    }
}

parameters! {
    /// How an instance is started.
    StartParameters {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// The id of the instance; by default a new one.
        id: Parameter = "instanceID",
        /// Whether an instance that has the id and has ended is replaced; if not, the request fails. By default, a signal-with-start replaces any such instance, and a start any but a durable function.
        reuse_id: Parameter<bool> = "reuseId",
        /// A tag by which the instance can be found. Each tag is a parameter with its own `NAME`.
        tags: Tags = "tag.NAME",
    }
}

parameters! {
    /// What to return of an instance.
    StatusQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// With `true`, the response says what the instance waits for.
        waits: Parameter<bool> = "waits",
    }
}

parameters! {
    /// What is terminated.
    TerminateQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// With `true`, its child workflows are left alone.
        non_recursive: Parameter<bool> = "non_recursive",
    }
}

parameters! {
    /// What is paused or resumed.
    SuspendQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// With `true`, its child workflows are included.
        recursive: Parameter<bool> = "recursive",
    }
}

parameters! {
    /// What is purged.
    PurgeQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// With `true`, its child workflows are left alone.
        non_recursive: Parameter<bool> = "non_recursive",
        /// With `true`, an instance that has not ended is purged too.
        force: Parameter<bool> = "force",
    }
}

parameters! {
    /// Which instances to list, as of release 0.4. [`Filtered`](crate::api::search::Filtered) has all conditions.
    SearchQuery {
        /// The app whose instances are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// `id`, which is the default, `oldest` or `newest`.
        order: Parameter = "order",
        /// The most instances on a page; by default 100.
        limit: Parameter<usize> = "limit",
        /// Only instances with this tag. Each tag is a parameter with its own `NAME`.
        tags: Tags = "tag.NAME",
        /// Only instances in this state, such as `RUNNING`.
        status: Parameter = "status",
        /// Only instances of this workflow.
        name: Parameter = "name",
        /// Only instances created since this time: a timestamp, or how long ago, such as `2h`.
        since: Parameter = "since",
        /// Only instances created before this time.
        until: Parameter = "until",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

/// Tags by name. Each is a parameter of its own, with its name in place of `NAME`.
#[derive(Clone, Debug, Default)]
pub struct Tags(pub BTreeMap<String, String>);

impl Field for Tags {
    type Sent = String;

    fn read(query: Query<'_>, pattern: &str) -> Self {
        Self(query.prefixed(prefix(pattern)))
    }

    fn values(&self) -> &[String] {
        &[]
    }

    fn write(&self, pattern: &str, uri: &mut String) {
        for (name, value) in &self.0 {
            let name = format!("{}{}", prefix(pattern), query_value(name));
            Field::write(&vec![value.clone()], &name, uri);
        }
    }
}

fn prefix(pattern: &str) -> &str {
    pattern.trim_end_matches("NAME")
}
