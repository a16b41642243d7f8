R"sql(
-- Reads the names of gates, which src/gates/names.hpp makes.

CREATE OR REPLACE FUNCTION is_kind(gate bytea, kind bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN position(kind || ' '::bytea IN gate) = 1;

CREATE OR REPLACE FUNCTION behind_last_tab(gate bytea) RETURNS text LANGUAGE sql IMMUTABLE
RETURN split_part(encode(gate, 'escape'), chr(9), -1);

-- For a line, this is the key whose number it follows.
CREATE OR REPLACE FUNCTION key_of_gate(gate bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN decode(split_part(behind_last_tab(gate), chr(31), -1), 'escape');

CREATE OR REPLACE FUNCTION is_line(gate bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN position(decode('091f', 'hex') IN gate) > 0;

-- The highest number of permits of a line. Null for other gates.
CREATE OR REPLACE FUNCTION max_width(gate bytea) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN CASE WHEN is_line(gate) THEN substring(behind_last_tab(gate) FROM '[0-9]{1,9}')::bigint END;

-- The gate with the numbers that were set for the limit of this gate.
CREATE OR REPLACE FUNCTION numbers_gate(gate bytea) RETURNS bytea LANGUAGE sql IMMUTABLE
RETURN 'numbers'::bytea || substr(substr(gate, 1, length(gate) - length(decode(behind_last_tab(gate), 'escape'))), 6);
-- )sql"
