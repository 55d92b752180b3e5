# Statements whose answers equal MySQL's, one a line. After a change, run `cargo xtask e2e sql-corpus`.
# $MAIL, $ALL and $APRIL stand for the bounds that a query on tasks needs: see `expand` in ../sql/fixture.rs.

# Filters
SELECT id $ALL AND (priority = 1)
SELECT id $ALL AND (priority <> 1)
SELECT id $ALL AND (priority != 2 AND failures < 2)
SELECT id $ALL AND (priority >= 2 OR state = 'dead')
SELECT id $ALL AND (NOT priority > 1)
SELECT id $ALL AND (!deliveries)
SELECT id $ALL AND (deliveries && failures)
SELECT id $ALL AND (deliveries || failures)
SELECT id $ALL AND (deliveries XOR failures = 1)
SELECT id $ALL AND (priority BETWEEN 1 AND 2)
SELECT id $ALL AND (priority NOT BETWEEN 1 AND 2)
SELECT id $ALL AND (priority IN (0, 4))
SELECT id $ALL AND (priority NOT IN (0, 4))
SELECT id $ALL AND (priority > 1.5)
SELECT id $ALL AND (priority = 1e0)
SELECT id $ALL AND (priority IN (1, 2.0))
SELECT id $ALL AND (state = "due")
SELECT id $ALL AND (state IN ('due', 'dead'))
SELECT id $ALL AND (state > 'dead')
SELECT id $ALL AND (deliveries)
SELECT id $ALL AND (priority % 2 = 0)
SELECT id $ALL AND (priority & 4)
SELECT id $ALL AND (deliveries / 2 > 1)
SELECT id $ALL AND (TRUE)
SELECT id $ALL AND (queue <> 'sms')
SELECT id $ALL AND (queue = 'sms')
SELECT id $ALL AND (id = 't04')
SELECT id $ALL AND (task_key = 'k4')
SELECT id $ALL AND (namespace = queue)
SELECT id $ALL AND (payload = 'plain')
SELECT id $ALL AND (payload LIKE '%"n"%')
SELECT id $ALL AND (LENGTH(payload) = 0)

# NULL
SELECT id $ALL AND (consumer IS NULL)
SELECT id $ALL AND (consumer IS NOT NULL)
SELECT id $ALL AND (consumer = NULL)
SELECT id $ALL AND (consumer <=> NULL)
SELECT id $ALL AND (NOT consumer <=> '9')
SELECT id $ALL AND (max_attempts NOT IN (1, NULL))
SELECT id $ALL AND (max_attempts IN (1, NULL))
SELECT id $ALL AND (max_attempts > 5 IS NOT TRUE)
SELECT id $ALL AND (max_attempts > 5 IS FALSE)
SELECT id $ALL AND (max_attempts > 5 IS UNKNOWN)
SELECT id $ALL AND (max_attempts NOT BETWEEN NULL AND 9)
SELECT id $ALL AND (ISNULL(lease_until))
SELECT id $ALL AND (COALESCE(last_error, '') = '')
SELECT id $ALL AND (NOT (max_attempts > 3 AND consumer = '9'))
SELECT id $ALL AND (deliver_at > NULL)
SELECT id $ALL AND (queue = NULL)
SELECT id $ALL AND (max_attempts <=> 3)

# Numbers as strings
SELECT id $ALL AND (consumer = 10)
SELECT id $ALL AND (consumer > 9)
SELECT id $ALL AND (consumer > '9')
SELECT id $ALL AND (consumer = 0)
SELECT id $ALL AND (consumer = 5)
SELECT id $ALL AND (consumer = 1.5)
SELECT id $ALL AND (consumer)
SELECT id $ALL AND (NOT consumer)
SELECT id $ALL AND (priority = '1')
SELECT id $ALL AND (priority = '1abc')
SELECT id $ALL AND (priority < '1.5')
SELECT id $ALL AND (priority IN ('1', '2'))
SELECT id $ALL AND (consumer IN (9, 10))
SELECT id $ALL AND (consumer BETWEEN 2 AND 9)
SELECT id $ALL AND (consumer > priority)
SELECT id $ALL AND (priority LIKE '1%')
SELECT id $ALL AND (queue = 0)

# Collation and patterns
SELECT id $ALL AND (consumer = 'w1')
SELECT id $ALL AND (consumer LIKE 'w%')
SELECT id $ALL AND (LOWER(consumer) = 'w1')
SELECT id $ALL AND (task_group < 'a')
SELECT id $ALL AND (BINARY task_group = 'Acme')
SELECT id $ALL AND (task_group = 'acme' COLLATE utf8mb4_bin)
SELECT id $ALL AND (last_error LIKE '%\%%')
SELECT id $ALL AND (last_error LIKE 'a\_b%')
SELECT id $ALL AND (last_error LIKE '%|%%' ESCAPE '|')
SELECT id $ALL AND (last_error LIKE 'Gr__e _')
SELECT id $ALL AND (last_error LIKE '%\\\\%')
SELECT id $ALL AND (last_error NOT LIKE '%e%')
SELECT id $ALL AND (last_error LIKE '')
SELECT id $ALL AND (last_error = 'it''s a\\b')
SELECT id $ALL AND (last_error = 'it\'s a\\b')
SELECT id $ALL AND (last_error > 'Grz')
SELECT id $ALL AND (consumer REGEXP '^[0-9]+$')
SELECT id $ALL AND (consumer NOT REGEXP 'w')
SELECT id $ALL AND (consumer RLIKE '\\d\\.\\d')
SELECT id $ALL AND (consumer REGEXP '(?i)^w')
SELECT id $ALL AND (state REGEXP '^(due|dead)$')
SELECT id $ALL AND (last_error REGEXP '^Gr..e')
SELECT id $ALL AND (consumer REGEXP '[[:alpha:]]{2,}')

# Filters on dates
SELECT id $ALL AND (deliver_at = '2022-04-16')
SELECT id $ALL AND (deliver_at > '2022-04-17')
SELECT id $ALL AND (deliver_at <= '2022-04-16 06:03')
SELECT id $ALL AND (deliver_at < '2022-4-16 6:2:2.5')
SELECT id $ALL AND (deliver_at <= '2022-04-16T06:02:02.5')
SELECT id $ALL AND (deliver_at >= 20220418)
SELECT id $ALL AND (deliver_at < 20220416120000)
SELECT id $ALL AND (deliver_at < NOW())
SELECT id $ALL AND (deliver_at > NOW() - INTERVAL 2 HOUR)
SELECT id $ALL AND (deliver_at IN ('2022-04-16', '2022-04-17'))
SELECT id $ALL AND (deliver_at <> '2022-04-16')
SELECT id $ALL AND (DATE(deliver_at) = '2022-04-17')
SELECT id $ALL AND (DATE(deliver_at) = CURDATE())
SELECT id $ALL AND (DATE(deliver_at) = deliver_at)
SELECT id $ALL AND (created_at < DATE '2022-01-01')
SELECT id $ALL AND (created_at > TIMESTAMP '2022-04-01 10:00:00')
SELECT id $ALL AND (lease_until > deliver_at)
SELECT id $ALL AND (deliver_at LIKE '2022-04-17%')
SELECT id $ALL AND (TIME(deliver_at) > '12:00:01')
SELECT id $ALL AND (HOUR(deliver_at) BETWEEN 3 AND 9)
SELECT id $ALL AND (deliver_at < '2022-04-16T12:00:00Z')
SELECT id $ALL AND (deliver_at > '1960-01-01')

