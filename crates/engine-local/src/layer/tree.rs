//! A persistent B-tree of slots, ordered by the keys in them. Cloning it is O(1); what is inserted afterwards copies the
//! nodes on its way and shares all others.
//!
//! ```text
//!   arena   0: "b"  1: "x"  2: "a"  3: "b"          slots, in the order they came; none ever moves or changes
//!   tree    [ 2, 3, 1 ]                             numbers of slots, in the order of their keys; 3 has replaced 0
//! ```
//!
//! A node holds only numbers, so copying it copies a few hundred bytes, whereas a map of handles would increment
//! reference counts all over memory. Each slot number is stored with the *head* of its key: the eight bytes after the
//! prefix that all keys of the node share. A search compares heads, and reads the arena only for the one or two
//! remaining keys.
//!
//! Invariants: within a node heads never decrease; a child's separator key is not greater than any key in the child,
//! and is greater than all keys of earlier children; only an empty tree has an empty node. Nodes are split when full
//! and not merged when they empty, since a tree lives for one layer and is then dropped.

use std::{cmp::Ordering, sync::Arc};

/// Most entries of a node.
const NODE_MAX: usize = 32;
/// Most nodes above a leaf. Each level needs sixteen times as many insertions as the level below, and slots are
/// numbered with 32 bits.
const DEPTH_MAX: usize = 8;

/// The storage of the keys.
pub(super) trait Keys {
    /// The key in `slot`.
    fn key(&self, slot: u32) -> &[u8];
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    root: Arc<Node>,
}

/// The way from the root to a leaf: the index of a child in each node, as the digits of a number to the base [`NODE_MAX`], the root's lowest.
/// Any insertion or removal can make it lead elsewhere.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Route(u64);

impl Route {
    const BASE: u64 = NODE_MAX as u64;

    /// This route from one node higher, where it begins with the entry `at`.
    /// It cannot overflow: [`DEPTH_MAX`] leaves a route far below 64 bits.
    fn below(self, at: usize) -> Self {
        Self(self.0 * Self::BASE + at as u64)
    }

    /// Takes the first step off the route.
    fn step(&mut self) -> usize {
        let at = self.0 % Self::BASE;
        self.0 /= Self::BASE;
        at as usize
    }
}

#[derive(Clone, Debug, Default)]
struct Node {
    entries: NodeEntries,
    /// A child for each entry; none in a leaf.
    children: Vec<Arc<Node>>,
}

#[derive(Clone, Debug)]
struct NodeEntries {
    len: usize,
    /// The length of a prefix that all keys of the node share.
    shared: usize,
    /// Filled up with [`UNUSED_HEAD`], so that a search has a fixed number of steps, which the compiler unrolls.
    heads: [u64; NODE_MAX],
    slots: [u32; NODE_MAX],
}

/// No head is greater.
const UNUSED_HEAD: u64 = u64::MAX;

impl Default for NodeEntries {
    fn default() -> Self {
        Self { len: 0, shared: 0, heads: [UNUSED_HEAD; NODE_MAX], slots: [0; NODE_MAX] }
    }
}

/// What a tree has at the place of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// This slot has the key.
    Taken(u32),
    /// No slot has the key; this one has the key before it.
    After(u32),
    /// No slot has the key. The key before it, if there is one, is in another leaf: see [`Tree::before`].
    LeafStart,
}

impl Tree {
    pub(super) fn is_empty(&self) -> bool {
        self.root.entries.len == 0
    }

    /// The slot with `key`.
    #[cfg(test)]
    fn find(&self, keys: &impl Keys, key: &[u8]) -> Option<u32> {
        self.place(keys, key).taken()
    }

    /// The slot with the last key before `key`.
    pub(super) fn before(&self, keys: &impl Keys, key: &[u8]) -> Option<u32> {
        let mut path = self.seek(keys, key);
        if path.retreat() { path.slot() } else { None }
    }

