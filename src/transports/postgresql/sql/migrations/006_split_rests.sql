R"sql(
-- Only functions have changed.
-- )sql"