# Filters on JSON
SELECT id $ALL AND (JSON_EXTRACT(metadata, '$.user_id') = 'newuser@example.com')
SELECT id $ALL AND (metadata->'$.user_id' = 'Ann')
SELECT id $ALL AND ('Ann' = metadata->'$.user_id')
SELECT id $ALL AND (metadata->'$.user_id' <> 'Ann')
SELECT id $ALL AND (metadata->>'$.user_id' = 'zoë')
SELECT id $ALL AND (metadata->>'$.user_id' = 'say "hi"')
SELECT id $ALL AND (metadata->'$.n' > 50)
SELECT id $ALL AND (metadata->>'$.n' > 50)
SELECT id $ALL AND (metadata->>'$.n' > '50')
SELECT id $ALL AND (metadata->'$.n' = '9')
SELECT id $ALL AND (metadata->'$.n' = 9)
SELECT id $ALL AND (metadata->>'$.n' IN ('9', '18'))
SELECT id $ALL AND (metadata->>'$.n' BETWEEN 10 AND 99)
SELECT id $ALL AND (metadata->'$.n' IS NULL)
SELECT id $ALL AND (metadata->>'$."a b"' = '1')
SELECT id $ALL AND (metadata->>'$.user_id' LIKE '%.com')
SELECT id $ALL AND (metadata->'$.user_id' LIKE '"A%')
SELECT id $ALL AND (metadata = '{}')
SELECT id $ALL AND (metadata LIKE '%Ann%')
SELECT id $ALL AND (JSON_CONTAINS(metadata, '"Ann"', '$.user_id'))
SELECT id $ALL AND (JSON_CONTAINS(metadata, '{"a b": "1"}'))
SELECT id $ALL AND (JSON_CONTAINS_PATH(metadata, 'one', '$.x', '$.n'))
SELECT id $ALL AND (JSON_VALID(payload))
SELECT id $ALL AND (payload->'$.n' > 8)
SELECT id $ALL AND (payload->'$.ok' = TRUE)
SELECT id $ALL AND (metadata->>'$.n' + 1 = 10)

# JSON
SELECT id, metadata $MAIL
SELECT id, metadata->'$.user_id' $MAIL
SELECT id, metadata->>'$.user_id' $MAIL
SELECT id, metadata->'$.*' $MAIL
SELECT id, metadata->'$' $MAIL
SELECT id, metadata->'$.none' $MAIL
SELECT id, payload->'$.a' $MAIL
SELECT id, payload->'$.a[2].b' $MAIL
SELECT id, payload->>'$.a[2].b' $MAIL
SELECT id, payload->'$.a[*]' $MAIL
SELECT id, payload->'$[1]' $MAIL
SELECT id, payload->>'$.s' $MAIL
SELECT id, payload->'$.n' * 2 $MAIL
SELECT id, JSON_KEYS(metadata) $MAIL
SELECT id, JSON_LENGTH(metadata) $MAIL
SELECT id, JSON_LENGTH(payload, '$.a') $MAIL
SELECT id, JSON_TYPE(payload->'$.n') $MAIL
SELECT id, JSON_VALUE(metadata, '$.user_id') $MAIL
SELECT id, JSON_QUOTE(consumer) $MAIL
SELECT id, JSON_OBJECT('p', priority, 'c', consumer, 'at', deliver_at) $MAIL
SELECT id, JSON_ARRAY(id, 1.50, NULL, metadata->'$.n') $MAIL
SELECT id, CAST(metadata->>'$.n' AS SIGNED) $MAIL
SELECT id, CONCAT(metadata->'$.n', '!') $MAIL
SELECT id, COALESCE(metadata->>'$.n', 'none') $MAIL
SELECT id, JSON_UNQUOTE(last_error) $MAIL
SELECT id, JSON_CONTAINS_PATH(metadata, 'all', '$.n', '$.x') $MAIL

# Arithmetic and types
SELECT id, priority + max_attempts $MAIL
SELECT id, priority - 10 $MAIL
SELECT id, -priority $MAIL
SELECT id, priority * 1.50 $MAIL
SELECT id, priority / 3 $MAIL
SELECT id, priority / failures $MAIL
SELECT id, priority / 7 * 100 $MAIL
SELECT id, 100.0 * failures / deliveries $MAIL
SELECT id, priority / 3 / 7 $MAIL
SELECT id, max_attempts DIV 4 * 4 $MAIL
SELECT id, max_attempts MOD 4 $MAIL
SELECT id, MOD(-max_attempts, 2.5) $MAIL
SELECT id, consumer + 1 $MAIL
SELECT id, consumer / 4 $MAIL
SELECT id, ROUND(max_attempts / 7, 2) $MAIL
SELECT id, ROUND(max_attempts / 7, 7) $MAIL
SELECT id, ROUND(max_attempts, -1) $MAIL
SELECT id, TRUNCATE(max_attempts / 7, 1) $MAIL
SELECT id, FLOOR(-priority / 3) $MAIL
SELECT id, CEIL(priority / 3) $MAIL
SELECT id, ABS(priority - 2.5) $MAIL
SELECT id, SIGN(priority - 1) $MAIL
SELECT id, SQRT(priority) $MAIL
SELECT id, POW(priority, 2) $MAIL
SELECT id, LN(priority) $MAIL
SELECT id, GREATEST(priority, max_attempts) $MAIL
SELECT id, LEAST(priority, 1.5) $MAIL
SELECT id, IF(failures, 'yes', 0) $MAIL
SELECT id, IF(deliveries, failures / deliveries, 0) * 100 $MAIL
SELECT id, IFNULL(max_attempts, 0.5) $MAIL
SELECT id, IFNULL(lease_until, 'never') $MAIL
SELECT id, COALESCE(lease_until, deliver_at) $MAIL
SELECT id, NULLIF(priority, 0) $MAIL
SELECT id, CASE state WHEN 'due' THEN 1 WHEN 'dead' THEN 2.5 END $MAIL
SELECT id, CASE WHEN priority > 1 THEN 'high' ELSE consumer END $MAIL
SELECT id, CAST(consumer AS SIGNED) $MAIL
SELECT id, CAST(consumer AS DECIMAL(5, 2)) $MAIL
SELECT id, CAST(priority / 3 AS CHAR) $MAIL
SELECT id, CONVERT(priority, CHAR) $MAIL
SELECT id, CONVERT(payload USING utf8mb4) $MAIL
SELECT id, FIELD(state, 'dead', 'due') $MAIL
SELECT id, priority << 2 | 1 $MAIL

# Text
SELECT id, CONCAT(state, '-', consumer) $MAIL
SELECT id, CONCAT_WS('/', last_error, consumer, priority) $MAIL
SELECT id, LENGTH(last_error), CHAR_LENGTH(last_error) $MAIL
SELECT id, UPPER(last_error), LCASE(last_error) $MAIL
SELECT id, SUBSTRING(last_error, 3, 3) $MAIL
SELECT id, SUBSTR(last_error, -2) $MAIL
SELECT id, SUBSTRING(state FROM 2 FOR priority) $MAIL
SELECT id, LEFT(last_error, 4), RIGHT(last_error, 1) $MAIL
SELECT id, LEFT(payload, 5) $MAIL
SELECT id, LOCATE('e', last_error), INSTR(state, 'e') $MAIL
SELECT id, POSITION('a' IN state) $MAIL
SELECT id, REPLACE(last_error, 'e', 'EE') $MAIL
SELECT id, REVERSE(last_error) $MAIL
SELECT id, LPAD(priority, 3, '0'), RPAD(state, 4, '.') $MAIL
SELECT id, TRIM(BOTH 'd' FROM state) $MAIL
SELECT id, TRIM(LEADING 'd' FROM state) $MAIL
SELECT id, SUBSTRING_INDEX(metadata->>'$.user_id', '@', -1) $MAIL
SELECT id, HEX(last_error), HEX(max_attempts) $MAIL
SELECT id, REPEAT('*', priority) $MAIL
SELECT id, STRCMP(state, 'due') $MAIL
SELECT id, FIND_IN_SET('c', last_error) $MAIL
SELECT id, ASCII(last_error) $MAIL

