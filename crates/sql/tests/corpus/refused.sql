# Statements that fail, each with a part of its error.

# MySQL answers these, and we do not.
SELECT STDDEV(shard) OVER (ORDER BY name ROWS 1 PRECEDING) FROM queues -- moving window
SELECT id $MAIL AND payload->'$.ok' -- JSON as a condition
SELECT id $MAIL AND payload->'$.n' BETWEEN 1 AND 9 -- JSON in BETWEEN
SELECT CONVERT_TZ(deliver_at, 'UTC', 'Europe/Nowhere') $MAIL -- Europe/Nowhere
SET time_zone = 'Europe/Berlin' -- CONVERT_TZ
SELECT 'a' = 'A' COLLATE utf8mb4_turkish_ci -- utf8mb4_turkish_ci
SELECT name COLLATE utf8mb4_general_ci FROM queues UNION SELECT 'a' -- UNION ALL
SELECT LOCATE('A', name COLLATE utf8mb4_general_ci) FROM queues -- LOCATE
SELECT id $MAIL AND progress REGEXP 'a(?=b)' -- look-around
SELECT REGEXP_REPLACE('a', CONCAT(REPEAT('()', 1000), 'b{30000}'), '$1') -- 1041
SELECT @n := @n + 1 FROM information_schema.schemata -- :=
SELECT IF(schema_name = 'z4', @n := 1, 2), @n FROM information_schema.schemata -- :=
SELECT (SELECT state), COUNT(*) $ALL GROUP BY state WITH ROLLUP -- WITH ROLLUP
SELECT SQL_CALC_FOUND_ROWS name FROM queues -- SQL_CALC_FOUND_ROWS
SELECT name FROM queues FOR UPDATE -- FOR UPDATE
SELECT name INTO @a FROM queues -- INTO
SELECT 1 FROM queues NATURAL JOIN `groups` -- NATURAL JOIN
SELECT 1 FROM queues, LATERAL (SELECT shard) s -- LATERAL
SELECT * FROM JSON_TABLE('[]', '$[*]' COLUMNS (a INT PATH '$')) j -- JSON_TABLE
SELECT 1 EXCEPT ALL SELECT 2 -- EXCEPT ALL
SELECT 1 > ALL (SELECT shard FROM queues) -- ALL
SELECT (1, 2) = (1, 2) -- (1, 2)
SELECT @a := 1 -- :=
SELECT ~1 -- ~
SELECT 1 UNION SELECT 2.5 UNION SELECT 'x' -- UNION
SELECT b'1' -- literal
SELECT 0x41 + 1 -- bytes as a number
SELECT CAST(-1 AS UNSIGNED) -- UNSIGNED
SELECT CAST(1 AS FLOAT) -- CAST AS FLOAT
SELECT 99999999999999999999 * 10 -- DECIMAL
SELECT RAND() -- RAND
SELECT SLEEP(1) -- SLEEP
SELECT MD5('a') -- MD5
SELECT JSON_SET('{}', '$.a', 1) -- JSON_SET
SELECT JSON_EXTRACT('{}', '$**.a') -- JSON path
SELECT JSON_EXTRACT('{}', '$.a', '$.b') -- JSON_EXTRACT with 3
SELECT deliver_at - created_at $MAIL -- TIMESTAMPDIFF
SELECT AVG(deliver_at) $MAIL -- a date as a number
SELECT NOW() + INTERVAL '1-30' MONTH_DAY -- the unit MONTH_DAY
SHOW CREATE VIEW tasks -- 1347
SELECT NOW() + INTERVAL 1.5 DAY -- INTERVAL
SELECT DATE('22-4-16') -- the date '22-4-16'
SELECT id $MAIL AND deliver_at > 'yesterday' -- 1525
SELECT STR_TO_DATE('2022', '%Y') -- complete date
SELECT CONVERT('a' USING latin1) -- latin1
SELECT UPPER(payload) $MAIL -- UPPER of bytes
SELECT CAST(x'ff' AS CHAR) -- UTF-8
SELECT 'aa' REGEXP '(a)\\1' -- REGEXP
SELECT GREATEST(10, '9') -- GREATEST
SELECT consumer IN (1, 'a') $MAIL -- different types
SELECT ROUND(1.5, priority) $MAIL -- number of places
SELECT GROUP_CONCAT(id LIMIT 1) $MAIL -- LIMIT 1
SELECT SUM(priority * 0.1e0) OVER (ORDER BY id ROWS 1 PRECEDING) $MAIL -- moving window
SELECT COUNT(*) OVER (ORDER BY deliver_at RANGE INTERVAL 1 DAY PRECEDING) $MAIL -- RANGE
WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n / 2 FROM r) SELECT * FROM r -- different types
SELECT 1; SELECT 2 -- multiple statements
SET NAMES latin1 -- latin1
SET sql_mode = 'NO_BACKSLASH_ESCAPES' -- NO_BACKSLASH_ESCAPES
SET GLOBAL wait_timeout = 1 -- SET GLOBAL
EXPLAIN FORMAT=JSON SELECT 1 -- EXPLAIN FORMAT
SHOW BINARY LOGS -- SHOW BINARY LOGS
CALL p() -- CALL
DELETE FROM tasks -- 1290
CREATE TABLE t (a INT) -- 1290
WITH a AS (SELECT 1) DELETE FROM tasks -- DELETE

