//! How many threads a long-running command serves with.

use outrigger_membership::cluster_file::ClusterFile;
use outrigger_settings::{Environment, Layers, data_dir};

/// With fewer, a commit that waits for the disk would hold up every other request.
const DEFAULT_MIN: usize = 2;
/// This keeps an idle sidecar small, and still loads a laptop.
const BESIDE_APPS_MAX: usize = 4;

/// Whose cores a process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It shares them with its apps.
    BesideApps,
    /// A gateway or a node of a cluster, which serves many others.
    Server,
}

impl Role {
    /// The role of `outrigger run` or `outrigger sidecar` with these settings.
    pub(super) fn of_runtime(layers: &Layers, environment: &Environment) -> Self {
        // A data folder remembers that it is a node.
        let folder = data_dir::choose(layers.text("data.dir"), environment);
        let was_node = folder.is_ok_and(|folder| ClusterFile::exists(&folder));
        if was_node || layers.text("cluster.address").is_some() {
            Self::Server
        } else {
            Self::BesideApps
        }
    }
}

/// The number of cores that this process may use. That respects its affinity, and the limit of its container.
pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(DEFAULT_MIN, usize::from)
}

pub(super) fn count(layers: &Layers, role: Role, cores: usize) -> usize {
    let set = layers.number("limits.threads").and_then(|count| usize::try_from(count).ok());
    set.unwrap_or(match role {
        Role::BesideApps => cores.clamp(DEFAULT_MIN, BESIDE_APPS_MAX),
        Role::Server => cores.max(DEFAULT_MIN),
    })
}

#[cfg(test)]
mod tests {
    use super::{Role, count};
    use outrigger_settings::{Environment, Layers, Origin, row};

    fn with(key: &str, value: &str) -> Option<Layers> {
        let mut layers = Layers::default();
        let origin = Origin::Flag(key.to_owned());
        layers.set(row(key), vec![value.to_owned()], origin).ok().map(|()| layers)
    }

    #[test]
    fn only_a_server_uses_all_cores_unless_the_number_is_set() {
        let unset = Layers::default();
        assert_eq!([1, 3, 64].map(|cores| count(&unset, Role::BesideApps, cores)), [2, 3, 4]);
        assert_eq!([1, 3, 64].map(|cores| count(&unset, Role::Server, cores)), [2, 3, 64]);

        let set = with("limits.threads", "9").unwrap();
        assert_eq!([Role::BesideApps, Role::Server].map(|role| count(&set, role, 64)), [9, 9]);
        for impossible in ["0", "-1", "1025", "many"] {
            assert!(with("limits.threads", impossible).is_none(), "{impossible}");
        }
    }

    #[test]
    fn a_node_is_a_server_also_when_only_its_folder_says_so() {
        let environment = Environment::from_iter::<[(String, String); 0]>([]);
        let role = |layers: Option<Layers>| Role::of_runtime(&layers.unwrap(), &environment);
        assert_eq!(role(with("cluster.address", "a:50002")), Role::Server);

        let folder = tempfile::tempdir().unwrap();
        let in_folder = || with("data.dir", folder.path().to_str().unwrap());
        assert_eq!(role(in_folder()), Role::BesideApps);
        std::fs::write(folder.path().join("cluster.json"), "{}").unwrap();
        assert_eq!(role(in_folder()), Role::Server);
    }
}