# Dates
SELECT id, deliver_at, lease_until $MAIL
SELECT id, DATE(created_at), TIME(created_at) $MAIL
SELECT id, YEAR(created_at), QUARTER(created_at), MONTH(created_at), DAY(created_at) $MAIL
SELECT id, HOUR(created_at), MINUTE(created_at), SECOND(created_at), MICROSECOND(created_at) $MAIL
SELECT id, DAYOFWEEK(created_at), WEEKDAY(created_at), DAYOFYEAR(created_at) $MAIL
SELECT id, DAYNAME(created_at), MONTHNAME(created_at) $MAIL
SELECT id, WEEK(created_at), YEARWEEK(created_at), WEEKOFYEAR(created_at) $MAIL
SELECT id, LAST_DAY(created_at) $MAIL
SELECT id, TO_DAYS(created_at) $MAIL
SELECT id, EXTRACT(MONTH FROM created_at), EXTRACT(HOUR FROM created_at) $MAIL
SELECT id, DATE_FORMAT(created_at, '%Y-%m-%d %H:%i:%s.%f') $MAIL
SELECT id, DATE_FORMAT(created_at, '%a %b %c %D %e %h %j %k %l %M %p %r %T %W %w %y %% %q') $MAIL
SELECT id, DATE_FORMAT(created_at, '%U %u %V %v %X %x') $MAIL
SELECT id, UNIX_TIMESTAMP(deliver_at) $MAIL
SELECT id, UNIX_TIMESTAMP(deliver_at) DIV 300 * 300 $MAIL
SELECT id, FROM_UNIXTIME(FLOOR(UNIX_TIMESTAMP(deliver_at) / 3600) * 3600) $MAIL
SELECT id, FROM_UNIXTIME(UNIX_TIMESTAMP(created_at)) $MAIL
SELECT id, created_at + INTERVAL priority MONTH $MAIL
SELECT id, DATE_SUB(created_at, INTERVAL 90 MINUTE) $MAIL
SELECT id, DATE(created_at) + INTERVAL 1 WEEK $MAIL
SELECT id, DATE(created_at) + INTERVAL 1 HOUR $MAIL
SELECT id, ADDDATE(created_at, 3) $MAIL
SELECT id, created_at + INTERVAL 1.5 SECOND $MAIL
SELECT id, DATEDIFF(deliver_at, created_at) $MAIL
SELECT id, TIMESTAMPDIFF(SECOND, deliver_at, NOW()) $MAIL
SELECT id, TIMESTAMPDIFF(MONTH, created_at, deliver_at) $MAIL
SELECT id, TIMESTAMPADD(QUARTER, -1, created_at) $MAIL
SELECT id, TIMEDIFF(deliver_at, created_at) $MAIL
SELECT id, TIME_TO_SEC(TIMEDIFF(deliver_at, NOW())) $MAIL
SELECT id, SEC_TO_TIME(max_attempts * 9999) $MAIL
SELECT id, CONVERT_TZ(deliver_at, '+00:00', '-05:30') $MAIL
SELECT id, CAST(deliver_at AS DATETIME), CAST(deliver_at AS DATE), CAST(deliver_at AS TIME) $MAIL
SELECT id, CONCAT(deliver_at, '') $MAIL
SELECT id, STR_TO_DATE(DATE_FORMAT(created_at, '%Y-%m-%d %H'), '%Y-%m-%d %H') $MAIL
SELECT id, STR_TO_DATE(CONCAT(YEARWEEK(created_at), ' Sunday'), '%X%V %W') $MAIL
SELECT id, STR_TO_DATE(CONCAT(YEARWEEK(created_at, 3), ' Monday'), '%x%v %W') $MAIL
SELECT id, MAKEDATE(YEAR(created_at), 60) $MAIL
SELECT id, GREATEST(deliver_at, NOW()) $MAIL

# Constants, and how operators bind
SELECT 7 / 2, 1 / 0, 5 % 0, 5 DIV 0
SELECT 1 / 3 * 3
SELECT 0.1 + 0.2 = 0.3, 0.1e0 + 0.2e0 = 0.3e0
SELECT .5 + 1., 1e3, 1E-2
SELECT 1 / 3 = 0.3333, 1 / 3 * 3 = 1
SELECT -7 DIV 2, -7 % 2
SELECT ROUND(2.5), ROUND(-2.5), ROUND(2.5e0)
SELECT 9223372036854775807, -9223372036854775808, 18446744073709551615
SELECT CONCAT(1e15), CONCAT(1e14), CONCAT(1e-15), CONCAT(1.5e-16), CONCAT(123456789012345678e0)
SELECT 1 = '1', 'abc' = 0, '10' > 9, '10' > '9'
SELECT 2 * 3 ^ 1, 1 << 2 + 1, 6 & 1 << 1, 1 | 2 & 4
SELECT NOT 1 = 2, !1 = 2, !0 + 1
SELECT 1 OR 1 XOR 1, 1 XOR 1 AND 0, 1 || 0 && 0
SELECT 0 = 2 IN (3), 0 = 5 BETWEEN 1 AND 2, 0 = 'a' LIKE 'b'
SELECT 'a' LIKE 'b' = 0, 1 IN (2) = 0, 1 = NULL IS NULL, NULL IS NULL = 1
SELECT 3 > 2 > 1
SELECT 1--1, - - 1
SELECT 2 IS TRUE, 2 = TRUE, 2 <=> TRUE, 0.1 IS TRUE
SELECT 'a' 'b' AS joined, "x""y" AS quoted
SELECT HEX('\0\b\n\r\t\Z\\\%\_\q\a\f') AS escapes
SELECT x'41', 0x4142, _utf8mb4'é' AS e
SELECT 1 /* one */ + 1 AS two
SELECT 1 /*!50000 + 1 */ AS two
SELECT 1 AS 'a b', 2 `c`, 3 d, 4 AS "e"
SELECT count( * ), 'é', 1  +  2 FROM DUAL
SELECT NOW(), NOW(3), CURDATE(), CURTIME(), UTC_TIMESTAMP, CURRENT_TIMESTAMP, UNIX_TIMESTAMP()
SELECT '2024-01-31' + INTERVAL 1 MONTH, '2024-02-29' - INTERVAL 1 YEAR
SELECT INTERVAL 1 DAY + '2022-12-31 10:00:00'
SELECT DATE('2022-02-30'), DATE('soon'), DATE('9999-12-31') + INTERVAL 1 DAY
SELECT STR_TO_DATE('16 April 2022', '%d %M %Y'), STR_TO_DATE('x', '%Y-%m-%d')
SELECT TIME_FORMAT('-30:15:00', '%H:%i')
SELECT CAST(1000 AS DECIMAL(4, 2)), CAST(1.5 AS SIGNED), CAST('1.5' AS SIGNED)
SELECT TRIM('  a '), LTRIM(' a'), RTRIM('a ')
SELECT JSON_CONTAINS('[1, 2, 3]', '[3, 1]'), JSON_CONTAINS('[1]', '1.0'), JSON_CONTAINS('1', '[1]')
SELECT JSON_VALID('[1,]'), JSON_VALID('01'), JSON_VALID(' {"a" : [ ] } ')
SELECT UNHEX('4D7'), UNHEX('zz')
SELECT @nothing

# Weeks at the turn of the year, in all modes
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 0) * TO_DAYS(day)), SUM(YEARWEEK(day, 0)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 1) * TO_DAYS(day)), SUM(YEARWEEK(day, 1)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 2) * TO_DAYS(day)), SUM(YEARWEEK(day, 2)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 3) * TO_DAYS(day)), SUM(YEARWEEK(day, 3)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 4) * TO_DAYS(day)), SUM(YEARWEEK(day, 4)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 5) * TO_DAYS(day)), SUM(YEARWEEK(day, 5)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 6) * TO_DAYS(day)), SUM(YEARWEEK(day, 6)) FROM d
WITH RECURSIVE d(day) AS (SELECT DATE '2015-12-25' UNION ALL SELECT day + INTERVAL IF(DAY(day) = 9, 349, 1) DAY FROM d WHERE day < '2026-01-01') SELECT SUM(WEEK(day, 7) * TO_DAYS(day)), SUM(YEARWEEK(day, 7)) FROM d

