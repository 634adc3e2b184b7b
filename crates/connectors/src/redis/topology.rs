//! Reads the reply of `CLUSTER NODES`.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A node that has slots.
pub(super) struct Primary<'a> {
    id: &'a str,
    /// Whether it is the one that has replied.
    pub(super) is_myself: bool,
    pub(super) first_slot: u16,
    slots: &'a str,
}

pub(super) fn primaries(nodes: &str) -> impl Iterator<Item = Primary<'_>> {
    nodes.lines().filter_map(|line| {
        let mut fields = line.splitn(9, ' ');
        let id = fields.next()?;
        let flags = fields.nth(1)?;
        let slots = fields.nth(5)?;
        let first_slot = slots.split(['-', ' ']).next()?.parse().ok()?;
        Some(Primary { id, is_myself: flags.contains("myself"), first_slot, slots })
    })
}

/// Changes with every failover and every move of a slot.
pub(super) fn fingerprint(nodes: &str) -> String {
    let mut primary: Vec<_> =
        primaries(nodes).map(|assignments| (assignments.id, assignments.slots)).collect();
    primary.sort_unstable();
    let mut hasher = DefaultHasher::new();
    primary.hash(&mut hasher);
    hasher.finish().to_string()
}

#[cfg(test)]
#[test]
fn all_nodes_agree_on_the_fingerprint_until_slots_move() {
    let nodes = "a h:1@2 myself,master - 0 0 1 connected 0-9 12\nr h:3@4 slave a 0 0 1 connected\nb h:5@6 master - 0 7 2 connected 10-11\n";
    let found: Vec<_> = primaries(nodes).map(|one| (one.is_myself, one.first_slot)).collect();
    assert_eq!(found, [(true, 0), (false, 10)]);
    let elsewhere = nodes.lines().rev().collect::<Vec<_>>().join("\n").replace("myself,", "");
    assert_eq!(fingerprint(nodes), fingerprint(&elsewhere));
    assert_ne!(fingerprint(nodes), fingerprint(&nodes.replace("b h", "c h")));
    assert_ne!(fingerprint(nodes), fingerprint(&nodes.replace(" 12", " 12 [12->-b]")));
}