    pub(super) fn place(&self, keys: &impl Keys, key: &[u8]) -> Place {
        let mut node = &*self.root;
        while !node.children.is_empty() {
            node = &node.children[node.child_for(keys, key)];
        }
        node.entries.place(node.entries.search(keys, key))
    }

    /// Inserts `slot` by its key. Returns what was at its place, and a route that leads to its leaf unless a node was split.
    pub(super) fn insert(&mut self, keys: &impl Keys, slot: u32) -> (Place, Route) {
        let mut inserted =
            Inserted { place: Place::LeafStart, route: Route::default(), split: None };
        Arc::make_mut(&mut self.root).insert(keys, keys.key(slot), slot, &mut inserted);
        if let Some(right) = inserted.split {
            let left = std::mem::take(&mut self.root);
            let root = Arc::make_mut(&mut self.root);
            for (at, child) in [left, right].into_iter().enumerate() {
                root.entries.insert(keys, at, child.entries.slots[0]);
                root.children.push(child);
            }
        }
        (inserted.place, inserted.route)
    }

    /// Replaces the slot `old` by `new`, which has the same key, without a search. Returns `false` if `route` does not lead to the leaf of `old`.
    pub(super) fn replace(&mut self, mut route: Route, old: u32, new: u32) -> bool {
        let mut node = Arc::make_mut(&mut self.root);
        while !node.children.is_empty() {
            let Some(child) = node.children.get_mut(route.step()) else { return false };
            node = Arc::make_mut(child);
        }
        // The slot may have moved within its leaf. The counter of a topic does so with each message that is put before it.
        let slots = &mut node.entries.slots[..node.entries.len];
        slots.iter_mut().rfind(|slot| **slot == old).map(|slot| *slot = new).is_some()
    }

    /// Removes the slot with `key`. Shared nodes on the way are copied also if there is none.
    pub(super) fn remove(&mut self, keys: &impl Keys, key: &[u8]) -> Option<u32> {
        let removed = Arc::make_mut(&mut self.root).remove(keys, key);
        while self.root.children.len() == 1 {
            let only = self.root.children[0].clone();
            self.root = only;
        }
        removed
    }

    /// The first entry whose key is not before `key`; the end, if there is none.
    pub(super) fn seek<'a>(&'a self, keys: &impl Keys, key: &[u8]) -> Path<'a> {
        let mut path = self.path();
        while !path.leaf.children.is_empty() {
            let at = path.leaf.child_for(keys, key);
            path.descend(at);
        }
        path.at = path.leaf.entries.search(keys, key).unwrap_or_else(|at| at);
        path.skip_leaf_end();
        path
    }

    /// The position before the first entry.
    pub(super) fn begin(&self) -> Path<'_> {
        let mut path = self.path();
        while !path.leaf.children.is_empty() {
            path.descend(0);
        }
        path
    }

    /// The position after the last entry.
    pub(super) fn end(&self) -> Path<'_> {
        let mut path = self.path();
        while !path.leaf.children.is_empty() {
            path.descend(path.leaf.children.len() - 1);
        }
        path.at = path.leaf.entries.len;
        path
    }

    fn path(&self) -> Path<'_> {
        Path { above: [None; DEPTH_MAX], depth: 0, leaf: &self.root, at: 0 }
    }
}

#[cfg(test)]
impl Place {
    fn taken(self) -> Option<u32> {
        match self {
            Self::Taken(slot) => Some(slot),
            Self::After(_) | Self::LeafStart => None,
        }
    }
}

/// The result of an insertion into a subtree.
struct Inserted {
    place: Place,
    route: Route,
    /// If the node was split: the new right sibling, with the upper part of the entries.
    split: Option<Arc<Node>>,
}

impl Node {
    /// The child that would contain `key`.
    fn child_for(&self, keys: &impl Keys, key: &[u8]) -> usize {
        match self.entries.search(keys, key) {
            Ok(at) => at,
            Err(at) => at.saturating_sub(1),
        }
    }

