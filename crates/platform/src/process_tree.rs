//! All processes that belong to a child: those of its process group, and those that they have started in other groups.

use crate::{
    LiveProcess,
    system::processes::{live_processes, memory_above},
};
use std::collections::BTreeSet;

/// The live processes of some process groups, their descendants, and the groups of those descendants.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProcessTree {
    /// The processes. A zombie is not among them.
    pub pids: BTreeSet<i32>,
    /// Their process groups, except for the caller's own.
    pub groups: BTreeSet<i32>,
}

impl ProcessTree {
    /// Finds the tree of `groups`. This blocks while it reads the list of all processes.
    #[must_use]
    pub fn find(groups: &BTreeSet<i32>) -> Self {
        Self::among(&live_processes(), groups, nix::unistd::getpgrp().as_raw())
    }

    fn among(all: &[LiveProcess], roots: &BTreeSet<i32>, own_group: i32) -> Self {
        let mut tree = Self::default();
        // A child can be listed before its parent, so the search repeats until it finds nothing new.
        loop {
            let known = tree.pids.len();
            for process in all {
                let belongs = roots.contains(&process.group)
                    || tree.groups.contains(&process.group)
                    || tree.pids.contains(&process.parent);
                if !belongs {
                    continue;
                }
                tree.pids.insert(process.pid);
                // Callers signal these groups, and to `kill`, the groups 0 and 1 mean other processes.
                if process.group > 1 && process.group != own_group {
                    tree.groups.insert(process.group);
                }
            }
            if tree.pids.len() == known {
                return tree;
            }
        }
    }

    /// The bytes of memory that the processes use together, if that is more than `limit`. This blocks.
    #[must_use]
    pub fn memory_above(&self, limit: u64) -> Option<u64> {
        memory_above(&self.pids, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::{LiveProcess, ProcessTree};

    #[test]
    fn a_tree_has_orphans_and_other_groups_but_not_the_callers() {
        let own_group = 5;
        let all = [
            (5, 1, own_group),
            // A child in a group of its own, whose id is lower than its parent's, and an orphan of that group.
            (7, 10, 7),
            (6, 1, 7),
            // The leader, an orphan of its group, and a child that has joined the caller's group.
            (10, 5, 10),
            (11, 1, 10),
            (12, 10, own_group),
            // Another app.
            (20, 5, 20),
        ];
        let all = all.map(|(pid, parent, group)| LiveProcess { pid, parent, group });
        let tree = ProcessTree::among(&all, &[10].into(), own_group);
        assert_eq!(tree, ProcessTree { pids: [6, 7, 10, 11, 12].into(), groups: [7, 10].into() });
        assert_eq!(ProcessTree::among(&all, &[30].into(), own_group), ProcessTree::default());
    }
}
