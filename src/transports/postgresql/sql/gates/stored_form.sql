R"sql(
-- Reads the fields that have a second meaning: see src/gates/stored_form.hpp. The server inlines the short functions.

CREATE OR REPLACE FUNCTION never_due() RETURNS bigint LANGUAGE sql IMMUTABLE RETURN 253402300799000;

-- Whether a key's value names this job. Next to RabbitMQ it has a mark: see src/transports/with_store/store_claims.hpp.
CREATE OR REPLACE FUNCTION names_job(value bytea, job bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN value IN (job, '!'::bytea || job) OR position('?'::bytea || job || ' '::bytea IN value) = 1;

CREATE OR REPLACE FUNCTION cost_in(from_key bytea) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN coalesce(nullif(encode(from_key, 'escape'), '')::bigint, 1);

-- The name or the value that begins at this offset of stored headers: see src/transports/stored_headers.hpp.
CREATE OR REPLACE FUNCTION header_field(headers bytea, at int) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN substr(headers, at + 5, get_byte(headers, at) + (get_byte(headers, at + 1) << 8)
                               + (get_byte(headers, at + 2) << 16) + (get_byte(headers, at + 3) << 24));

-- The changes that give back the permits of a message with these headers: see kHeaderPermit.
CREATE OR REPLACE FUNCTION permits_in(headers bytea) RETURNS v1_limit_change[] LANGUAGE plpgsql STRICT AS $$
DECLARE
  at int := 0;
  name bytea;
  value bytea;
  fields bytea[];
  changes v1_limit_change[] := '{}';
BEGIN
  WHILE at < length(headers) LOOP
    name := header_field(headers, at);
    value := header_field(headers, at + 4 + length(name));
    at := at + 8 + length(name) + length(value);
    CONTINUE WHEN name <> 'x-leveret-permit';
    fields := ARRAY(SELECT lines_of(value));
    FOR i IN 3..cardinality(fields) LOOP
      changes := changes || (fields[i], fields[1], 0, 0, 0, 0)::v1_limit_change;
    END LOOP;
  END LOOP;
  RETURN changes;
END $$;

CREATE OR REPLACE FUNCTION permits_of(msgs bigint[]) RETURNS v1_limit_change[] LANGUAGE plpgsql AS $$
BEGIN
  RETURN ARRAY(
    SELECT held FROM body b, unnest(permits_in(b.headers)) held
    WHERE b.msg = ANY (msgs) AND position('x-leveret-permit'::bytea IN b.headers) > 0);
END $$;

-- Of a message that waits for a permit. The priorities have the levels 1 to 3, from the highest.
CREATE OR REPLACE FUNCTION is_ahead(entries bigint) RETURNS boolean LANGUAGE sql IMMUTABLE RETURN entries > 0;
CREATE OR REPLACE FUNCTION has_level(to_key bytea, level int) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN to_key = ('{high,"",low}'::bytea[])[level];

-- Of a change with a ticket: for how long it holds a rate, and whether it says that a number was set.
CREATE OR REPLACE FUNCTION hold_ms(c v1_limit_change) RETURNS bigint LANGUAGE sql IMMUTABLE RETURN c.msg;
CREATE OR REPLACE FUNCTION follows_number(c v1_limit_change) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN c.ticket = '' AND c.most = 0;

CREATE OR REPLACE FUNCTION resets_number(e v1_entry) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN e.value = '' AND is_kind(e.gate, 'numbers');

CREATE OR REPLACE FUNCTION gates_in(headers bytea) RETURNS bytea[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  RETURN ARRAY(SELECT gate FROM unnest(permits_in(headers)));
END $$;

-- The variants of a parked message follow it in `parkings` and `parked`, with their number as `ref`, and without data.
-- The last one is for a job with all permits. They repeat its gate, so an earlier release's `park` drops them as copies.
CREATE OR REPLACE FUNCTION is_variant(ref bigint) RETURNS boolean LANGUAGE sql IMMUTABLE RETURN ref > 0;

-- A row for each message with variants, in their order.
CREATE OR REPLACE FUNCTION variants_in(c v1_gate_changes)
RETURNS TABLE (job bytea, since bigint, ticket bytea, queue text, limits int, headers bytea[], costs bigint[], numbers bigint[])
LANGUAGE sql STABLE AS $$
  SELECT v.parked_job, v.since, v.ticket, v.queue, count(*)::int - 1, array_agg(v.headers ORDER BY v.ref),
         array_agg(cost_in(v.from_key) ORDER BY v.ref), array_agg(v.most ORDER BY v.ref)
  FROM unnest(c.parkings, c.parked) WITH ORDINALITY v WHERE is_variant(v.ref)
  GROUP BY v.id, 1, 2, 3, 4 ORDER BY min(v.ordinality)
$$;

-- Replaces the message of each ticket by its chosen variant, and removes all other variants. One without a gate is due.
CREATE OR REPLACE FUNCTION with_variants(c v1_gate_changes, tickets bytea[], chosen bigint[], waits_at bytea[])
RETURNS v1_gate_changes LANGUAGE plpgsql AS $$
BEGIN
  SELECT array_agg(CASE WHEN its_gate IS NULL THEN (parked_job, since, '', 0, '', '', '', 0, 0)::v1_parking
                   ELSE (parked_job, since, its_gate, entries, from_key, to_key, ticket, most, left_ms)::v1_parking END),
         array_agg((ref, queue, id, reply, CASE WHEN its_gate IS NULL THEN 0 ELSE due END, jobs, priority, until, key_ms, key,
                    job, headers, its_data)::v1_message)
  INTO c.parkings, c.parked
  FROM (SELECT p.*, lag(p.data, p.ref::int) OVER () AS its_data, coalesce(chosen[at], 0) AS wanted,
               CASE WHEN at IS NULL THEN p.gate ELSE waits_at[at] END AS its_gate
        FROM (SELECT *, array_position(tickets, ticket) AS at FROM unnest(c.parkings, c.parked) OFFSET 0) p) each
  WHERE ref = wanted;
  RETURN c;
END $$;
-- )sql"
