//! A wrapper that shortens the compilation of the member.
//!
//! For each method of a gRPC service, the compiler proves again that every type which the handler can reach is `Send`
//! and `Sync`. For the member's shared state, those proofs took half of the crate's compile time. A trait object ends
//! the proof.

use std::fmt;
use std::ops::Deref;

/// Owns a value, and is `Send` and `Sync` without a look at the value's type. Each access costs one indirect call.
pub(crate) struct Opaque<T>(Box<dyn Deref<Target = T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Opaque<T> {
        Opaque(Box::new(Held(value)))
    }
}

struct Held<T>(T);

impl<T> Deref for Held<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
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
        T::fmt(self, f)
    }
}
