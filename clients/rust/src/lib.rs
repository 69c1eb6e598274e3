//! A client for Quorate clusters.