    fn insert(&mut self, keys: &impl Keys, key: &[u8], slot: u32, inserted: &mut Inserted) {
        if self.children.is_empty() {
            let found = self.entries.search(keys, key);
            inserted.place = self.entries.place(found);
            match found {
                Ok(at) => self.entries.slots[at] = slot,
                Err(at) => inserted.split = self.add(keys, at, slot, None),
            }
            return;
        }

        let at = match self.entries.search(keys, key) {
            Ok(at) => at,
            Err(0) => {
                // The key is the new minimum, so it becomes the first child's separator.
                self.entries.remove(0);
                self.entries.insert(keys, 0, slot);
                0
            }
            Err(at) => at - 1,
        };
        Arc::make_mut(&mut self.children[at]).insert(keys, key, slot, inserted);
        inserted.route = inserted.route.below(at);
        if let Some(right) = inserted.split.take() {
            inserted.split = self.add(keys, at + 1, right.entries.slots[0], Some(right));
        }
    }

    /// Adds an entry, splitting the node if it is full.
    fn add(
        &mut self,
        keys: &impl Keys,
        at: usize,
        slot: u32,
        child: Option<Arc<Node>>,
    ) -> Option<Arc<Node>> {
        if self.entries.len < NODE_MAX {
            self.put(keys, at, slot, child);
            return None;
        }

        // Keys inserted in order leave their nodes full.
        let middle = if at == NODE_MAX { NODE_MAX } else { NODE_MAX / 2 };
        let mut right = Self::default();
        right.entries.take_from(keys, &mut self.entries, middle);
        if !self.children.is_empty() {
            right.children = self.children.split_off(middle);
        }
        match at.checked_sub(middle) {
            Some(at) if middle == NODE_MAX || at > 0 => right.put(keys, at, slot, child),
            _ => self.put(keys, at, slot, child),
        }
        Some(Arc::new(right))
    }

    fn put(&mut self, keys: &impl Keys, at: usize, slot: u32, child: Option<Arc<Self>>) {
        self.entries.insert(keys, at, slot);
        if let Some(child) = child {
            self.children.insert(at, child);
        }
    }

    /// Removes `key`.
    fn remove(&mut self, keys: &impl Keys, key: &[u8]) -> Option<u32> {
        if self.children.is_empty() {
            let at = self.entries.search(keys, key).ok()?;
            return Some(self.entries.remove(at));
        }
        let at = self.child_for(keys, key);
        let child = Arc::make_mut(&mut self.children[at]);
        let removed = child.remove(keys, key);
        if child.entries.len == 0 {
            self.entries.remove(at);
            self.children.remove(at);
        }
        removed
    }
}

impl NodeEntries {
    /// The index of `key`, or its insertion point.
    fn search(&self, keys: &impl Keys, key: &[u8]) -> Result<usize, usize> {
        if self.len == 0 {
            return Err(0);
        }
        let head = head(key, self.shared);
        let mut low = self.heads.partition_point(|other| *other < head);
        let mut high = low;
        if self.heads.get(low) == Some(&head) {
            high = self.heads.partition_point(|other| *other <= head).min(self.len);
        }

        // The heads say nothing about a key without the shared prefix. Whole keys do, so the prefix is compared only if
        // the key was not found between two of them.
        let candidates = low..high;
        // The last one first: in a log, whose keys have long equal beginnings, the newest end is where keys are put and sought.
        let mut middle = high.saturating_sub(1);
        while low < high {
            match keys.key(self.slots[middle]).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
            middle = low.midpoint(high);
        }
        if self.shared == 0 || (candidates.start < low && low < candidates.end) {
            return Err(low);
        }
        let shared = &keys.key(self.slots[0])[..self.shared];
        Err(match key[..key.len().min(self.shared)].cmp(shared) {
            Ordering::Less => 0,
            Ordering::Greater => self.len,
            Ordering::Equal => low,
        })
    }

