# What tools send when they connect and browse, each with a part of a row of the answer, or "nothing".
# The tools themselves were not run. Each comment says where the lines below it come from: the tool's public source
# files, with our tables filled in, or memory. A line with #> is a call of a JDBC method.
# testing/e2e/sql-clients/record.py makes these calls with each tool's real driver. recorded.sql has what the drivers sent.
# The drivers were Debian 12's go-sql-driver 1.5 and MariaDB Connector/J 2.7, and MySQL Connector/J 9.1 without its
# parts for the X protocol, telemetry and cloud logins.

# Grafana: mySqlMetaQuery.ts and macros.go of its MySQL data source, in old and new versions
SHOW databases -- z4
SELECT table_name FROM information_schema.tables WHERE table_schema = database() ORDER BY table_name -- tasks
SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = 'z4' AND table_name = 'tasks' AND data_type IN ('timestamp','datetime','bigint','int','double','float') ORDER BY column_name -- deliver_at|datetime
SELECT UNIX_TIMESTAMP(deliver_at) as time_sec, priority FROM tasks WHERE queue = 'mail' AND deliver_at BETWEEN '2022-04-16T00:00:00Z' AND '2022-04-17T00:00:00Z' -- 1650067200.000|0
SELECT UNIX_TIMESTAMP(deliver_at) DIV 300 * 300 AS "time", count(*) $MAIL GROUP BY 1 ORDER BY time -- 1650088800|1
SELECT DISTINCT TABLE_SCHEMA from information_schema.TABLES where TABLE_TYPE != 'SYSTEM VIEW' ORDER BY TABLE_SCHEMA -- z4
SELECT * FROM tasks WHERE queue = 'mail' AND deliver_at BETWEEN FROM_UNIXTIME(1650067200) AND FROM_UNIXTIME(1650153600) -- t00|mail
# From memory
SELECT @@max_allowed_packet -- 16777216
SET time_zone='+00:00' -- nothing
SELECT cast(cast(UNIX_TIMESTAMP(deliver_at)/(300) as signed)*300 as signed) AS time FROM z4.tasks WHERE queue IN ('mail') AND deliver_at BETWEEN FROM_UNIXTIME(1650067200) AND FROM_UNIXTIME(1650153600) LIMIT 50 -- 1650088800

