R"sql(
-- Hands out permits, and takes them back. All need the locks of commands.sql.

-- The number of permits that applies: that which was set for the key, or for all keys, or else that of the code.
CREATE OR REPLACE FUNCTION most_of(g gate) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  its_key bytea := key_of_gate(g.name);
BEGIN
  IF g.most = 4294967295 OR NOT is_kind(g.name, 'limit') THEN
    RETURN g.most;
  END IF;
  RETURN least(max_width(g.name), coalesce((
    SELECT encode(e.value, 'escape')::bigint FROM unnest(ARRAY['='::bytea || its_key, '*']) wanted, LATERAL (
      SELECT value FROM entry WHERE gate = numbers_gate(g.name) AND key = wanted OFFSET 0) e
    LIMIT 1), g.most));
END $$;

-- After a number was raised: messages that wait for the end of a rest give back their permits, and wait in their old places.
CREATE OR REPLACE FUNCTION planned_again(g gate) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
  p permit;
  its_msg bigint;
BEGIN
  FOR p IN SELECT * FROM permit WHERE gate = g.name AND rests_until > now_ms() LOOP
    UPDATE delayed SET due = never_due(), ticket = p.ticket
    WHERE ctid = (SELECT ctid FROM delayed WHERE job = p.job AND due + 0 = p.rests_until AND gate || '' = g.name LIMIT 1)
    RETURNING msg INTO its_msg;
    CONTINUE WHEN NOT FOUND;
    UPDATE body SET due = never_due() WHERE msg = its_msg;
    DELETE FROM permit WHERE gate = g.name AND ticket = p.ticket;
    g := with_rest(g, p.rests_until, p.cost);
    SELECT g.held - p.cost, g.waiting + 1, least(g.first_waiting, its_msg), '{0,0,0}'
    INTO g.held, g.waiting, g.first_waiting, g.places;
  END LOOP;
  RETURN g;
END $$;

-- Lets out the next messages of a limit's gate while it has permits, and returns the gate's new row.
--
-- `first_waiting` and `first_rest` are places, as in consuming.sql: the searches begin behind the deleted rows. `places`
-- has one for each priority, from the highest, so that a search passes each message of other priorities only once.
CREATE OR REPLACE FUNCTION hand_out_permits(INOUT g gate, OUT leaving tid[]) LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  -- If a limit is lifted, the others follow when these return their permits.
  room bigint := 20000;
  rests bigint;
  r record;
  -- The resting permits that are too many, and the last of their rows.
  ignored bigint := 0;
  passed_until bigint := g.first_rest;
  passed_n bigint := 0;
  surplus bigint;  -- those that are not yet in `ignored`
  wanted bigint;
  taken bigint;
  m record;
  first_ahead bigint := g.first_waiting;  -- null when none is left
  allowed bigint := CASE WHEN g.waiting > 0 THEN most_of(g) END;
  is_turn boolean := is_kind(g.name, 'order');  -- only normal messages, which may join in the middle
  level int;