    /// The place in a leaf that a search has `found`.
    fn place(&self, found: Result<usize, usize>) -> Place {
        match found {
            Ok(at) => Place::Taken(self.slots[at]),
            Err(0) => Place::LeafStart,
            Err(at) => Place::After(self.slots[at - 1]),
        }
    }

    fn insert(&mut self, keys: &impl Keys, at: usize, slot: u32) {
        let key = keys.key(slot);
        let shared = match self.len {
            0 => key.len(),
            // A key between two others has their prefix.
            len if 0 < at && at < len => self.shared,
            _ => common_prefix_len(key, &keys.key(self.slots[0])[..self.shared]),
        };
        if at < self.len {
            self.heads.copy_within(at..self.len, at + 1);
            self.slots.copy_within(at..self.len, at + 1);
        }
        (self.slots[at], self.heads[at]) = (slot, head(key, shared));
        self.len += 1;
        if shared != self.shared {
            self.set_shared_prefix(keys, shared);
        }
    }

    fn remove(&mut self, at: usize) -> u32 {
        let slot = self.slots[at];
        self.heads.copy_within(at + 1..self.len, at);
        self.slots.copy_within(at + 1..self.len, at);
        self.len -= 1;
        self.heads[self.len] = UNUSED_HEAD;
        slot
    }

    /// Moves the entries of `other` from `middle` on into this empty node.
    fn take_from(&mut self, keys: &impl Keys, other: &mut Self, middle: usize) {
        self.len = other.len - middle;
        self.slots[..self.len].copy_from_slice(&other.slots[middle..other.len]);
        other.len = middle;
        other.heads[middle..].fill(UNUSED_HEAD);
        for entries in [self, other] {
            if let [first, .., last] = entries.slots[..entries.len] {
                entries.set_shared_prefix(keys, common_prefix_len(keys.key(first), keys.key(last)));
            } else if let [only] = entries.slots[..entries.len] {
                entries.set_shared_prefix(keys, keys.key(only).len());
            }
        }
    }

    fn set_shared_prefix(&mut self, keys: &impl Keys, shared: usize) {
        self.shared = shared;
        for (head_at, slot) in self.heads.iter_mut().zip(self.slots).take(self.len) {
            *head_at = head(keys.key(slot), shared);
        }
    }
}

/// The eight bytes of `key` after the first `shared`, padded with zeros, as a number that sorts as the bytes do.
fn head(key: &[u8], shared: usize) -> u64 {
    let Some(rest @ [_, ..]) = key.get(shared..) else { return 0 };
    if let Some(first) = rest.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    // Shifting the end of the key into place is cheaper than a copy of unknown length.
    let end = match key.last_chunk() {
        Some(last) => u64::from_be_bytes(*last),
        None => rest.iter().fold(0, |end, byte| end << 8 | u64::from(*byte)),
    };
    end << (8 * (8 - rest.len()))
}

