R"sql(
-- Reads the names of gates, which src/gates/names.hpp makes.

CREATE OR REPLACE FUNCTION is_kind(gate bytea, kind bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN position(kind || ' '::bytea IN gate) = 1;

CREATE OR REPLACE FUNCTION key_of_gate(gate bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN decode(split_part(encode(gate, 'escape'), chr(9), -1), 'escape');

-- The gate with the numbers that were set for the limit of this gate.
CREATE OR REPLACE FUNCTION numbers_gate(gate bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN 'numbers'::bytea || substr(substr(gate, 1, length(gate) - length(key_of_gate(gate))), 6);
-- )sql"