BEGIN
  leaving := '{}';
  IF is_turn THEN
    first_ahead := NULL;
    g.places := ARRAY[NULL, 0, NULL];
  END IF;
  IF g.waiting > 0 AND g.held < allowed AND g.held + g.resting > allowed THEN
    FOR r IN SELECT ctid, until, n, cost FROM rest WHERE gate = g.name AND until >= g.first_rest ORDER BY until, n LOOP
      surplus := g.held + g.resting - ignored - allowed;
      IF r.cost > surplus THEN
        EXIT WHEN surplus = 0 OR r.until <= now;
        -- Split the row, or a message would take more permits than it returns.
        UPDATE rest SET cost = surplus WHERE ctid = r.ctid;
        INSERT INTO rest (until, gate, cost) VALUES (r.until, g.name, r.cost - surplus);
        r.cost := surplus;
      END IF;
      passed_until := r.until;
      passed_n := r.n;
      IF r.until <= now THEN
        DELETE FROM rest WHERE ctid = r.ctid;
        g.resting := g.resting - r.cost;
      ELSE
        ignored := ignored + r.cost;
      END IF;
    END LOOP;
  END IF;
  WHILE g.waiting > 0 AND g.held < allowed AND room > 0 LOOP
    IF first_ahead IS NOT NULL THEN
      -- Only the index of these messages has this order, so the planner cannot choose that of all waiting ones.
      SELECT ctid, msg, job, queue, ticket, from_key INTO m FROM delayed
      WHERE gate = g.name AND ticket <> '' AND is_ahead(entries) AND (entries, msg) >= (1, first_ahead)
      ORDER BY gate, entries, msg LIMIT 1 FOR UPDATE;
      first_ahead := m.msg + 1;
    END IF;
    IF first_ahead IS NULL THEN
      FOREACH level IN ARRAY g.permit_order / 10
          || CASE g.permit_order % 10 WHEN 4 THEN '{2,1,3}' WHEN 9 THEN '{3,2,1}' ELSE '{1,2,3}' END::int[] LOOP
        CONTINUE WHEN g.places[level] IS NULL;
        SELECT ctid, msg, job, queue, ticket, from_key INTO m FROM delayed
        WHERE gate = g.name AND ticket <> '' AND msg >= greatest(g.first_waiting, g.places[level])
          AND NOT is_ahead(entries + 0) AND has_level(to_key, level)
        ORDER BY gate, msg LIMIT 1 FOR UPDATE;
        g.places[level] := coalesce(m.msg, (SELECT last_value + 1 FROM numbers));
        EXIT WHEN m.msg IS NOT NULL;
      END LOOP;
      g.permit_order := g.permit_order % 10 + 10 * level;
    END IF;
    wanted := least(cost_in(m.from_key), allowed);
    EXIT WHEN g.held + wanted > allowed;
    IF first_ahead IS NULL THEN
      g.permit_order := (g.permit_order + 1) % 10;
      g.places[level] := m.msg + 1;
      g.first_waiting := greatest(g.first_waiting, least(g.places[1], g.places[2], g.places[3]));
    END IF;
    rests := 0;
    LOOP
      taken := g.held + wanted + g.resting - ignored - allowed;
      EXIT WHEN g.resting <= ignored OR taken <= 0 AND rests > 0;
      SELECT ctid, until, cost INTO STRICT r FROM rest
      WHERE gate = g.name AND (until, n) > (passed_until, passed_n) ORDER BY until, n LIMIT 1;
      IF r.until > passed_until THEN
        passed_until := r.until;
        passed_n := 0;
      END IF;
      g.first_rest := CASE WHEN ignored = 0 THEN r.until ELSE g.first_rest END;
      EXIT WHEN taken <= 0 AND r.until > now;
      rests := r.until;
      IF rests <= now OR r.cost <= taken THEN
        DELETE FROM rest WHERE ctid = r.ctid;
        taken := r.cost;
      ELSE
        UPDATE rest SET cost = cost - taken WHERE ctid = r.ctid;
      END IF;
      g.resting := g.resting - taken;
    END LOOP;
    INSERT INTO permit (since, rests_until, gate, ticket, job, queue, cost)
    VALUES (greatest(rests, now), rests, g.name, m.ticket, m.job, m.queue, wanted) ON CONFLICT DO NOTHING;
    g.held := g.held + FOUND::int * wanted;
    g.waiting := g.waiting - 1;
    room := room - 1;
    IF rests <= now THEN
      leaving := leaving || m.ctid;
    ELSE
      UPDATE delayed SET due = rests, ticket = NULL, xid = pg_current_xact_id() WHERE ctid = m.ctid;
      UPDATE body SET due = rests WHERE msg = m.msg;
      PERFORM wake_queue('!due');
    END IF;
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION with_rest(g gate, rests bigint, permits bigint) RETURNS gate LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO rest (until, gate, cost) VALUES (rests, g.name, permits);
  g.first_rest := CASE WHEN g.resting = 0 THEN rests ELSE least(g.first_rest, rests) END;
  g.resting := g.resting + permits;
  RETURN g;
END $$;

-- The functions of an earlier release would give each message one permit, whatever it costs. They lack this one.
CREATE OR REPLACE FUNCTION v1_counts_costs() RETURNS boolean LANGUAGE sql AS $$
  SELECT true
$$;

