//! Lets the states of a search share the parts in which they do not differ.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Behaves like a `T`, but a clone copies the value only when it is changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct CopyOnWrite<T>(Arc<T>);

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        CopyOnWrite(Arc::new(value))
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}
