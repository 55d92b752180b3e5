-- The outbox of z4, for PostgreSQL 13 or later. Running this again changes nothing.

-- Insert a row in your own transaction. z4 makes exactly one task of it, and deletes it.
CREATE TABLE IF NOT EXISTS z4_outbox (
  seq        bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  id         uuid NOT NULL DEFAULT gen_random_uuid(),
  queue      text NOT NULL CHECK (octet_length(queue) BETWEEN 1 AND 255),
  payload    bytea NOT NULL CHECK (octet_length(payload) <= 1048576),
  -- The other fields of the task, as in the JSON API: {"delay": "5s", "type": "welcome"}
  options    jsonb NOT NULL DEFAULT '{}' CHECK (octet_length(options::text) <= 131072),
  created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  -- Why z4 has refused the row. Set it to NULL to try again.
  error      text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);

-- With these, z4 finds the waiting rows without reading the bad ones, and the other way round.
CREATE INDEX IF NOT EXISTS z4_outbox_waiting ON z4_outbox (seq) WHERE error IS NULL;
CREATE INDEX IF NOT EXISTS z4_outbox_bad ON z4_outbox (seq) WHERE error IS NOT NULL;

-- z4 keeps one row here. It says which cluster may empty the outbox, and which of its hosts does that now.
CREATE TABLE IF NOT EXISTS z4_outbox_identity (
  only_row   boolean PRIMARY KEY DEFAULT true CHECK (only_row),
  id         uuid NOT NULL DEFAULT gen_random_uuid(),
  owner      text,
  relay      text,
  relayed_at timestamptz
);
INSERT INTO z4_outbox_identity DEFAULT VALUES ON CONFLICT DO NOTHING;
