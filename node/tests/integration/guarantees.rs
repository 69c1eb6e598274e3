//! Every write path against every guarantee.