/// The length of the common prefix of `a` and `b`.
fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    // The usual case, and much faster than a loop over bytes.
    if a.starts_with(b) {
        return b.len();
    }
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// A position in a tree: before an entry, or after the last entry.
#[derive(Clone, Debug)]
pub(super) struct Path<'a> {
    /// The nodes above the leaf, and which child of each is on the path.
    above: [Option<(&'a Node, usize)>; DEPTH_MAX],
    depth: usize,
    leaf: &'a Node,
    at: usize,
}

impl Path<'_> {
    /// The slot of the next entry.
    pub(super) fn slot(&self) -> Option<u32> {
        self.leaf.entries.slots[..self.leaf.entries.len].get(self.at).copied()
    }

    /// Whether both paths are at the same position of the same tree.
    pub(super) fn is_at(&self, other: &Self) -> bool {
        std::ptr::eq(self.leaf, other.leaf) && self.at == other.at
    }

    /// Moves past the next entry.
    pub(super) fn advance(&mut self) {
        self.at += 1;
        self.skip_leaf_end();
    }

    /// Moves back by one entry; returns whether there was one.
    pub(super) fn retreat(&mut self) -> bool {
        if self.at == 0 {
            let Some(before) = self.sibling(|at| at.checked_sub(1)) else { return false };
            *self = before;
            while !self.leaf.children.is_empty() {
                self.descend(self.leaf.children.len() - 1);
            }
            self.at = self.leaf.entries.len;
        }
        // Only the leaf of an empty tree is empty.
        self.at = self.at.saturating_sub(1);
        self.leaf.entries.len > 0
    }

    /// Moves from the end of a leaf to the start of the next leaf, if there is one.
    fn skip_leaf_end(&mut self) {
        if self.at < self.leaf.entries.len {
            return;
        }
        if let Some(next) = self.sibling(|at| Some(at + 1)) {
            *self = next;
            while !self.leaf.children.is_empty() {
                self.descend(0);
            }
            self.at = 0;
        }
    }

    /// The nearest node beside the path, in the direction that `step` takes.
    fn sibling(&self, step: impl Fn(usize) -> Option<usize>) -> Option<Self> {
        for depth in (0..self.depth).rev() {
            let (node, at) = self.above[depth]?;
            if let Some(beside) = step(at).filter(|beside| *beside < node.children.len()) {
                let mut path = Self { above: self.above, depth, leaf: node, at: 0 };
                path.descend(beside);
                return Some(path);
            }
        }
        None
    }

    fn descend(&mut self, at: usize) {
        self.above[self.depth] = Some((self.leaf, at));
        self.depth += 1;
        self.leaf = &self.leaf.children[at];
    }
}

#[cfg(test)]
mod tests {
    use super::{Keys, NODE_MAX, Node, Place, Route, Tree, UNUSED_HEAD, head};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    impl Keys for Vec<Vec<u8>> {
        fn key(&self, slot: u32) -> &[u8] {
            &self[slot as usize]
        }
    }

