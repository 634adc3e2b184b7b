//! What tables and value files have in common: their header, their checksums, and how often they are synced.

/// The format of tables and value files. The manifest rejects a newer format before any such file is read.
const FORMAT: u32 = 1;
pub(super) const HEAD_BYTES: usize = 32;
/// The bytes written between two syncs. Commits wait behind each sync: with 4 MiB for 9 ms, which was their 99th
/// percentile.
pub(super) const SYNC_BYTES: usize = 1 << 20;

/// The header of the file `id`.
pub(super) fn head_of(magic: [u8; 8], id: u64) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(&magic);
    head[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    head[16..24].copy_from_slice(&id.to_le_bytes());
    head
}

/// The checksum of bytes at offset `at` of the file `file`; the same bytes elsewhere have a different checksum.
pub(super) fn checksum(bytes: &[u8], file: u64, at: u64) -> u64 {
    let seed = file.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ at;
    xxhash_rust::xxh3::xxh3_64_with_seed(bytes, seed)
}
