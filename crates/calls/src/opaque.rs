//! A type-erasing wrapper that cuts the compile time of `Send` and `Sync` checks.
//!
//! The connections of hyper and h2, and policies, which refer to channels that have policies, are large recursive
//! types. Proving that such a type is `Send` takes the compiler seconds, in every `async fn` of every crate that holds
//! a channel. Behind this wrapper it is proved once.

use std::{fmt, ops::Deref, sync::Arc};

/// A shared value of an opaque type.
pub struct Opaque<T: 'static>(Arc<dyn Deref<Target = T> + Send + Sync>);

impl<T: Send + Sync> Opaque<T> {
    /// Hides the type of `value`.
    #[must_use]
    pub fn new(value: T) -> Self {
        Self(Arc::new(Box::new(value)))
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: fmt::Debug> fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