    /// Keys of few distinct bytes, so that many share prefixes, suffixes and heads.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![Just(0_u8), Just(7), Just(255)];
        prop_oneof![
            proptest::collection::vec(byte.clone(), 1..12),
            proptest::collection::vec(byte, 1..4).prop_map(|end| [
                b"a-shared-beginning-",
                &end[..]
            ]
            .concat()),
        ]
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(Vec<u8>),
        Remove(Vec<u8>),
        Keep,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            8 => keys().prop_map(Step::Insert),
            3 => keys().prop_map(Step::Remove),
            1 => Just(Step::Keep),
        ];
        proptest::collection::vec(step, 0..400)
    }

    type Model = BTreeMap<Vec<u8>, u32>;

    fn check(tree: &Tree, arena: &Vec<Vec<u8>>, model: &Model) {
        check_node(&tree.root, arena, true);
        let mut forward = Vec::new();
        let mut path = tree.begin();
        let end = tree.end();
        while !path.is_at(&end) {
            forward.extend(path.slot());
            path.advance();
        }
        assert_eq!(forward, model.values().copied().collect::<Vec<_>>());

        let mut backward = Vec::new();
        let mut path = tree.end();
        while path.retreat() {
            backward.extend(path.slot());
        }
        backward.reverse();
        assert_eq!(backward, forward);
    }

    fn check_node(node: &Node, arena: &Vec<Vec<u8>>, is_root: bool) {
        let entries = &node.entries;
        assert!(entries.len > 0 || is_root && node.children.is_empty());
        assert!(node.children.is_empty() || node.children.len() == entries.len);
        assert!(entries.heads[..entries.len].is_sorted());
        assert!(entries.heads[entries.len..].iter().all(|head| *head == UNUSED_HEAD));
        for child in &node.children {
            check_node(child, arena, false);
        }

        let keys_of = |node: &Node| {
            let slots = node.entries.slots[..node.entries.len].to_vec();
            slots.into_iter().map(|slot| arena.key(slot)).collect::<Vec<_>>()
        };
        assert!(keys_of(node).is_sorted());
        for (at, child) in node.children.iter().enumerate() {
            let bound = arena.key(entries.slots[at]);
            assert!(keys_of(child).into_iter().all(|key| key >= bound));
            let before = at.checked_sub(1).map(|before| keys_of(&node.children[before]));
            assert!(before.into_iter().flatten().all(|key| key < bound));
        }
    }

    proptest! {
        #[test]
        fn a_head_is_the_padded_bytes_after_the_prefix(key in keys(), shared in 0..24_usize) {
            let padded = std::array::from_fn(|at| key.get(shared + at).copied().unwrap_or(0));
            prop_assert_eq!(head(&key, shared), u64::from_be_bytes(padded));
        }

        #[test]
        fn a_tree_is_an_ordered_map_and_its_clones_stay_as_they_are(steps in steps(), sought in keys()) {
            let mut tree = Tree::default();
            let mut arena = Vec::new();
            let mut model = Model::new();
            let mut kept = Vec::new();
            for step in steps {
                match step {
                    Step::Insert(key) => {
                        let slot = arena.len() as u32;
                        arena.push(key.clone());
                        let before = model.range(..key.clone()).next_back().map(|(_, slot)| *slot);
                        prop_assert_eq!(tree.before(&arena, &key), before);
                        let place = tree.place(&arena, &key);
                        if let Place::After(neighbour) = place {
                            prop_assert_eq!(Some(neighbour), before);
                        }
                        prop_assert_eq!(tree.insert(&arena, slot).0, place);
                        prop_assert_eq!(place.taken(), model.insert(key, slot));
                    }
                    Step::Remove(key) => {
                        prop_assert_eq!(tree.remove(&arena, &key), model.remove(&key));
                    }
                    Step::Keep => kept.push((tree.clone(), model.clone())),
                }
            }
            prop_assert_eq!(tree.is_empty(), model.is_empty());
            prop_assert_eq!(tree.find(&arena, &sought), model.get(&sought).copied());
            prop_assert_eq!(tree.seek(&arena, &sought).slot(), model.range(sought..).next().map(|(_, slot)| *slot));
            kept.push((tree, model));
            for (tree, model) in kept {
                check(&tree, &arena, &model);
            }
        }
    }

    #[test]
    fn a_route_replaces_only_the_slot_that_it_was_made_for() {
        let key = |number: u32| number.to_be_bytes().to_vec();
        let mut arena: Vec<_> = (0..2_000).map(key).collect();
        arena.extend([1_500; 3].map(key));
        let mut tree = Tree::default();
        for slot in 0..2_000 {
            tree.insert(&arena, slot);
        }

        let (_, route) = tree.insert(&arena, 2_000);
        let earlier = tree.clone();
        assert!(tree.replace(route, 2_000, 2_001));
        assert_eq!(tree.find(&arena, &key(1_500)), Some(2_001));
        assert_eq!(earlier.find(&arena, &key(1_500)), Some(2_000));

        // This moves the entry within its leaf.
        tree.remove(&arena, &key(1_499));
        assert!(tree.replace(route, 2_001, 2_002));
        assert!(!tree.replace(route, 2_001, 2_000), "that slot is gone");
        assert!(!tree.replace(Route::default(), 2_002, 2_000), "that is another leaf");
        assert_eq!(tree.find(&arena, &key(1_500)), Some(2_002));
        assert_eq!(tree.find(&arena, &key(1_501)), Some(1_501));
    }

    #[test]
    fn keys_in_order_fill_their_nodes() {
        let arena: Vec<_> = (0..1_000_u32).map(|number| number.to_be_bytes().to_vec()).collect();
        let mut tree = Tree::default();
        for slot in 0..1_000 {
            assert_eq!(tree.insert(&arena, slot).0.taken(), None);
        }
        assert_eq!(tree.begin().leaf.entries.len, NODE_MAX);
        assert_eq!(tree.seek(&arena, &500_u32.to_be_bytes()).slot(), Some(500));
    }
}
