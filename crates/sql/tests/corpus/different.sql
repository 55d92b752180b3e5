# The differences from MySQL that are allowed. After each statement: our answer, and the reason.
SELECT CONCAT('900719925474099', shard) = 9007199254740992 FROM queues WHERE name = 'idle' -- 0: we compare all digits of a text with an integer. MySQL compares doubles, and so finds other ids too.
SELECT CAST('[123456789012345678901234]' AS JSON) -- [123456789012345678901234]: an integer keeps its digits. MySQL rounds one of more than 64 bits.
SELECT JSON_LENGTH(consumer) FROM tasks WHERE id = 't03' -- NULL: '5abc' is not JSON. MySQL fails the whole statement.
SELECT JSON_OBJECTAGG(consumer, 1) FROM tasks WHERE id IN ('t00', 't01') -- {"10": 1}: we skip a row without a name. MySQL fails.
SELECT JSON_EXTRACT('{"a-b":1}', '$.a-b') -- 1: MySQL wants quotes around such a name.
SELECT j FROM (SELECT CAST('[2]' AS JSON) j UNION ALL SELECT CAST('[1, 1]' AS JSON)) t ORDER BY j -- [1, 1]: arrays sort as they compare. MySQL sorts them by their length.
SELECT COUNT(*) FROM (SELECT CAST('1' AS JSON) UNION SELECT CAST('1.0' AS JSON)) t -- 2: a UNION compares JSON by its text.
SELECT JSON_TYPE(CAST(1.5 AS JSON)) -- DOUBLE: our JSON has only the types of its text. MySQL also has decimals and dates in it.
SELECT DATE(CONCAT('16.04.202', shard)) FROM queues WHERE name = 'sms' -- NULL: we read only the usual forms of dates. MySQL makes 2016-04-20 of this.
SELECT DATE('2022-04-16T01:00:00+0200'), HOUR('2022-04-16T01:00:00+02:00') -- 2022-04-15: we read every offset of ISO 8601, and everywhere.
SELECT CONVERT_TZ('2050-07-01', 'UTC', 'Europe/Berlin') -- 2050-07-01 02:00:00: summer time goes on. MySQL's tables end in 2037.
SELECT TIME(deliver_at) > '12:00:00' FROM tasks WHERE id = 't04' -- 0: we compare times. Here MySQL compares texts.
SELECT 'a' = 'a ' -- 0: keys that differ in a space at the end are different keys in z4. MySQL's utf8mb4_0900_bin agrees.
SELECT '😀' = '😁' COLLATE utf8mb4_general_ci -- 0: MySQL's older collations take all emojis for the same.
SELECT LOWER('ẞ') -- ß: we know all letters of Unicode. MySQL has older tables for utf8mb4_bin.
SELECT CAST(1 AS UNSIGNED) - 2 -- -1: all our integers are signed. MySQL fails.
SELECT PI() -- 3.141592653589793: a double always shows the digits that it needs. MySQL fixes their number for some functions.
SELECT SUM(priority / 3) $ALL GROUP BY state ORDER BY state -- 4.3333: we round the sum. MySQL rounds each step if its plan has a temporary table.
SELECT x * 3 FROM (SELECT 1 / shard x FROM queues WHERE shard = 3) t -- 0.9999: a column of a subquery has the digits that it shows. In MySQL that depends on the plan.
SELECT (SELECT 2 / 3) * 3 -- 2.0001: the same reason.
SELECT LENGTH(GROUP_CONCAT(SPACE(500000))) FROM queues -- 2000003: we never cut a result short. One that is too long is an error.
SELECT COUNT(*) FROM QUEUES -- 4: names of tables ignore case, as in MySQL on Windows and macOS.
SELECT COUNT(*) FROM information_schema.schemata WHERE 'INFORMATION_SCHEMA' = schema_name -- 1: the same reason.
