//! [`Numbered`]: an ordered map for the numbers of deliveries.

use std::collections::VecDeque;

/// Values by number. Numbers mostly come in order and go in order, which costs a queue a fraction of what it costs a tree.
pub(super) struct Numbered<T> {
    /// In order. A removed value leaves a gap, so that the others need not move.
    slots: VecDeque<(u64, Option<T>)>,
    gaps: usize,
}

impl<T> Numbered<T> {
    pub(super) fn new() -> Self {
        Self { slots: VecDeque::new(), gaps: 0 }
    }

    /// The index of the slot of `number`, or else where that belongs.
    fn find(&self, number: u64) -> Result<usize, usize> {
        let first = self.slots.front().map_or(0, |(first, _)| *first);
        let guess = usize::try_from(number.wrapping_sub(first)).unwrap_or(usize::MAX);
        match self.slots.get(guess) {
            Some((found, _)) if *found == number => Ok(guess),
            _ => self.slots.binary_search_by_key(&number, |(other, _)| *other),
        }
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.slots[self.find(number).ok()?].1.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let index = self.find(number).ok()?;
        self.slots[index].1.as_mut()
    }

    /// Returns the value that `number` had.
    pub(super) fn insert(&mut self, number: u64, value: T) -> Option<T> {
        if self.slots.back().is_none_or(|(last, _)| *last < number) {
            self.slots.push_back((number, Some(value)));
            return None;
        }
        match self.find(number) {
            Ok(index) => {
                let earlier = self.slots[index].1.replace(value);
                self.gaps -= usize::from(earlier.is_none());
                earlier
            }
            Err(index) => {
                self.slots.insert(index, (number, Some(value)));
                None
            }
        }
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let index = self.find(number).ok()?;
        let value = self.slots[index].1.take()?;
        self.gaps += 1;
        while let Some((_, None)) = self.slots.front() {
            self.slots.pop_front();
            self.gaps -= 1;
        }
        // Gaps must not pile up behind a delivery that never ends.
        if self.gaps > self.slots.len() / 2 {
            self.slots.retain(|(_, value)| value.is_some());
            self.gaps = 0;
        }
        Some(value)
    }

    /// In the order of the numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.slots.iter().filter_map(|(number, value)| Some((*number, value.as_ref()?)))
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn it_behaves_like_a_tree(steps: Vec<(bool, u8)>) {
        let mut numbered = Numbered::new();
        let mut tree = std::collections::BTreeMap::new();
        for (step, (inserts, number)) in steps.into_iter().enumerate() {
            let number = u64::from(number % 16);
            assert_eq!(numbered.get(number), tree.get(&number));
            if inserts {
                assert_eq!(numbered.insert(number, step), tree.insert(number, step));
            } else {
                assert_eq!(numbered.remove(number), tree.remove(&number));
            }
            assert!(numbered.iter().eq(tree.iter().map(|(number, step)| (*number, step))));
            assert!(numbered.slots.len() <= 2 * tree.len());
        }
    }
}
