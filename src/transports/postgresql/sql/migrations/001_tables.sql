R"sql(
-- Tables. They are private, and may change in any release.
--
-- A message is a row of `body`, which never moves, and a small row in `ready`, `delayed` or `leased`, which moves. A
-- send only inserts: a counter or a foreign key would make senders wait for each other's transactions.
--
-- Rows commit in another order than that of their numbers. So a table that programs follow has the column `xid`: see
-- `ended_between`. Times are milliseconds since 1970. Ids and texts of users are bytea, because text refuses NUL and
-- depends on the database's encoding. mending.sql repeats the keys, and indexes.sql has the other indexes.
<<new_tables>>
DECLARE
  busy text;
BEGIN
  EXIT new_tables WHEN to_regclass('last_notify') IS NOT NULL;
  CREATE TABLE schema_version (version int PRIMARY KEY);
  INSERT INTO schema_version VALUES (1);

  -- Numbers of messages, places, results and dead jobs.
  CREATE SEQUENCE numbers;
  -- These two hold a value that every transaction sees, whatever its snapshot.
  CREATE SEQUENCE schema_id;
  PERFORM setval('schema_id', 1 + (random() * 1e15)::bigint);
  CREATE SEQUENCE last_notify;

  CREATE TABLE queue (name text COLLATE "C" PRIMARY KEY);
  -- `key` is the idempotency key that `job` gives up if the message is removed, or empty.
  CREATE TABLE body (
    msg bigint PRIMARY KEY, stored bigint NOT NULL, due bigint NOT NULL, jobs bigint NOT NULL, priority bigint NOT NULL,
    queue text COLLATE "C" NOT NULL, id bytea NOT NULL, reply bytea NOT NULL, key bytea NOT NULL, job bytea NOT NULL,
    headers bytea NOT NULL, data bytea NOT NULL,
    UNIQUE (id, queue));
  -- `seq` is the place in the queue. It differs from `msg` only after a delay.
  CREATE TABLE ready (
    seq bigint, msg bigint NOT NULL, jobs bigint NOT NULL, bytes bigint NOT NULL, returns bigint NOT NULL DEFAULT 0,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(), queue text COLLATE "C",
    PRIMARY KEY (queue, seq));
  -- The columns behind `parked` are set only if that is true. `ticket` is empty while the message waits for its
  -- condition, names it while it waits for a permit, and is null when it has one. With a name, `entries` is 1 if the
  -- message is ahead, `from_key` has its cost, and `to_key` its priority. An arrival (turns.sql) has only `gate`.
  CREATE TABLE delayed (
    due bigint, msg bigint, jobs bigint NOT NULL, bytes bigint NOT NULL,
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(), queue text COLLATE "C" NOT NULL,
    parked boolean NOT NULL DEFAULT false,
    job bytea, since bigint, gate bytea, entries bigint, from_key bytea, to_key bytea, ticket bytea,
    PRIMARY KEY (due, msg));
  -- `steps` counts the settlements that were not final. It tells the owner whether one without an answer was stored.
  CREATE TABLE leased (
    msg bigint PRIMARY KEY, owner bigint NOT NULL, seq bigint NOT NULL, jobs bigint NOT NULL, bytes bigint NOT NULL,
    returns bigint NOT NULL, steps bigint NOT NULL DEFAULT 0, ordered boolean NOT NULL,
    queue text COLLATE "C" NOT NULL);
  -- A transport that consumes: see owners.sql.
  CREATE TABLE owner (
    owner bigint PRIMARY KEY, session bigint NOT NULL, server bigint NOT NULL, has_lock boolean NOT NULL,
    lease_ms bigint NOT NULL, beat bigint NOT NULL, missed bigint, pid bigint NOT NULL, name bytea NOT NULL,
    queues text[] NOT NULL DEFAULT '{}');
  -- A row for each statement that published: see sending.sql.
  CREATE TABLE receipt (expires bigint, token bigint, answer text NOT NULL, PRIMARY KEY (expires, token));

  CREATE TABLE result (
    n bigint PRIMARY KEY DEFAULT nextval('numbers'), expires bigint NOT NULL, first_line bigint NOT NULL,
    last_line bigint NOT NULL, xid xid8 NOT NULL DEFAULT pg_current_xact_id(), id bytea NOT NULL, reply bytea NOT NULL,
    data bytea NOT NULL);
  CREATE TABLE dead (
    n bigint DEFAULT nextval('numbers'), queue text COLLATE "C", id bytea NOT NULL, record bytea NOT NULL,
    PRIMARY KEY (queue, n));
  -- Idempotency keys, and the job that has each.
  CREATE TABLE once (key bytea PRIMARY KEY, value bytea NOT NULL, expires bigint NOT NULL);
  INSERT INTO once VALUES ('owner of the store', 'new', 253402300799000);  -- see store_owner.hpp

  -- See gates/. `expires` is null while a gate has no lifetime of its own.
  CREATE TABLE gate (
    expires bigint, entries bigint NOT NULL DEFAULT 0, failed bigint NOT NULL DEFAULT 0, most bigint NOT NULL DEFAULT 0,
    held bigint NOT NULL DEFAULT 0, resting bigint NOT NULL DEFAULT 0, waiting bigint NOT NULL DEFAULT 0,
    first_waiting bigint, first_rest bigint, sealed boolean NOT NULL DEFAULT false,
    name bytea PRIMARY KEY, job bytea NOT NULL DEFAULT '', owner bytea NOT NULL DEFAULT '');
  CREATE TABLE entry (
    time bigint NOT NULL, failed boolean NOT NULL, gate bytea, key bytea, value bytea NOT NULL, PRIMARY KEY (gate, key));
  -- The permits that are held, and those that rest.
  CREATE TABLE permit (
    since bigint NOT NULL, rests_until bigint NOT NULL, gate bytea, ticket bytea, job bytea NOT NULL,
    queue text COLLATE "C" NOT NULL, PRIMARY KEY (gate, ticket));
  CREATE TABLE rest (until bigint, gate bytea, n bigint DEFAULT nextval('numbers'), PRIMARY KEY (gate, until, n));

  -- Cancellations and facts are rare, so they get their numbers under the lock of a row, and commit in that order.
  CREATE TABLE counter (name text PRIMARY KEY, n bigint NOT NULL);
  INSERT INTO counter SELECT unnest('{cancelled,fact,forgotten_fact}'::text[]), date_part('epoch', now()) * 1e6;
  CREATE TABLE cancelled (id bytea PRIMARY KEY, n bigint NOT NULL UNIQUE, time bigint NOT NULL, terminate boolean NOT NULL);
  -- A null value means that the fact was removed.
  CREATE TABLE fact (name bytea PRIMARY KEY, revision bigint NOT NULL UNIQUE, value bytea);
  CREATE TABLE leader (role bytea PRIMARY KEY, owner bigint NOT NULL, expires bigint NOT NULL);
  CREATE TABLE report (
    kind bytea, id bytea, time bigint NOT NULL, expires bigint NOT NULL, body bytea NOT NULL, PRIMARY KEY (kind, id));
  -- `result_bytes` is the size of the results up to the number `counted`: see v1_clean.
  CREATE TABLE cleaning (one int PRIMARY KEY, time bigint, result_bytes bigint, counted bigint, seen bigint);
  INSERT INTO cleaning VALUES (1, 0, 0, 0, 0);

  -- The arguments of functions. What `ref` refers to depends on the function.
  -- `until`, `key_ms`, `key` and `job` are the message's claim; `key` is empty without one.
  CREATE TYPE v1_message AS (
    ref bigint, queue text, id bytea, reply bytea, due bigint, jobs bigint, priority bigint, until text, key_ms bigint,
    key bytea, job bytea, headers bytea, data bytea);
  CREATE TYPE v1_result AS (
    ref bigint, id bytea, reply bytea, first_line bigint, last_line bigint, keep_ms bigint, data bytea);
  CREATE TYPE v1_dead_job AS (queue text, id bytea, record bytea);
  -- The key stays if the key `unless` exists.
  CREATE TYPE v1_released_key AS (ref bigint, key bytea, job bytea, unless bytea);
  -- `family` is the queue to which an ordered queue belongs, or empty. The worker has `held` of its ordered queues.
  -- If the same round ends or releases a message of this ordered queue, `seen` is the snapshot of the worker's last look.
  CREATE TYPE v1_take AS (
    queue text, place bigint, messages bigint, bytes bigint, at_least_one boolean, family text, held bigint,
    seen bytea);
  -- `msg` is the job's message, or 0. `key` and `note` are set if the job's chosen id becomes free.
  CREATE TYPE v1_cancellation AS (
    id bytea, time bigint, terminate boolean, msg bigint, removable boolean, key bytea, note bytea);
  CREATE TYPE v1_fact AS (name bytea, removed boolean, value bytea);

  -- The structs of src/gates/commands.hpp. A member that is one struct is an array with one element.
  CREATE TYPE v1_kept_gate AS (gate bytea, job bytea, owner bytea, keep_ms bigint);
  CREATE TYPE v1_entry AS (ref bigint, gate bytea, key bytea, value bytea, failed boolean);
  -- Gives back the permit of `ticket`, unless that is null. `waiting` is 1 if the message `msg` begins to wait, and -1 if
  -- a message leaves without a permit. With a ticket, `msg` is the `hold` in milliseconds.
  CREATE TYPE v1_limit_change AS (gate bytea, ticket bytea, most bigint, rest_ms bigint, waiting bigint, msg bigint);
  -- `left_ms` is the time until it is due, by the clock of the worker.
  CREATE TYPE v1_parking AS (
    parked_job bytea, since bigint, gate bytea, entries bigint, from_key bytea, to_key bytea, ticket bytea, most bigint,
    left_ms bigint);
  -- `parkings` and `parked` have the same order.
  CREATE TYPE v1_gate_changes AS (
    kept v1_kept_gate[], entries v1_entry[], sealed bytea[], finished bytea[], returned v1_limit_change[],
    parkings v1_parking[], parked v1_message[]);
  CREATE TYPE v1_opening AS (
    of_group bytea, messages bigint, children bigint, step v1_entry[], ends v1_kept_gate[], since bigint,
    claim_prefix bytea);
  -- `key`, `job` and `key_ms` repeat the message's claim, so that it can be checked without reading the message.
  CREATE TYPE v1_staged AS (
    of_group bytea, number bigint, key bytea, job bytea, key_ms bigint, message v1_message[], restarted v1_result[]);
  CREATE TABLE staged (expires bigint NOT NULL, LIKE v1_staged, PRIMARY KEY (of_group, number));

  FOREACH busy IN ARRAY '{body,ready,delayed,leased,receipt,result,once,report,gate,entry,permit,rest,staged}'::text[] LOOP
    EXECUTE format('ALTER TABLE %I SET (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000, '
                   'toast.autovacuum_vacuum_scale_factor = 0.02)', busy);
  END LOOP;
  IF EXISTS (SELECT FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals)) THEN
    ALTER TABLE body ALTER data SET COMPRESSION lz4;
    ALTER TABLE result ALTER data SET COMPRESSION lz4;
    ALTER TABLE entry ALTER value SET COMPRESSION lz4;
    ALTER TABLE staged ALTER message SET COMPRESSION lz4;
  END IF;
END new_tables;
-- )sql"
