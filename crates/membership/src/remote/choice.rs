//! Which cluster a starting runtime uses. Its addresses may lead to several: two clusters can have one secret, an address can
//! pass from one to the other, and a survivor of a recovered cluster still belongs to the old one.

use super::protocol::{Nodes, OTHER_CLUSTER};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The file with the id of the cluster that was used last.
const FILE: &str = "cluster-id";

/// The answers of the configured addresses so far.
pub(super) struct Choice<'a> {
    configured: &'a [String],
    file: Option<PathBuf>,
    /// The cluster of the last start.
    last: Option<u64>,
    pub(super) answers: Vec<(String, Nodes)>,
}

impl<'a> Choice<'a> {
    /// A choice that is remembered in `folder`, if there is one.
    pub(super) fn new(configured: &'a [String], folder: Option<&Path>) -> Self {
        let file = folder.map(|folder| folder.join(FILE));
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok());
        let last = text.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        Self { configured, file, last, answers: Vec::new() }
    }

    /// A working cluster that most addresses lead to. No further answer changes that.
    pub(super) fn by_majority(&self) -> Option<u64> {
        let count =
            |cluster| self.answers.iter().filter(|(_, nodes)| nodes.cluster == cluster).count();
        self.serving().find(|cluster| count(*cluster) * 2 > self.configured.len())
    }

    fn serving(&self) -> impl Iterator<Item = u64> {
        self.answers.iter().filter(|(_, nodes)| nodes.can_serve).map(|(_, nodes)| nodes.cluster)
    }

    /// Decides, and returns the best answer of the chosen cluster; `None` if there is no answer.
    pub(super) fn finish(mut self) -> io::Result<Option<(String, Nodes)>> {
        let Some((_, first)) = self.answers.first() else { return Ok(None) };
        let is_unanimous = self.answers.iter().all(|(_, nodes)| nodes.cluster == first.cluster);
        let is_expected = self.last.is_none_or(|last| last == first.cluster)
            || self.answers.len() * 2 > self.configured.len()
            || first.addresses.iter().any(|member| self.configured.contains(member));
        let chosen = if let Some(cluster) = self.by_majority() {
            Some(cluster)
        } else if self.serving().any(|cluster| Some(cluster) == self.last) {
            self.last
        } else if is_unanimous && is_expected {
            Some(first.cluster)
        } else {
            None
        };

        let descriptions =
            self.answers.iter().map(|(host, nodes)| format!("{host} in {:016x}", nodes.cluster));
        let listing = descriptions.collect::<Vec<_>>().join(", ");
        let Some(chosen) = chosen else {
            let why = match is_unanimous {
                true => {
                    "another cluster than at the last start, which has none of them as a member"
                }
                false => "different clusters",
            };
            return Err(io::Error::new(
                OTHER_CLUSTER,
                format!(
                    "the addresses in --store lead to {why} ({listing}); correct them, or after a recovery stop the old survivors"
                ),
            ));
        };

        if !is_unanimous {
            tracing::warn!(
                "the addresses in --store lead to different clusters ({listing}); {chosen:016x} is used"
            );
        }
        self.remember(chosen);
        self.answers.retain(|(_, nodes)| nodes.cluster == chosen);
        Ok(self.answers.into_iter().min_by_key(|(_, nodes)| !nodes.can_serve))
    }

    fn remember(&self, chosen: u64) {
        let Some(file) = &self.file else { return };
        if self.last == Some(chosen) {
            return;
        }
        if let Some(last) = self.last {
            tracing::warn!(
                "the store is the cluster {chosen:016x}, and was {last:016x} at the last start; that is right only after a recovery, a restore or a new set-up"
            );
        }
        if let Err(error) = fs::write(file, format!("{chosen:016x}\n")) {
            tracing::debug!(%error, "the id of the cluster was not saved");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Choice, Nodes};

    #[test]
    fn a_node_of_another_cluster_is_not_taken_for_the_store() {
        let configured = ["a", "b", "c"].map(str::to_owned);
        let folder = tempfile::tempdir().unwrap();
        // Each answer: the cluster, whether it can serve, and a member. Each start follows the one before.
        for (what, answers, expected) in [
            ("a first start with a tie", &[(2, true, "x"), (1, true, "b")][..], None),
            ("a majority", &[(2, true, "x"), (1, true, "b"), (1, true, "b")], Some(1)),
            ("a tie with the last one", &[(2, true, "x"), (1, true, "b")], Some(1)),
            ("only a stranger", &[(2, true, "x")], None),
            ("the last one without a majority", &[(1, false, "x")], Some(1)),
            ("a survivor and its successor", &[(1, false, "a"), (3, true, "b")], None),
            ("two survivors", &[(1, false, "a"), (1, false, "a"), (3, true, "c")], None),
            ("the successor", &[(3, true, "b")], Some(3)),
            ("a restore behind aliases", &[(4, true, "x"), (4, true, "x")], Some(4)),
        ] {
            let mut choice = Choice::new(&configured, Some(folder.path()));
            for (host, &(cluster, can_serve, member)) in configured.iter().zip(answers) {
                let nodes = Nodes {
                    cluster,
                    can_serve,
                    addresses: vec![member.to_owned()],
                    greeting: None,
                };
                choice.answers.push((host.clone(), nodes));
            }
            let chosen = choice.finish().ok().flatten();
            assert_eq!(chosen.map(|(_, nodes)| nodes.cluster), expected, "{what}");
        }
    }
}
