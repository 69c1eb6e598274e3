//! PostgreSQL as a two-phase commit participant.
