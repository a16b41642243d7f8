R"sql(
-- SQL for people.
-- )sql"
