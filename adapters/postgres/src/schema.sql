-- Adapters that start together take turns.
SELECT pg_advisory_xact_lock(hashtext('quorate.identity'));

-- CREATE SCHEMA IF NOT EXISTS would need the CREATE privilege even if the schema exists.
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'quorate') THEN CREATE SCHEMA quorate; END IF;
END $$;

-- Distinguishes this database from all other participants.
CREATE TABLE IF NOT EXISTS quorate.identity (
    singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton),
    participant bigint NOT NULL
);

CREATE TABLE IF NOT EXISTS quorate.outcomes (
    coordinator text,
    number bigint,
    committed boolean, -- NULL: it was decided to commit, but the prepared transaction is lost.
    recorded_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (coordinator, number)
);
CREATE INDEX IF NOT EXISTS outcomes_recorded_at ON quorate.outcomes (recorded_at);

-- The highest number whose outcome was pruned.
CREATE TABLE IF NOT EXISTS quorate.horizons (coordinator text PRIMARY KEY, number bigint NOT NULL);

-- The rows that a prepared transaction returned, for a repeated Prepare. Losing them only aborts the transaction.
CREATE UNLOGGED TABLE IF NOT EXISTS quorate.votes (gid text PRIMARY KEY, reads bytea NOT NULL);