-- Writes each gate's row once: behind an old snapshot, each version of the row slows down all later transactions.
CREATE OR REPLACE FUNCTION change_limits(changes v1_limit_change[]) RETURNS tid[] LANGUAGE plpgsql AS $$
DECLARE
  now bigint := now_ms();
  at_gate record;
  c v1_limit_change;
  g gate;
  place tid;
  rests bigint;
  holder bytea;
  permits bigint;
  step record;
  leaving tid[] := '{}';
BEGIN
  FOR at_gate IN
    SELECT gate AS name, max(msg) > 0 AS is_needed,
           array_agg((gate, ticket, most, rest_ms, waiting, msg)::v1_limit_change ORDER BY ordinality) AS changes
    FROM unnest(changes) WITH ORDINALITY GROUP BY gate
  LOOP
    -- From the end, where the row comes before the versions that an old snapshot keeps.
    SELECT ctid, x INTO step FROM gate x WHERE name BETWEEN at_gate.name AND at_gate.name ORDER BY name DESC LIMIT 1;
    IF NOT FOUND THEN
      CONTINUE WHEN NOT at_gate.is_needed;
      INSERT INTO gate AS x (name) VALUES (at_gate.name) RETURNING ctid, x INTO step;
    END IF;
    place := step.ctid;
    g := step.x;
    CONTINUE WHEN g.job <> '';  -- it is not a limit's
    FOREACH c IN ARRAY at_gate.changes LOOP
      IF c.most = 4294967295 AND g.most <> c.most THEN  -- the limit is lifted, so no message waits for a rest
        leaving := leaving || ARRAY(
          SELECT d.ctid FROM permit p, LATERAL (
            SELECT ctid FROM delayed WHERE job = p.job AND due + 0 = p.rests_until AND gate || '' = g.name
            OFFSET 0 FOR UPDATE) d
          WHERE p.gate = g.name AND p.rests_until > now);
      END IF;
      g.most := coalesce(nullif(c.most, 0), g.most);
      IF c.waiting > 0 AND (g.waiting = 0 OR c.msg < g.first_waiting) THEN
        g.first_waiting := c.msg;
      END IF;
      IF c.waiting > 0 AND c.msg < ANY (g.places) THEN  -- the sequence has begun lower on another server
        g.places := '{0,0,0}';
      END IF;
      g.waiting := g.waiting + c.waiting;
      CONTINUE WHEN c.ticket IS NULL;
      IF hold_ms(c) > 0 THEN
        g := with_rest(g, now + hold_ms(c), most_of(g));
      ELSIF follows_number(c) AND g.held + g.resting < most_of(g) THEN
        g := planned_again(g);
      END IF;
      DELETE FROM permit WHERE gate = g.name AND ticket = c.ticket
      RETURNING job, rests_until, cost INTO holder, rests, permits;
      CONTINUE WHEN NOT FOUND;
      g.held := g.held - permits;
      IF rests > now THEN  -- its message waits for that time
        leaving := leaving || ARRAY(
          SELECT ctid FROM delayed WHERE job = holder AND due + 0 = rests AND gate || '' = g.name FOR UPDATE);
      END IF;
      rests := CASE WHEN c.rest_ms > 0 THEN now + c.rest_ms ELSE rests END;
      IF rests > now THEN
        g := with_rest(g, rests, permits);
      END IF;
    END LOOP;
    SELECT * INTO step FROM hand_out_permits(g);
    g := step.g;
    leaving := leaving || step.leaving;
    IF g.held + g.waiting + g.resting + g.entries = 0 THEN
      DELETE FROM gate WHERE ctid = place;
    ELSE
      UPDATE gate SET most = g.most, held = g.held, resting = g.resting, waiting = g.waiting,
                      first_waiting = g.first_waiting, first_rest = g.first_rest, places = g.places,
                      permit_order = g.permit_order,
                      expires = CASE WHEN g.held + g.waiting = 0 THEN coalesce(
                        (SELECT until FROM rest WHERE gate = g.name ORDER BY until DESC LIMIT 1), now) END
      WHERE ctid = place;
    END IF;
  END LOOP;
  RETURN leaving;
END $$;
-- )sql"