# Aggregates
SELECT queue, COUNT(*), COUNT(consumer) $ALL GROUP BY queue
SELECT queue, COUNT(DISTINCT task_group) $ALL GROUP BY queue
SELECT queue, COUNT(DISTINCT state, task_group) $ALL GROUP BY queue
SELECT queue, SUM(priority), AVG(priority) $ALL GROUP BY queue
SELECT queue, AVG(max_attempts) * 1000 $ALL GROUP BY queue
SELECT queue, SUM(DISTINCT priority), AVG(DISTINCT priority) $ALL GROUP BY queue
SELECT queue, SUM(state = 'dead') / COUNT(*) $ALL GROUP BY queue
SELECT queue, ROUND(100 * SUM(failures) / SUM(deliveries), 1) $ALL GROUP BY queue
SELECT queue, SUM(priority * 0.1), AVG(priority * 0.1) $ALL GROUP BY queue
SELECT queue, SUM(consumer), AVG(consumer) $ALL GROUP BY queue
SELECT queue, MIN(consumer), MAX(consumer) $ALL GROUP BY queue
SELECT queue, MIN(deliver_at), MAX(lease_until) $ALL GROUP BY queue
SELECT queue, MIN(deliver_at) = '2022-04-16' $ALL GROUP BY queue
SELECT queue, MAX(priority - 2.5), MIN(priority / -3) $ALL GROUP BY queue
SELECT queue, SUM(metadata->>'$.n') $ALL GROUP BY queue
SELECT queue, SUM(9223372036854775807) $ALL GROUP BY queue
SELECT queue, AVG(TIMESTAMPDIFF(SECOND, created_at, deliver_at)) $ALL GROUP BY queue
SELECT queue, GROUP_CONCAT(id ORDER BY id DESC) $ALL GROUP BY queue
SELECT queue, GROUP_CONCAT(last_error ORDER BY id SEPARATOR ' | ') $ALL GROUP BY queue
SELECT queue, GROUP_CONCAT(DISTINCT last_error ORDER BY last_error SEPARATOR '+') $ALL GROUP BY queue
SELECT queue, GROUP_CONCAT(max_attempts ORDER BY 1) $ALL GROUP BY queue
SELECT queue, GROUP_CONCAT(id, ':', consumer ORDER BY deliver_at) $ALL GROUP BY queue
SELECT queue, COUNT(CASE WHEN failures > 0 THEN 1 END) $ALL GROUP BY queue

# Grouping, sorting and limits
SELECT COUNT(*), SUM(priority), AVG(priority), MAX(id), GROUP_CONCAT(id) $MAIL AND priority > 99
SELECT task_group, COUNT(*) $ALL GROUP BY 1 ORDER BY 1
SELECT DATE(deliver_at) d, COUNT(*) n $ALL GROUP BY d HAVING n > 4 ORDER BY d DESC
SELECT metadata->>'$.user_id' u, COUNT(*) $ALL GROUP BY u ORDER BY 2 DESC, u
SELECT metadata->'$.user_id', COUNT(*) $ALL GROUP BY 1
SELECT state $ALL GROUP BY state HAVING SUM(priority) > 12
SELECT state, SUM(priority) priority $ALL GROUP BY state HAVING priority > 12
SELECT state, SUM(priority) priority $ALL GROUP BY state HAVING MAX(priority) = 4 ORDER BY priority, 1
SELECT priority % 2 AS priority, COUNT(*) $ALL GROUP BY priority
SELECT priority + 1 AS priority $ALL GROUP BY priority HAVING priority > 1
SELECT COUNT(*) $ALL HAVING COUNT(*) > 5
SELECT id, priority * 2 p $ALL HAVING p > 4
SELECT 2 AS c, COUNT(*) $ALL GROUP BY c
SELECT id, -priority AS priority $MAIL ORDER BY priority, id
SELECT id, -priority AS priority $MAIL ORDER BY priority + 0, id
SELECT id, priority p $MAIL ORDER BY -p, id
SELECT id, state $MAIL ORDER BY 1 + 1, id
SELECT DISTINCT task_group $ALL ORDER BY task_group DESC
SELECT DISTINCT priority / 3 $ALL ORDER BY 1
SELECT DISTINCT queue $ALL
SELECT DISTINCT deliver_at $ALL ORDER BY deliver_at LIMIT 3
SELECT deliver_at, COUNT(*) $ALL GROUP BY deliver_at ORDER BY deliver_at DESC LIMIT 3
SELECT id $ALL ORDER BY consumer, id
SELECT id $ALL ORDER BY consumer + 0 DESC, id
SELECT id $ALL ORDER BY deliver_at
SELECT id $ALL ORDER BY deliver_at DESC LIMIT 4
SELECT id $ALL ORDER BY deliver_at LIMIT 9, 3
SELECT id $MAIL ORDER BY deliver_at LIMIT 2 OFFSET 3
SELECT id $MAIL ORDER BY deliver_at LIMIT 6, 18446744073709551615
SELECT id $ALL ORDER BY queue, deliver_at LIMIT 6
SELECT id $MAIL AND (state = 'dead' OR failures = 1) ORDER BY deliver_at LIMIT 3
SELECT id $MAIL AND priority + 0 BETWEEN 2 AND 4 ORDER BY deliver_at LIMIT 2
SELECT id $MAIL AND deliver_at BETWEEN '2022-04-01' AND lease_until ORDER BY deliver_at LIMIT 1
SELECT id $MAIL AND '2022-04-17' BETWEEN created_at + INTERVAL 2 DAY AND deliver_at ORDER BY deliver_at LIMIT 2
SELECT id $MAIL AND '2022-04-10' BETWEEN created_at + INTERVAL 2 DAY AND deliver_at ORDER BY deliver_at LIMIT 2
SELECT id $MAIL AND deliver_at < lease_until ORDER BY deliver_at LIMIT 1
SELECT id $MAIL AND consumer IS NOT NULL ORDER BY deliver_at LIMIT 2
SELECT COUNT(*) $ALL LIMIT 1
SELECT id FROM tasks WHERE 1 = 0
SELECT id FROM tasks LIMIT 0
SELECT SQL_NO_CACHE ID, z4t.State FROM tasks z4t WHERE id = 't01'

# Ways to bound a scan
SELECT id FROM tasks WHERE namespace = 'mail' AND deliver_at BETWEEN '2022-04-16' AND '2022-04-17' AND JSON_EXTRACT(metadata, '$.user_id') = 'newuser@example.com'
SELECT id FROM tasks WHERE id IN ('t01', 'T01', 't02', 'none')
SELECT id FROM tasks WHERE id = 'T01'
SELECT id FROM tasks WHERE id = 't01' AND queue = 'mail'
SELECT id FROM tasks WHERE id = 't00' OR queue = 'mail' AND $APRIL
SELECT id FROM tasks WHERE queue IN ('mail', 'sms') AND task_key IN ('k0', 'k1', 'k3')
SELECT id FROM tasks WHERE queue = 'mail' AND $APRIL OR queue = 'sms' AND deliver_at BETWEEN '2022-04-17' AND '2022-04-18'
SELECT id FROM tasks WHERE queue = 'mail' AND $APRIL OR queue = 'sms' AND $APRIL ORDER BY deliver_at LIMIT 2, 3
SELECT id FROM tasks WHERE queue = 'sms' AND (deliver_at BETWEEN '2022-04-16' AND '2022-04-17' OR deliver_at BETWEEN '2022-04-16 10:00' AND '2022-04-18')
SELECT id FROM tasks WHERE queue IN ('mail', 'sms') AND deliver_at IN ('2022-04-16', '2022-04-16 12:00') ORDER BY deliver_at DESC LIMIT 1
SELECT id FROM tasks WHERE queue = 'none' AND $APRIL

# Keys and the small tables
SELECT `key`, value FROM kv WHERE `key` = 'a'
SELECT `key` FROM kv WHERE `key` LIKE 'a/%' ORDER BY `key` DESC
SELECT `key` FROM kv WHERE `key` LIKE 'a/_'
SELECT `key` FROM kv WHERE `key` LIKE 'a\_%'
SELECT `key` FROM kv WHERE `key` LIKE 'a%b' ORDER BY `key` LIMIT 1
SELECT `key` FROM kv WHERE `key` LIKE 'a%' AND `key` NOT LIKE 'a/%'
SELECT `key` FROM kv WHERE `key` LIKE 'a/%' OR `key` LIKE 'b%'
SELECT `key`, value->'$.v' FROM kv WHERE `key` IN ('a', 'b')
SELECT CHAR_LENGTH(`key`), SUBSTRING_INDEX(`key`, '/', -1) FROM kv WHERE `key` BETWEEN 'a' AND 'b'
SELECT version FROM kv WHERE `key` LIKE 'a%' AND lease = '4611686018427387906'
SELECT name FROM queues WHERE name = 'mail' OR name = 'sms' AND shard = 2
SELECT queue, name FROM `groups` WHERE queue = 'mail' AND name > 'b' OR queue = 'sms' OR queue = 'mail' AND name > 'a'

