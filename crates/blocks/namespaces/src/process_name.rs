//! The name of a process begins with a hash of its namespace. So the store tells by the name alone whether a bound host may take it or
//! reach it, whatever that host has written into its registry.

use xxhash_rust::xxh3::xxh3_64;

/// A name is 64 bits in hexadecimal. These are random, and the others are the hash. No two created namespaces have the same hash.
const RANDOM_BITS: u32 = 36;

pub(crate) fn hash(namespace: &str) -> u64 {
    xxh3_64(namespace.as_bytes()) >> RANDOM_BITS
}

/// A name for a process, which serves only `namespace` if that is given.
#[must_use]
pub fn new(namespace: Option<&str>, random: u64) -> String {
    let number = namespace.map_or(random, |namespace| {
        hash(namespace) << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
    });
    format!("{number:016x}")
}

/// Whether `process` is one of `namespace`.
#[must_use]
pub fn is_of(process: &str, namespace: &str) -> bool {
    u64::from_str_radix(process, 16).is_ok_and(|number| number >> RANDOM_BITS == hash(namespace))
}
