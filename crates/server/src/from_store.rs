//! [`FromStore`]: the result of the methods with which blocks read lists.

use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;

/// A list that a block reads from the store.
pub type FromStore<'a, T> = BoxFuture<'a, Result<Vec<T>, StoreFault>>;
