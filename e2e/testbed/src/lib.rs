//! Real member processes for the tests of clients and tools.
