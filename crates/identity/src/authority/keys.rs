//! The tables of this crate. It owns the table numbers `0x0400` to `0x04ff`; a number is never reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0400` | number | [`RootRow`]: a root of the authority; the highest number signs |
//! | `0x0401` | hash of the secret | [`TokenRow`]: a join token, kept for some time after its use |
//! | `0x0402` | namespace, app | [`EnrolledRow`]: the credentials of an app of this host, from a remote authority |

use super::records::{EnrolledRow, RootRow, TokenRow};
use outrigger_keyspace::Table;

pub(crate) const ROOTS: Table<(u32,), RootRow> = Table::new(0x0400);
pub(crate) const TOKENS: Table<(String,), TokenRow> = Table::new(0x0401);
pub(crate) const ENROLLED: Table<(String, String), EnrolledRow> = Table::new(0x0402);

#[cfg(test)]
mod tests {
    use super::{ENROLLED, ROOTS, TOKENS};

    #[test]
    fn table_prefixes_are_stable() {
        assert_eq!(&ROOTS.key(&(1,))[..2], [4, 0]);
        assert!(ROOTS.key(&(2,)) > ROOTS.key(&(1,)));
        assert_eq!(&TOKENS.key(&("a".to_owned(),))[..2], [4, 1]);
        assert_eq!(&ENROLLED.key(&("default".to_owned(), "shop".to_owned()))[..2], [4, 2]);
    }
}