# Joins and subqueries
SELECT q.name, COUNT(*) FROM queues q JOIN tasks t ON t.queue = q.name WHERE $APRIL GROUP BY q.name
SELECT q.name, COUNT(t.id) FROM queues q LEFT JOIN tasks t ON t.queue = q.name AND $APRIL GROUP BY 1
SELECT q.name, MAX(t.queue) FROM tasks t RIGHT JOIN queues q ON t.queue = q.name AND $APRIL GROUP BY 1
SELECT id, shard FROM tasks, queues WHERE queue = name AND shard = 1 AND $APRIL ORDER BY deliver_at LIMIT 5
SELECT id FROM tasks CROSS JOIN queues WHERE queue = name AND name = 'sms' AND $APRIL
SELECT a.id, b.state FROM tasks a JOIN tasks b USING (id) WHERE a.queue = 'sms' AND a.$APRIL
SELECT a.id, b.id FROM (SELECT * $MAIL) a JOIN (SELECT * $ALL) b ON a.consumer = b.max_attempts
SELECT * FROM (SELECT id, queue $MAIL) t JOIN (SELECT name, queue FROM `groups`) g USING (queue)
SELECT * FROM (SELECT name g, queue FROM `groups`) g RIGHT JOIN (SELECT shard, name queue FROM queues) q USING (queue)
SELECT q.name, g.name, t.id FROM queues q JOIN `groups` g ON g.queue = q.name LEFT JOIN tasks t ON t.queue = g.queue AND t.task_group = g.name AND $APRIL
SELECT a.name, b.name, g.name FROM queues a LEFT JOIN (queues b JOIN `groups` g ON g.queue = b.name) ON a.shard = b.shard
SELECT a.name, g.name, b.name FROM queues a JOIN `groups` g ON g.queue = a.name RIGHT JOIN queues b ON a.shard = b.shard
SELECT COUNT(*) FROM queues a, `groups` g RIGHT JOIN queues b ON g.queue = b.name
SELECT name, c.* FROM queues LEFT JOIN (SELECT 1 one, 'x' x) c ON shard = one
SELECT name FROM queues LEFT JOIN tasks ON queue = name AND $APRIL WHERE id IS NULL
SELECT name, (SELECT COUNT(*) FROM tasks WHERE queue = name AND $APRIL) n FROM queues
SELECT name, (SELECT id FROM tasks WHERE queue = q.name AND $APRIL ORDER BY deliver_at DESC LIMIT 1) newest FROM queues q
SELECT name FROM queues WHERE EXISTS (SELECT 1 FROM tasks WHERE queue = name AND $APRIL AND priority = 0)
SELECT name FROM queues WHERE NOT EXISTS (SELECT * FROM tasks WHERE queue = name AND $APRIL)
SELECT id $ALL AND priority > (SELECT AVG(priority) $ALL)
SELECT id $ALL AND priority IN (SELECT shard FROM queues)
SELECT id $ALL AND priority NOT IN (SELECT waiting FROM queues)
SELECT id $ALL AND max_attempts IN (SELECT consumer $ALL)
SELECT id $ALL AND deliver_at = (SELECT MAX(deliver_at) $MAIL)
SELECT (SELECT name FROM queues WHERE shard = 9)
SELECT MAX(n), AVG(n) FROM (SELECT COUNT(*) n $ALL GROUP BY state) c
SELECT id FROM (SELECT id, priority $ALL ORDER BY deliver_at LIMIT 6) t WHERE priority > 1

# Windows
SELECT id, ROW_NUMBER() OVER (ORDER BY deliver_at DESC) $MAIL
SELECT id, RANK() OVER (ORDER BY priority), DENSE_RANK() OVER (ORDER BY priority) $MAIL
SELECT id, ROW_NUMBER() OVER (PARTITION BY state ORDER BY id) $MAIL
SELECT id, NTILE(3) OVER (ORDER BY id) $MAIL
SELECT id, ROUND(PERCENT_RANK() OVER (ORDER BY priority), 6), CUME_DIST() OVER (ORDER BY priority) $MAIL
SELECT id, LAG(deliver_at) OVER (ORDER BY id) $MAIL
SELECT id, LEAD(consumer, 2) OVER (ORDER BY id) $MAIL
SELECT id, TIMESTAMPDIFF(MINUTE, LAG(deliver_at) OVER (ORDER BY deliver_at), deliver_at) $MAIL
SELECT id, FIRST_VALUE(id) OVER (PARTITION BY state ORDER BY id), LAST_VALUE(id) OVER (ORDER BY id) $MAIL
SELECT id, NTH_VALUE(id, 2) OVER (ORDER BY id) $MAIL
SELECT id, SUM(priority) OVER (ORDER BY priority) $MAIL
SELECT id, AVG(max_attempts) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) $MAIL
SELECT id, SUM(max_attempts) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 PRECEDING) $MAIL
SELECT id, COUNT(*) OVER (ORDER BY priority RANGE 1 PRECEDING) $MAIL
SELECT id, priority / SUM(priority) OVER () $MAIL
SELECT id, MAX(consumer) OVER (PARTITION BY state) $MAIL
SELECT id, SUM(metadata->>'$.n') OVER (ORDER BY id ROWS 1 PRECEDING) $MAIL

# WITH, UNION and windows over groups
SELECT state, COUNT(*) / SUM(COUNT(*)) OVER () $ALL GROUP BY state
SELECT id, RANK() OVER w r $MAIL WINDOW w AS (ORDER BY priority) ORDER BY r, id
SELECT id, COUNT(*) OVER () $MAIL ORDER BY deliver_at LIMIT 2
WITH r AS (SELECT id, ROW_NUMBER() OVER (PARTITION BY queue ORDER BY deliver_at) n $ALL) SELECT id FROM r WHERE n = 2
WITH t AS (SELECT * FROM tasks) SELECT id FROM t WHERE queue = 'sms' AND $APRIL
WITH t AS (SELECT id, priority $MAIL) SELECT a.id, b.id FROM t a JOIN t b ON a.priority = b.priority + 1
WITH a(x) AS (SELECT shard FROM queues), b AS (SELECT x * 2 y FROM a) SELECT * FROM b
WITH queues AS (SELECT name FROM queues WHERE shard = 1) SELECT * FROM queues
WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < 5) SELECT * FROM r
WITH RECURSIVE r(n) AS (SELECT 1 UNION SELECT n * 2 % 7 FROM r) SELECT * FROM r
WITH RECURSIVE d(day) AS (SELECT DATE '2022-04-15' UNION ALL SELECT day + INTERVAL 1 DAY FROM d WHERE day < '2022-04-19') SELECT day, COUNT(id) FROM d LEFT JOIN tasks ON queue = 'mail' AND deliver_at >= day AND deliver_at < day + INTERVAL 1 DAY GROUP BY day
SELECT state $MAIL UNION SELECT name FROM queues ORDER BY 1
SELECT shard FROM queues UNION ALL SELECT 1.5 ORDER BY shard DESC LIMIT 3
SELECT 1 UNION SELECT '1' UNION SELECT NULL
SELECT 10 n UNION SELECT '9' ORDER BY n
SELECT CURDATE() UNION SELECT NOW()
SELECT name FROM queues EXCEPT SELECT queue $ALL
SELECT priority $ALL INTERSECT SELECT shard FROM queues
SELECT 1 UNION SELECT 2 INTERSECT SELECT 3
SELECT 1 UNION ALL SELECT 1 UNION SELECT 2 UNION ALL SELECT 2
(SELECT id $MAIL ORDER BY deliver_at LIMIT 2) UNION ALL (SELECT id $MAIL ORDER BY deliver_at DESC LIMIT 2)
SELECT id, deliver_at $MAIL UNION ALL SELECT id, deliver_at $ALL ORDER BY deliver_at LIMIT 3, 4