# These fail in MySQL too.
SELECT 9223372036854775807 + shard FROM queues -- 1690
SELECT 1e308 * 10 -- 1690
SELECT (SELECT name FROM queues) -- 1242
SELECT 1 IN (SELECT 1, 2) -- 1241
SELECT 1 UNION SELECT 1, 2 -- 1222
SELECT nothing FROM queues -- 1054
SELECT shard s FROM queues WHERE s = 1 -- 1054
SELECT name FROM queues ORDER BY 2 -- 1054
SELECT name FROM queues, `groups` -- 1052
SELECT 1 FROM queues, queues -- 1066
SELECT 1 FROM queues WHERE COUNT(*) > 1 -- aggregate
SELECT @@nothing -- 1193
SELECT JSON_CONTAINS(metadata, 'Ann') $MAIL -- 3141
SELECT RANK() OVER w FROM queues WINDOW w AS (ORDER BY RANK() OVER w) -- 3579
SET z4_stale = 5 -- 1231
SET version = 'x' -- 1238
USE nothing -- 1049
DESCRIBE z4.nothing -- 1146
SELECT 'open -- 1064

# MySQL accepts these, so they are no syntax errors.
SELECT CHAR(ABS(65) USING utf8mb4) -- support CHAR(
SELECT name FROM queues LOCK IN SHARE MODE -- is read-only
SELECT INTERVAL(2, 1, 3) -- the function INTERVAL
SELECT 'a' SOUNDS LIKE 'b' -- support SOUNDS LIKE
SELECT GET_FORMAT(DATE, 'ISO') -- the function GET_FORMAT
SELECT WEIGHT_STRING('a' AS CHAR(2)) -- the function WEIGHT_STRING
SELECT name FROM queues INTO OUTFILE 'x' -- 1235
SELECT name FROM queues LIMIT 1 INTO @x -- 1235
SELECT CAST(name AS CHAR CHARACTER SET latin1) FROM queues -- 1235
SELECT CAST(name AS CHAR(3) CHARSET latin1) FROM queues -- 1235
SELECT JSON_VALUE('{}', '$.a' DEFAULT 1 ON EMPTY) -- 1235
SELECT NTH_VALUE(name, 1) FROM FIRST OVER () FROM queues -- 1235
# But this one is.
SELECT NOW() + INTERVAL (MOD(1, 2)) DAY, FROM FROM -- 1064

# Nothing of SQLite can be reached.
SELECT * FROM sqlite_schema -- 1146
SELECT * FROM pragma_table_info('x') -- 1235
SELECT load_extension('x') -- LOAD_EXTENSION
SELECT _add_int(1, 2) -- 1235
SELECT rowid FROM queues -- 1054
PRAGMA temp_store -- 1064
ATTACH 'x' AS y -- 1064
