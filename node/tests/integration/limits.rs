//! Requests that exceed a memory budget.