# Places where SQLite has rules of its own
SELECT name FROM queues ORDER BY 'a' IS NOT NULL, name DESC
SELECT COUNT(*) FROM queues GROUP BY shard AND 0
SELECT 0 AND COUNT(*) FROM queues
SELECT (SELECT SUM(q.shard)) s FROM queues q
SELECT shard FROM queues q GROUP BY shard HAVING EXISTS (SELECT 1 FROM queues WHERE shard > q.shard)
SELECT name, (SELECT shard + 1) s FROM queues
SELECT shard, SUM(1), MAX('a'), COUNT(NULL), SUM(NULL) FROM queues GROUP BY shard
SELECT name, SUM(shard) OVER (ORDER BY name ROWS BETWEEN 2 FOLLOWING AND 3 FOLLOWING) FROM queues
SELECT name, COUNT(*) OVER (ORDER BY waiting DESC RANGE BETWEEN 3 PRECEDING AND 5 FOLLOWING) FROM queues
SELECT name, shard, COUNT(*) OVER () FROM queues HAVING shard > 1
SELECT GROUP_CONCAT(''), HEX(GROUP_CONCAT('a\0b')), HEX(CONCAT_WS('\0', 'a\0', '')) FROM queues
SELECT GROUP_CONCAT('') FROM queues WHERE name = 'sms'
SELECT 'a\0b' = 'a\0c', NULL IN (SELECT 1 FROM queues WHERE 0)
SELECT COUNT(DISTINCT (shard - 2) * 0e0) FROM queues WHERE shard > 1
SELECT "a\"b""c''d" AS a, 'a\\' AS b, '\''''  AS c
SELECT shard + 1 value, 2 status, 3 date, name AS `from` FROM queues
SELECT 1e1abc, 2 - +1 * 3, +2 ^ 3 * 2
SELECT UPPER('ǆµÿıſдω'), LOWER('İΣДǄ')
SELECT JSON_EXTRACT('{"a":1,"a":2}', '$.a'), JSON_EXTRACT('{"a":1.50,"b":1E2}', '$.*'), JSON_EXTRACT('[{"a":1}]', '$.a')
SELECT JSON_EXTRACT('[[1,2],[3]]', '$[*][*]'), JSON_EXTRACT('{"a":1}', '$[0].a')
SELECT name, id FROM queues LEFT JOIN tasks ON queue = name AND $APRIL AND FALSE

# How SQLAlchemy reads a member of a JSON column
SELECT CASE JSON_EXTRACT(metadata, '$."n"') WHEN 'null' THEN NULL ELSE JSON_UNQUOTE(JSON_EXTRACT(metadata, '$."n"')) END $MAIL
SELECT CASE JSON_EXTRACT(metadata, '$."n"') WHEN 'null' THEN NULL ELSE JSON_EXTRACT(metadata, '$."n"')+0.0000000000000000000000 END $MAIL
SELECT CASE JSON_EXTRACT('[null]', '$[0]') WHEN 'null' THEN 1 END, CASE JSON_EXTRACT('["null"]', '$[0]') WHEN 'null' THEN 1 END

# Names in information_schema ignore case
SELECT COUNT(*) FROM information_schema.schemata WHERE 'information_schema' = schema_name
SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name LIKE 'inf%schema' AND schema_name NOT IN ('information_schema', 'x')

# Conditions that are rewritten to reach the scan
SELECT id $ALL AND JSON_EXTRACT(metadata, '$.user_id') = 'zoë' AND '0' = JSON_UNQUOTE(JSON_EXTRACT(metadata, '$."a b"'))
SELECT id $ALL AND JSON_UNQUOTE(JSON_EXTRACT(metadata, '$.user_id')) = 'say "hi"' ORDER BY deliver_at DESC LIMIT 1, 2
SELECT id $ALL AND NOT JSON_EXTRACT(metadata, '$.user_id') = 'Ann'
SELECT id $ALL AND (JSON_EXTRACT(metadata, '$.user_id') = 'Ann' OR JSON_EXTRACT(metadata, '$.n') = '18')
SELECT JSON_EXTRACT(metadata, '$.user_id') = 'Ann' AS ann, COUNT(*) $ALL GROUP BY 1
SELECT id FROM (SELECT * $ALL ORDER BY deliver_at LIMIT 6) t WHERE JSON_EXTRACT(metadata, '$.user_id') = 'Ann'
SELECT name, id FROM queues LEFT JOIN tasks ON queue = name AND $APRIL AND JSON_EXTRACT(metadata, '$.n') = '18'
SELECT name, id FROM queues LEFT JOIN tasks ON queue = name AND $APRIL WHERE JSON_EXTRACT(metadata, '$.n') = '18'
SELECT name, id FROM tasks LEFT JOIN queues ON queue = name AND JSON_EXTRACT(metadata, '$.n') = '18' WHERE queue = 'mail' AND $APRIL
SELECT id FROM tasks WHERE queue IN (SELECT name FROM queues) AND (deliver_at BETWEEN '2022-04-16' AND '2022-04-17' OR deliver_at > '2022-04-16 12:00' AND deliver_at < '2022-04-18') AND priority > 0
SELECT id FROM tasks WHERE (deliver_at = '2022-04-16' OR deliver_at BETWEEN '2022-04-17' AND '2022-04-18') AND queue = (SELECT MAX(name) FROM queues) ORDER BY deliver_at DESC LIMIT 2
SELECT id FROM tasks WHERE (queue = 'mail' AND priority > 1 OR queue = 'sms' AND failures = 0) AND $APRIL

