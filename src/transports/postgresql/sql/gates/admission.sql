R"sql(
-- Gives a job the permits of several limits together: see src/gates/admission.hpp. All need the locks of commands.sql.

-- The row of a limit's gate, or a new one, after the permits whose rest is over are deleted. The caller stores it.
CREATE OR REPLACE FUNCTION rested_gate(its_name bytea, now bigint, OUT g gate, OUT has_changed boolean)
LANGUAGE plpgsql AS $$
BEGIN
  has_changed := false;
  SELECT * INTO g FROM gate WHERE name = its_name;
  IF NOT FOUND THEN
    SELECT its_name, 0, 0, 0 INTO g.name, g.held, g.resting, g.waiting;
  ELSIF g.resting > 0 AND g.waiting = 0 AND g.first_rest <= now THEN
    WITH gone AS (DELETE FROM rest WHERE gate = its_name AND until BETWEEN g.first_rest AND now RETURNING cost)
    SELECT g.resting - coalesce(sum(cost), 0), now, count(*) > 0 INTO g.resting, g.first_rest, has_changed FROM gone;
  END IF;
END $$;

-- Takes the permits, and returns changes in which each message with variants has become one of them.
-- Like `change_limits`, it writes each gate's row once.
CREATE OR REPLACE FUNCTION admit(c v1_gate_changes) RETURNS v1_gate_changes LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  -- The gates that were read. Their `waiting` also counts the messages that are about to wait.
  names bytea[] := '{}';
  gates gate[] := '{}';
  changed bytea[] := '{}';
  g gate;
  at int;
  step record;
  m record;
  limits bytea[];
  named v1_limit_change[];
  has bytea[];
  keeps bytea[];
  allowed bigint;
  costs bigint[];
  choice int;
  -- For each message.
  tickets bytea[] := '{}';
  chosen bigint[] := '{}';
  waits_at bytea[] := '{}';
  returned v1_limit_change[] := '{}';
BEGIN
  FOR m IN SELECT * FROM variants_in(c) v WHERE NOT was_cancelled(v.job, v.since) LOOP
    limits := '{}';
    FOR i IN 1..m.limits LOOP  -- a variant waits at its last gate
      named := permits_in(m.headers[i]);
      limits[i] := (named[cardinality(named)]).gate;
    END LOOP;
    has := ARRAY(SELECT gate FROM permit WHERE gate = ANY (gates_in(m.headers[1]) || limits) AND ticket = m.ticket);
    choice := m.limits + 1;
    FOR i IN 1..m.limits LOOP
      CONTINUE WHEN limits[i] = ANY (has);
      at := array_position(names, limits[i]);
      IF at IS NULL THEN
        step := rested_gate(limits[i], now);
        names := names || limits[i];
        at := cardinality(names);
        gates[at] := step.g;
        IF step.has_changed THEN
          changed := changed || limits[i];
        END IF;
      END IF;
      g := gates[at];
      g.most := m.numbers[i];
      allowed := CASE WHEN g.waiting = 0 THEN most_of(g) ELSE 0 END;
      costs[i] := least(m.costs[i], allowed);
      CONTINUE WHEN g.waiting = 0 AND g.held + g.resting + costs[i] <= allowed;
      g.waiting := g.waiting + 1;
      gates[at] := g;
      choice := i;
      EXIT;
    END LOOP;
    keeps := array_remove(gates_in(m.headers[choice]), limits[choice]);
    FOR i IN 1..choice - 1 LOOP
      CONTINUE WHEN limits[i] = ANY (has) OR limits[i] <> ALL (keeps);
      INSERT INTO permit (since, rests_until, gate, ticket, job, queue, cost)
      VALUES (now, 0, limits[i], m.ticket, m.job, m.queue, costs[i]);
      at := array_position(names, limits[i]);
      g := gates[at];
      g.most := m.numbers[i];
      g.held := g.held + costs[i];
      g.expires := NULL;
      gates[at] := g;
      changed := changed || limits[i];
    END LOOP;
    FOR i IN 1..cardinality(has) LOOP
      CONTINUE WHEN has[i] = ANY (keeps);
      returned := returned || (has[i], m.ticket, 0, 0, 0, 0)::v1_limit_change;
    END LOOP;
    tickets := tickets || m.ticket;
    chosen := chosen || choice::bigint;
    waits_at := array_append(waits_at, limits[choice]);
  END LOOP;
  IF changed <> '{}' THEN
    INSERT INTO gate (name, most, held, resting, first_rest, expires)
    SELECT name, most, held, resting, first_rest, expires FROM unnest(gates) WHERE name = ANY (changed)
    ON CONFLICT (name) DO UPDATE SET most = excluded.most, held = excluded.held, resting = excluded.resting,
                                     first_rest = excluded.first_rest, expires = excluded.expires;
  END IF;
  c.returned := ARRAY(SELECT r FROM unnest(c.returned) r WHERE r.ticket <> ALL (tickets)) || returned;
  RETURN with_variants(c, tickets, chosen, waits_at);
END $$;

-- For gate_info::blocked_by.
CREATE OR REPLACE FUNCTION v1_blocked_by(lines bytea[]) RETURNS TABLE (line bytea, blocker bytea) LANGUAGE plpgsql STABLE AS $$
DECLARE
  now bigint := now_ms();
BEGIN
  RETURN QUERY
  SELECT name, d.gate FROM unnest(lines) name, LATERAL (
    SELECT parked.gate FROM (SELECT job FROM permit WHERE gate = name ORDER BY since, ticket) p,
         LATERAL (SELECT gate FROM delayed WHERE job = p.job AND due + 0 > now OFFSET 0) parked
    WHERE parked.gate <> name AND is_kind(parked.gate, 'limit') LIMIT 1) d;
END $$;
-- )sql"
