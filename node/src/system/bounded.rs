//! Queues that keep only their newest items.

use std::collections::VecDeque;

pub(crate) fn push_bounded<T>(items: &mut VecDeque<T>, item: T, count_max: usize) {
    if items.len() == count_max {
        items.pop_front();
    }
    items.push_back(item);
}