# JSON compares and sorts by its type, and then by its value
SELECT JSON_EXTRACT('{"a":9007199254740993}', '$.a') = 9007199254740992, JSON_EXTRACT('{"a":9007199254740993}', '$.a') = 9007199254740993
SELECT JSON_EXTRACT('[18446744073709551615]', '$[0]') = 18446744073709551614, JSON_EXTRACT('[1234567890123456789]', '$[0]') IN (1234567890123456788, 5)
SELECT JSON_CONTAINS('[9007199254740993]', '9007199254740992.0'), CAST(JSON_EXTRACT('[18446744073709551615]', '$[0]') AS UNSIGNED)
SELECT JSON_EXTRACT('{"c":null}', '$.c') = FALSE, JSON_EXTRACT('{"c":false}', '$.c') = FALSE, JSON_EXTRACT('{"c":0}', '$.c') = FALSE, JSON_EXTRACT('{"c":true}', '$.c') = 1
SELECT id $ALL AND JSON_VALID(payload) ORDER BY payload->'$.n' DESC, id
SELECT id, payload->'$.n' = '12', payload->'$.n' = 12.0, payload->'$.n' <=> NULL $MAIL
SELECT MIN(payload->'$.n'), MAX(payload->'$.n'), COUNT(DISTINCT payload->'$.n') $ALL
SELECT id, RANK() OVER (ORDER BY payload->'$.n'), MAX(payload->'$.n') OVER (ORDER BY id) $ALL
SELECT id $ALL AND metadata->'$.n' IN ('0', '18')
SELECT id $ALL AND metadata->'$.n' = metadata->'$."a b"'
SELECT id $ALL AND metadata->'$.user_id' = JSON_EXTRACT('"Ann"', '$')
SELECT id $ALL AND metadata = CAST('{"user_id":"Ann","a b":"1","n":"9"}' AS JSON)
SELECT j FROM (SELECT CAST('true' AS JSON) j UNION ALL SELECT CAST('"a"' AS JSON) UNION ALL SELECT CAST('149' AS JSON) UNION ALL SELECT CAST('99' AS JSON) UNION ALL SELECT CAST('-0.5' AS JSON) UNION ALL SELECT CAST('-10' AS JSON) UNION ALL SELECT CAST('null' AS JSON) UNION ALL SELECT CAST('[1]' AS JSON) UNION ALL SELECT CAST('{}' AS JSON) UNION ALL SELECT CAST('1e-3' AS JSON)) t ORDER BY j
SELECT COUNT(*) FROM (SELECT DISTINCT j FROM (SELECT CAST('1' AS JSON) j UNION ALL SELECT CAST('1.0' AS JSON)) a) b
SELECT COUNT(*) FROM (SELECT CAST('1' AS JSON) j UNION ALL SELECT CAST('1.0' AS JSON)) a GROUP BY j
SELECT j->'$.a' = '5', j->>'$.a' = '5' FROM (SELECT CAST('{"a":5}' AS JSON) j FROM queues) t
SELECT CAST('[1,2]' AS JSON) < CAST('[1,10]' AS JSON), CAST('[1]' AS JSON) < CAST('[1,0]' AS JSON), CAST('{"a":1,"b":2}' AS JSON) = CAST('{"b":2.0,"a":1}' AS JSON)
SELECT CAST('{"b":1,"aa":{"z":1,"y":2},"a":1.50,"a":1E2,"c":"\\u00e9\\u001f\\/","d":-0,"e":-0.0,"f":1e20,"g":1e-7}' AS JSON) AS j
SELECT JSON_ARRAY(1 = 1, TRUE, 1 + 1, 1e0, NOW(), CURDATE(), 'a' LIKE 'b'), JSON_OBJECT('b', 1, 'a', 2, 'b', 3), CAST(TRUE AS JSON), CAST(5 AS JSON)
SELECT JSON_VALUE('{"a":true}', '$.a'), JSON_VALUE('{"a":[1]}', '$.a'), JSON_VALUE('{"a":null}', '$.a'), JSON_TYPE('4294967296')
SELECT JSON_CONTAINS('[[1,2],3]', '[[1]]'), JSON_CONTAINS('[[1,2],3]', '1'), JSON_CONTAINS('[[1,2],3]', '[1,3]'), JSON_CONTAINS('[{"a":1,"b":2}]', '{"a":1}'), JSON_CONTAINS('[1]', '[[1]]')
SELECT CAST(JSON_EXTRACT('[3.5]', '$[0]') AS SIGNED), CAST(JSON_EXTRACT('["3.5"]', '$[0]') AS SIGNED), CAST(JSON_EXTRACT('[1e30]', '$[0]') AS DECIMAL(10, 2))
SELECT queue, JSON_LENGTH(JSON_ARRAYAGG(consumer)), JSON_OBJECTAGG(id, priority) $ALL GROUP BY queue
SELECT JSON_ARRAYAGG(metadata->'$.n'), JSON_ARRAYAGG(consumer), JSON_ARRAYAGG(priority > 1) FROM tasks WHERE id = 't07'
SELECT JSON_ARRAYAGG(id), JSON_OBJECTAGG(id, 1) $MAIL AND FALSE
SELECT id, JSON_ARRAYAGG(priority) OVER (ORDER BY id ROWS 1 PRECEDING) $MAIL

# One odd row does not fail a statement
SELECT id $ALL AND last_error REGEXP '^\\w+ \\S$'
SELECT id $MAIL AND CAST(IF(priority = 1, x'ff', payload) AS CHAR) LIKE '%n%'
SELECT HEX(GROUP_CONCAT(IF(priority = 1, x'ff', x'00') ORDER BY id)), HEX(GROUP_CONCAT(DISTINCT IF(priority = 1, x'ff', x'00') ORDER BY 1)) $MAIL
SELECT HEX(CONCAT_WS('é', x'ff', NULL, 'a')), HEX(REPLACE(x'ff61', 'a', 'é')), HEX(SUBSTRING_INDEX(x'ff2c61', ',', 1)), LOCATE('a', x'ffc3a961'), HEX(CHAR(39))
SELECT DATE('2022-04-16T01:00:00+02:00'), CAST('2022-04-16 01:00:00.5-05:30' AS DATETIME(3)), UNIX_TIMESTAMP(CAST('2022-04-16T01:00:00+02:00' AS DATETIME))
SELECT id, DATE(CONCAT('2022-04-16T0', priority, ':00:00+02:00')), DATE(last_error), YEAR(consumer) $MAIL
SELECT id, STR_TO_DATE(consumer, '%Y'), JSON_UNQUOTE(CONCAT('"', id)) $MAIL
SELECT CAST(CONCAT(id, '') AS UNSIGNED), CAST(CONCAT('9999999999999999999999', id) AS SIGNED), CAST(CONCAT('1e30', id) AS DECIMAL(5, 1)) $MAIL
SELECT 'a\n' REGEXP 'a$', 'a\r\n' REGEXP 'a$', 'a\nb' REGEXP 'a$', 'a\rb' REGEXP 'a.b', 'é' REGEXP '^[[:alpha:]]$', 'éa' REGEXP '\\ba', 'É' REGEXP '(?i)é', 'é' REGEXP '^\\p{L}+$' AS letters

# Regular expressions
SELECT REGEXP_REPLACE('abc', '(b)', '[$1\\$$0]'), REGEXP_REPLACE('abc', 'x*', '-'), REGEXP_REPLACE('baac', 'a*', '-'), REGEXP_REPLACE('', 'x*', '-')
SELECT REGEXP_REPLACE('abab', 'b', 'X', 3), REGEXP_REPLACE('abab', 'b', 'X', 1, 2), REGEXP_REPLACE('abab', 'B', 'X', 1, 0, 'i'), REGEXP_REPLACE('ab', '(a)(x)?', '$11$2')
SELECT REGEXP_REPLACE('a\n', '(a$)', '<$1>') AS a, REGEXP_REPLACE('a \n', '\\s+$', '') AS b, REGEXP_REPLACE('a\n', '$', '!') AS c, REGEXP_REPLACE('a\nb', '^', '>', 1, 0, 'm') AS d
SELECT REGEXP_SUBSTR('abab', 'b.?', 1, 2), REGEXP_SUBSTR('abab', '^a', 3), REGEXP_SUBSTR('abc', 'b', 4), REGEXP_SUBSTR('a]b', '[]x]'), REGEXP_SUBSTR('a$.', '[$.]+')
SELECT REGEXP_INSTR('éab', 'b'), REGEXP_INSTR('abab', 'ab', 1, 2, 1), REGEXP_INSTR('a', 'b'), REGEXP_LIKE('A', 'a', 'i'), REGEXP_LIKE('A', 'a', 'ic'), REGEXP_LIKE('\n', '.', 'n') AS n
SELECT REGEXP_REPLACE(last_error, '\\d+', 'N') AS kind, REGEXP_SUBSTR(last_error, '\\w+') AS word, COUNT(*) $ALL GROUP BY 1, 2

# Time zones
SELECT id, CONVERT_TZ(deliver_at, 'UTC', 'America/New_York'), DATE(CONVERT_TZ(created_at, '+00:00', 'asia/kolkata')) $MAIL
SELECT CONVERT_TZ('2022-03-27 02:30:00', 'Europe/Berlin', 'UTC'), CONVERT_TZ('2022-10-30 02:30:00', 'Europe/Berlin', 'UTC'), CONVERT_TZ('2022-07-01', 'UTC', '+14:00')
SELECT CONVERT_TZ(deliver_at, 'UTC', consumer) $MAIL