# Metabase: driver/mysql.clj
SELECT @@GLOBAL.time_zone AS global_tz, @@system_time_zone AS system_tz, time_format(timediff(now(), convert_tz(now(), @@GLOBAL.time_zone, '+00:00')), '%H:%i') AS 'offset'; -- +00:00|UTC|00:00
SHOW VARIABLES LIKE 'partial_revokes'; -- nothing
SELECT DATABASE() -- z4
SHOW TABLES -- queues
SHOW GRANTS FOR CURRENT_USER() -- GRANT SELECT ON *.* TO `ann`
SELECT `c`.`column_name` AS `name`, `c`.`ordinal_position` - 1 AS `database-position`, NULL AS `table-schema`, IF(`column_type` = 'tinyint(1)', 'BIT', UPPER(`c`.`data_type`)) AS `database-type`, ((`column_default` IS NULL) OR (LOWER(`column_default`) = 'null')) AND (`is_nullable` = 'NO') AND NOT (`c`.`extra` = 'auto_increment') AS `database-required`, `c`.`column_key` = 'PRI' AS `pk?`, (`generation_expression` IS NOT NULL) AND (`generation_expression` <> '') AS `database-is-generated`, NULLIF(`c`.`column_comment`, '') AS `field-comment` FROM `information_schema`.`columns` AS `c` WHERE c.table_schema not in ('information_schema','performance_schema','sys','mysql') AND (LOWER(`c`.`table_name`) IN ('tasks')) ORDER BY `c`.`table_name` ASC, `c`.`ordinal_position` ASC -- id|0|NULL|VARCHAR|1|1|0|NULL
SELECT `a`.`referenced_table_name` AS `pk-table-name`, `a`.`column_name` AS `fk-column-name` FROM `information_schema`.`key_column_usage` AS `a` INNER JOIN `information_schema`.`table_constraints` AS `b` USING (`constraint_schema`, `constraint_name`, `table_name`) WHERE (`b`.`constraint_type` = 'FOREIGN KEY') AND (`a`.`referenced_table_schema` IS NOT NULL) ORDER BY `a`.`table_name` ASC -- nothing
SELECT STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H:%i'), '%Y-%m-%d %H:%i') AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H:%i'), '%Y-%m-%d %H:%i') ORDER BY STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H:%i'), '%Y-%m-%d %H:%i') ASC -- 2022-04-16 06:02:00|1
SELECT STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H'), '%Y-%m-%d %H') AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H'), '%Y-%m-%d %H') ORDER BY STR_TO_DATE(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m-%d %H'), '%Y-%m-%d %H') ASC -- 2022-04-16 06:00:00|1
SELECT CAST(DATE(`tasks`.`deliver_at`) AS datetime) AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY CAST(DATE(`tasks`.`deliver_at`) AS datetime) ORDER BY CAST(DATE(`tasks`.`deliver_at`) AS datetime) ASC -- 2022-04-16 00:00:00|4
SELECT CAST(STR_TO_DATE(CONCAT(YEARWEEK(`tasks`.`deliver_at`), ' Sunday'), '%X%V %W') AS datetime) AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY CAST(STR_TO_DATE(CONCAT(YEARWEEK(`tasks`.`deliver_at`), ' Sunday'), '%X%V %W') AS datetime) ORDER BY CAST(STR_TO_DATE(CONCAT(YEARWEEK(`tasks`.`deliver_at`), ' Sunday'), '%X%V %W') AS datetime) ASC -- 2022-04-10 00:00:00|4
SELECT CAST(STR_TO_DATE(CONCAT(YEAR(`tasks`.`deliver_at`), '-', (QUARTER(`tasks`.`deliver_at`) * 3) - 2, '-01'), '%Y-%m-%d') AS datetime) AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY CAST(STR_TO_DATE(CONCAT(YEAR(`tasks`.`deliver_at`), '-', (QUARTER(`tasks`.`deliver_at`) * 3) - 2, '-01'), '%Y-%m-%d') AS datetime) ORDER BY CAST(STR_TO_DATE(CONCAT(YEAR(`tasks`.`deliver_at`), '-', (QUARTER(`tasks`.`deliver_at`) * 3) - 2, '-01'), '%Y-%m-%d') AS datetime) ASC -- 2022-04-01 00:00:00|8
SELECT CAST(MAKEDATE(YEAR(`tasks`.`deliver_at`), 1) AS datetime) AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY CAST(MAKEDATE(YEAR(`tasks`.`deliver_at`), 1) AS datetime) ORDER BY CAST(MAKEDATE(YEAR(`tasks`.`deliver_at`), 1) AS datetime) ASC -- 2022-01-01 00:00:00|8
SELECT WEEK(`tasks`.`deliver_at`, 3) AS `deliver_at`, COUNT(*) AS `count` $MAIL GROUP BY WEEK(`tasks`.`deliver_at`, 3) ORDER BY WEEK(`tasks`.`deliver_at`, 3) ASC -- 15|
# sql_jdbc/sync/describe_database.clj
#> getTables
SELECT TRUE AS `_` FROM `tasks` WHERE 1 <> 1 LIMIT 0 -- nothing
#> isValid
# From memory
#> getColumns
#> getPrimaryKeys
#> getImportedKeys
#> setTransactionIsolation
#> setReadOnly
#> setAutoCommit
#> rollback
SET @@session.time_zone = 'UTC'; -- nothing
SELECT * $MAIL LIMIT 2000 -- t00|mail
SELECT SUBSTRING(`queues`.`name`, 1, 1234) AS `substring1` FROM `queues` LIMIT 10000 -- mail
SELECT STR_TO_DATE(CONCAT(DATE_FORMAT(`tasks`.`deliver_at`, '%Y-%m'), '-01'), '%Y-%m-%d') AS `deliver_at`, COUNT(*) AS `count` FROM `tasks` WHERE `tasks`.`queue` = 'mail' AND `tasks`.`deliver_at` >= DATE(DATE_ADD(NOW(6), INTERVAL -30 day)) AND `tasks`.`deliver_at` < convert_tz('2022-05-01 00:00:00.000', 'UTC', @@session.time_zone) GROUP BY 1 -- 2022-04-01|8
SELECT CONVERT(JSON_UNQUOTE(JSON_EXTRACT(`tasks`.`metadata`, '$."n"')), UNSIGNED) $MAIL -- 18

# DBeaver: MySQL{DataSource,Catalog,Table,TableBase,ExecutionContext,SessionManager}.java
SHOW ENGINES -- z4|DEFAULT
SHOW CHARSET -- utf8mb4|UTF-8|utf8mb4_bin|4
SHOW COLLATION -- utf8mb4_bin|utf8mb4|46
SELECT * FROM information_schema.SCHEMATA -- def|z4|utf8mb4
use `z4` -- nothing
SHOW PRIVILEGES -- Select
SHOW GLOBAL STATUS -- nothing
SHOW GLOBAL VARIABLES -- autocommit|ON
SHOW FULL TABLES FROM z4 -- tasks|BASE TABLE
SHOW FULL TABLES FROM z4 WHERE Tables_in_z4 = 'kv' AND Table_type <> 'SEQUENCE' -- kv
SHOW TABLE STATUS FROM z4 -- kv|z4|10
SHOW CREATE DATABASE z4 -- CREATE DATABASE `z4`
SELECT * FROM information_schema.COLUMNS WHERE TABLE_SCHEMA='z4' AND TABLE_NAME='tasks' ORDER BY ORDINAL_POSITION -- tasks|id|1|NULL|NO|varchar|26
SELECT * FROM information_schema.STATISTICS WHERE TABLE_SCHEMA='z4' ORDER BY TABLE_NAME,INDEX_NAME,SEQ_IN_INDEX -- PRIMARY|1|id
SELECT @@GLOBAL.character_set_server,@@GLOBAL.collation_server -- utf8mb4|utf8mb4_bin
SHOW PLUGINS -- nothing
show databases -- z4
SELECT table_schema, SUM(data_length + index_length) FROM information_schema.tables GROUP BY table_schema -- z4|NULL
SHOW TABLE STATUS FROM z4 LIKE 'tasks' -- tasks|z4|10
SELECT cc.CONSTRAINT_NAME, cc.CHECK_CLAUSE, tc.TABLE_NAME FROM (SELECT CONSTRAINT_NAME, CHECK_CLAUSE FROM INFORMATION_SCHEMA.CHECK_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = 'z4' ORDER BY CONSTRAINT_NAME) cc, (SELECT TABLE_NAME, CONSTRAINT_NAME FROM INFORMATION_SCHEMA.TABLE_CONSTRAINTS WHERE TABLE_SCHEMA = 'z4' AND TABLE_NAME='tasks') tc WHERE cc.CONSTRAINT_NAME = tc.CONSTRAINT_NAME ORDER BY cc.CONSTRAINT_NAME -- nothing
#> getImportedKeys
#> getExportedKeys
#> getProcedureColumns
SHOW VARIABLES LIKE 'lower_case_table_names' -- |2
SELECT * FROM information_schema.TABLES t WHERE t.TABLE_SCHEMA = 'information_schema' AND t.TABLE_NAME = 'CHECK_CONSTRAINTS' -- SYSTEM VIEW
SELECT kc.CONSTRAINT_NAME,kc.TABLE_NAME,kc.COLUMN_NAME,kc.ORDINAL_POSITION FROM INFORMATION_SCHEMA.KEY_COLUMN_USAGE kc WHERE kc.TABLE_SCHEMA='z4' AND kc.REFERENCED_TABLE_NAME IS NULL -- PRIMARY|kv|key|1
SELECT * FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA='z4' AND ROUTINE_TYPE IN ('PROCEDURE','FUNCTION') ORDER BY ROUTINE_NAME -- nothing
SELECT * FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'z4' -- nothing
SELECT * FROM information_schema.EVENTS WHERE EVENT_SCHEMA='z4' -- nothing
SELECT * FROM information_schema.PARTITIONS WHERE TABLE_SCHEMA='z4' ORDER BY PARTITION_ORDINAL_POSITION,SUBPARTITION_ORDINAL_POSITION -- nothing
SELECT SUM((DATA_LENGTH+INDEX_LENGTH)) FROM INFORMATION_SCHEMA.TABLES WHERE TABLE_SCHEMA='z4' -- NULL
SHOW CREATE TABLE z4.tasks -- PRIMARY KEY (`id`)
SHOW FULL PROCESSLIST -- nothing
# From memory
#> isValid
#> isReadOnly
#> getTransactionIsolation
#> getSQLKeywords
#> getTypeInfo
#> getTables
#> getColumns
#> getPrimaryKeys
#> getWarnings
SHOW WARNINGS -- nothing
SHOW FULL COLUMNS FROM `tasks` FROM `z4` LIKE '%' -- metadata|json|NULL|YES
SHOW KEYS FROM `tasks` FROM `z4` -- tasks|0|PRIMARY|1|id
SELECT * $MAIL LIMIT 0, 200 -- t00|mail
SELECT q.* FROM z4.queues AS q LIMIT 0, 200 -- sms|

# The command-line client and mariadb-dump
select @@version_comment limit 1 -- z4
select DATABASE(), USER() limit 1 -- z4|ann@%
DESCRIBE tasks deliver_at -- deliver_at|datetime(3)|YES
/*!40100 SET @@SQL_MODE='' */ -- nothing
/*M!100100 SET @@MAX_STATEMENT_TIME=0.000000 */ -- nothing
LOCK TABLES `queues` READ /*!32311 LOCAL */ -- nothing
SET SESSION character_set_results = 'binary' -- nothing
SELECT /*!40001 SQL_NO_CACHE */ `name` FROM `queues` -- idle
SHOW TRIGGERS LIKE 'queues' -- nothing
# mysqldump 8.4
SELECT COLUMN_NAME, JSON_EXTRACT(HISTOGRAM, '$."number-of-buckets-specified"') FROM information_schema.COLUMN_STATISTICS WHERE SCHEMA_NAME = 'z4' AND TABLE_NAME = 'queues' -- nothing
