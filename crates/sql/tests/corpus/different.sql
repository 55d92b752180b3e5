# The differences from MariaDB that are allowed. After each statement: our answer, and the reason.
SELECT 'a' = 'a ' -- 0: keys that differ in a space at the end are different keys in z4. MySQL's utf8mb4_0900_bin agrees.
SELECT FROM_UNIXTIME(4102444800) -- 2100-01-01 00:00:00: tasks may be due after 2038, where MariaDB 10 ends. MySQL 8 agrees.
SELECT CAST(1 AS UNSIGNED) - 2 -- -1: all our integers are signed. MariaDB fails.
SELECT PI() -- 3.141592653589793: a double always shows the digits that it needs. MariaDB fixes their number for some functions.
SELECT CONCAT(ROUND(2.5e0, 2)) -- 2.5: the same reason.
SELECT SUM(priority / 3) $ALL GROUP BY state ORDER BY state -- 4.3333: we round the sum. MariaDB rounds each step if its plan has a temporary table.
SELECT x * 3 FROM (SELECT 1 / shard x FROM queues WHERE shard = 3) t -- 0.9999: a column of a subquery has the digits that it shows. In MariaDB that depends on the plan.
SELECT (SELECT 2 / 3) * 3 -- 2.0001: the same reason.
SELECT JSON_LENGTH(consumer) FROM tasks WHERE id = 't03' -- NULL: '5abc' is not JSON. Some functions of MariaDB read only as far as they need to.
SELECT LENGTH(GROUP_CONCAT(SPACE(500000))) FROM queues -- 2000003: we never cut a result short. One that is too long is an error.
SELECT COUNT(*) FROM QUEUES -- 4: names of tables ignore case, as in MariaDB on Windows and macOS.
SELECT LAG(1, 1, 5) OVER (ORDER BY name) FROM queues ORDER BY name -- 5: MySQL 8 has this form, and MariaDB does not.
SELECT CAST('[1,2]' AS JSON) -- [1, 2]: the same reason.
SELECT LOWER('ẞ') -- ß: we know all letters of Unicode. MariaDB has older tables.
SELECT CAST(metadata->'$.n' AS SIGNED) AS v FROM tasks WHERE id = 't05' -- 45: MySQL reads the number in a JSON string, and SQLAlchemy relies on it. MariaDB gives 0.
SELECT CAST(metadata->'$.n' AS UNSIGNED) AS v FROM tasks WHERE id = 't05' -- 45: the same reason.
SELECT schema_name LIKE 'INF%' FROM information_schema.schemata WHERE schema_name = 'information_schema' -- 0: our LIKE knows only one collation.
