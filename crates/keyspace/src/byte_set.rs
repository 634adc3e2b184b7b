//! A set of byte values: a filter in front of a hash table, which rules out most absent keys without hashing them.

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ByteSet([u64; 4]);

impl ByteSet {
    pub(crate) fn insert(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    pub(crate) fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }
}

#[cfg(test)]
#[test]
fn a_set_contains_only_what_was_inserted() {
    for inserted in 0..=u8::MAX {
        let mut set = ByteSet::default();
        set.insert(inserted);
        assert!((0..=u8::MAX).filter(|byte| set.contains(*byte)).eq([inserted]));
    }
}
