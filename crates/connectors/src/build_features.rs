//! The Cargo features of the connectors: which component types each serves, and what to tell a user whose build lacks one.

/// The Cargo feature of one connector. The crate `outrigger` has a feature of the same name.
#[derive(Debug, PartialEq, Eq)]
pub struct Feature {
    name: &'static str,
    is_built: bool,
    types: &'static [&'static str],
}

/// The feature that also brings the store in PostgreSQL.
pub const POSTGRES: Feature = Feature {
    name: "postgres",
    is_built: cfg!(feature = "postgres"),
    types: &[
        "state.postgres",
        "state.postgresql",
        "configuration.postgres",
        "configuration.postgresql",
        "bindings.postgres",
        "bindings.postgresql",
    ],
};

const FEATURES: &[Feature] = &[
    Feature {
        name: "redis",
        is_built: cfg!(feature = "redis"),
        types: &[
            "state.redis",
            "pubsub.redis",
            "lock.redis",
            "configuration.redis",
            "bindings.redis",
        ],
    },
    POSTGRES,
    Feature {
        name: "cassandra",
        is_built: cfg!(feature = "cassandra"),
        types: &["state.cassandra"],
    },
    Feature {
        name: "kafka",
        is_built: cfg!(feature = "kafka"),
        types: &["pubsub.kafka", "bindings.kafka"],
    },
    Feature { name: "nats", is_built: cfg!(feature = "nats"), types: &["pubsub.jetstream"] },
    Feature {
        name: "rabbitmq",
        is_built: cfg!(feature = "rabbitmq"),
        types: &["pubsub.rabbitmq", "bindings.rabbitmq"],
    },
    Feature {
        name: "vault",
        is_built: cfg!(feature = "vault"),
        types: &["secretstores.hashicorp.vault"],
    },
    Feature {
        name: "kubernetes",
        is_built: cfg!(feature = "kubernetes"),
        types: &["secretstores.kubernetes"],
    },
];

/// The feature that would serve components of type `type_name`, if this build has left it out.
#[must_use]
pub fn missing_for(type_name: &str) -> Option<&'static Feature> {
    let has_type = |feature: &&Feature| {
        feature.types.iter().any(|candidate| candidate.eq_ignore_ascii_case(type_name))
    };
    FEATURES.iter().filter(|feature| !feature.is_built).find(has_type)
}

/// The names of the features that this build has left out.
pub fn missing() -> impl Iterator<Item = &'static str> {
    FEATURES.iter().filter(|feature| !feature.is_built).map(|feature| feature.name)
}

impl Feature {
    /// Its name in `Cargo.toml`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The cause of a refusal, for a build that has left this feature out.
    #[must_use]
    pub fn cause(&self) -> String {
        format!("this build was made without the feature `{}`", self.name)
    }

    /// The commands that build this feature in: with all others, or only with those that this build has.
    #[must_use]
    pub fn remedy(&self) -> String {
        let wanted = FEATURES.iter().filter(|feature| feature.is_built || *feature == self);
        let names: Vec<&str> = wanted.map(|feature| feature.name).collect();
        format!(
            "build every connector with `cargo build --release`, or add only this one: repeat your build command with `--no-default-features --features {}`",
            names.join(",")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{FEATURES, POSTGRES, missing_for};
    use crate::{built_types, serves};

    #[test]
    fn a_type_is_either_served_or_has_a_missing_feature() {
        let of_features: Vec<&str> =
            FEATURES.iter().flat_map(|feature| feature.types).copied().collect();
        for type_name in &of_features {
            assert_ne!(serves(type_name), missing_for(type_name).is_some(), "{type_name}");
        }
        let in_every_build: Vec<&str> =
            built_types().filter(|type_name| !of_features.contains(type_name)).collect();
        assert_eq!(in_every_build, ["bindings.http"]);
    }

    #[test]
    fn the_remedy_names_the_feature() {
        let remedy = POSTGRES.remedy();
        let (_, features) = remedy.split_once("--features ").unwrap();
        assert!(features.contains("postgres"), "{remedy}");
    }
}