# Collations
SELECT id $ALL AND consumer COLLATE utf8mb4_general_ci = 'W1'
SELECT id $ALL AND last_error LIKE 'GRO%' COLLATE utf8mb4_0900_ai_ci
SELECT id $ALL AND task_group COLLATE utf8mb4_unicode_ci IN ('ACME', 'x')
SELECT id $ALL AND metadata->>'$.user_id' = 'ZOE' COLLATE utf8mb4_0900_ai_ci
SELECT id $ALL AND CONCAT(task_group COLLATE utf8mb4_0900_ai_ci, '!') BETWEEN 'A' AND 'B'
SELECT id $ALL AND consumer COLLATE utf8mb4_0900_as_ci REGEXP '^w'
SELECT id $ALL ORDER BY task_group COLLATE utf8mb4_0900_ai_ci, id
SELECT COUNT(*) $ALL GROUP BY task_group COLLATE utf8mb4_general_ci
SELECT COUNT(DISTINCT queue COLLATE utf8mb4_general_ci), MAX(IF(queue = 'sms', 'Z', 'a') COLLATE utf8mb4_general_ci) $ALL
SELECT COUNT(*) FROM (SELECT DISTINCT name COLLATE utf8mb4_general_ci FROM queues) t
SELECT COUNT(*) FROM (SELECT name COLLATE utf8mb4_general_ci AS n FROM queues) t WHERE n = 'MAIL'
SELECT 'ß' = 'ss' COLLATE utf8mb4_0900_ai_ci, 'ß' = 's' COLLATE utf8mb4_general_ci, 'a ' = 'a' COLLATE utf8mb4_general_ci, 'a ' = 'a' COLLATE utf8mb4_0900_ai_ci
SELECT '_' < 'a' COLLATE utf8mb4_general_ci, '_' < '0' COLLATE utf8mb4_0900_ai_ci, 'é' = 'É' COLLATE utf8mb4_0900_as_ci, 'é' = 'e' COLLATE utf8mb4_0900_as_ci, 'ß' LIKE 'ss' COLLATE utf8mb4_0900_ai_ci
SELECT 'є' < 'Ж' COLLATE utf8mb4_0900_ai_ci, 'й' < 'К' COLLATE utf8mb4_general_ci, 'и' = 'Й' COLLATE utf8mb4_0900_ai_ci, 'Ł' = 'l' COLLATE utf8mb4_0900_ai_ci

# WITH ROLLUP, and the variance
SELECT queue, state, COUNT(*), SUM(priority) $ALL GROUP BY queue, state WITH ROLLUP
SELECT task_group, GROUPING(task_group), COUNT(task_group), MAX(task_group) $ALL GROUP BY task_group WITH ROLLUP
SELECT IF(GROUPING(queue), 'all', queue) AS name, GROUPING(queue, state), COUNT(DISTINCT priority) $ALL GROUP BY queue, state WITH ROLLUP HAVING GROUPING(state) = 1 ORDER BY name
SELECT DATE(deliver_at) AS day, priority > 1, AVG(failures) $ALL GROUP BY day, 2 WITH ROLLUP
SELECT queue, COUNT(*) n, RANK() OVER (ORDER BY queue) $ALL GROUP BY queue WITH ROLLUP HAVING queue IS NULL OR n > 4 ORDER BY queue DESC LIMIT 2
SELECT queue, COUNT(*) $MAIL AND FALSE GROUP BY queue WITH ROLLUP
SELECT q.name, COUNT(t.id) FROM queues q LEFT JOIN tasks t ON t.queue = q.name AND $APRIL GROUP BY q.name WITH ROLLUP
SELECT queue, STDDEV(priority), STD(failures), STDDEV_SAMP(max_attempts), VARIANCE(priority / 2), VAR_SAMP(metadata->>'$.n') $ALL GROUP BY queue
SELECT STDDEV_POP(priority), VAR_SAMP(priority), VAR_POP(NULL), ANY_VALUE(id) FROM tasks WHERE id = 't05'
SELECT id, STDDEV(priority) OVER (PARTITION BY queue) $ALL

# Without bounds
SELECT id FROM all_tasks WHERE state = 'dead'
SELECT id FROM all_tasks WHERE state IN ('dead', 'leased', 'Dead', NULL) AND deliver_at > '2022-04-17' ORDER BY deliver_at DESC LIMIT 1, 3
SELECT id FROM all_tasks WHERE queue = 'sms' AND deliver_at < '2022-04-17' OR task_key = 'k10' OR state = 'leased'
SELECT queue, state, COUNT(*) FROM all_tasks GROUP BY 1, 2
SELECT name, COUNT(id) FROM queues LEFT JOIN all_tasks ON queue = name AND state = 'due' GROUP BY name
SELECT id FROM tasks ORDER BY deliver_at DESC LIMIT 2, 3
SELECT COUNT(*) FROM tasks
SELECT `key` FROM kv ORDER BY `key` LIMIT 1, 4
SELECT `key` FROM kv WHERE `key` > 'a/1' OR `key` LIKE '%b'
SELECT `key` FROM kv WHERE `key` < 'a0'

# Where MariaDB answers differently
SELECT FROM_UNIXTIME(4102444800), CONCAT(ROUND(2.5e0, 2)), CAST('[1,2]' AS JSON)
SELECT LAG(1, 1, 5) OVER (ORDER BY name) FROM queues ORDER BY name
SELECT CAST(metadata->'$.n' AS SIGNED), CAST(metadata->'$.n' AS UNSIGNED) FROM tasks WHERE id = 't05'
SELECT CAST('2022-04-16 23:59:59.6' AS DATETIME), CAST('-01:00:00.55' AS TIME(1)), MAKEDATE(22, 1), 2 / 3 IN (0.6667, 1)

# Units with several parts
SELECT EXTRACT(YEAR_MONTH FROM NOW(3)) a, NOW() + INTERVAL '1:30' YEAR_MONTH b, CURDATE() - INTERVAL '-2 3:4.5' YEAR_MONTH c
SELECT EXTRACT(DAY_HOUR FROM deliver_at) a, NOW() + INTERVAL '1:30' DAY_HOUR b, CURDATE() - INTERVAL '-2 3:4.5' DAY_HOUR c $MAIL
SELECT EXTRACT(DAY_MINUTE FROM deliver_at) a, NOW() + INTERVAL '1:30' DAY_MINUTE b, CURDATE() - INTERVAL '-2 3:4.5' DAY_MINUTE c $MAIL
SELECT EXTRACT(DAY_SECOND FROM deliver_at) a, NOW() + INTERVAL '1:30' DAY_SECOND b, CURDATE() - INTERVAL '-2 3:4.5' DAY_SECOND c $MAIL
SELECT EXTRACT(DAY_MICROSECOND FROM deliver_at) a, NOW() + INTERVAL '1:30' DAY_MICROSECOND b, CURDATE() - INTERVAL '-2 3:4.5' DAY_MICROSECOND c $MAIL
SELECT EXTRACT(HOUR_MINUTE FROM NOW(3)) a, NOW() + INTERVAL '1:30' HOUR_MINUTE b, CURDATE() - INTERVAL '-2 3:4.5' HOUR_MINUTE c
SELECT EXTRACT(HOUR_SECOND FROM NOW(3)) a, NOW() + INTERVAL '1:30' HOUR_SECOND b, CURDATE() - INTERVAL '-2 3:4.5' HOUR_SECOND c
SELECT EXTRACT(HOUR_MICROSECOND FROM NOW(3)) a, NOW() + INTERVAL '1:30' HOUR_MICROSECOND b, CURDATE() - INTERVAL '-2 3:4.5' HOUR_MICROSECOND c
SELECT EXTRACT(MINUTE_SECOND FROM NOW(3)) a, NOW() + INTERVAL '1:30' MINUTE_SECOND b, CURDATE() - INTERVAL '-2 3:4.5' MINUTE_SECOND c
SELECT EXTRACT(MINUTE_MICROSECOND FROM NOW(3)) a, NOW() + INTERVAL '1:30' MINUTE_MICROSECOND b, CURDATE() - INTERVAL '-2 3:4.5' MINUTE_MICROSECOND c
SELECT EXTRACT(SECOND_MICROSECOND FROM NOW(3)) a, NOW() + INTERVAL '1:30' SECOND_MICROSECOND b, CURDATE() - INTERVAL '-2 3:4.5' SECOND_MICROSECOND c
SELECT EXTRACT(DAY_MINUTE FROM deliver_at) a, deliver_at + INTERVAL priority HOUR_MINUTE b $MAIL
SELECT EXTRACT(DAY_HOUR FROM '2022-04-16 07:08:09') a, EXTRACT(YEAR_MONTH FROM NULL) b
SELECT NOW() + INTERVAL 1.5 HOUR_MINUTE a, NOW() + INTERVAL '' DAY_HOUR b, NOW() + INTERVAL NULL DAY_HOUR c

# ibis compares texts as bytes
SELECT id FROM tasks WHERE CAST(queue AS BINARY) = 'mail' AND $APRIL
SELECT id $ALL AND BINARY state IN ('DEAD', 'leased') AND BINARY queue < BINARY 'n'
