//! Variables, databases, prepared statements and the types of results.

use z4_sql::{CivilDateTime, StatementOutcome, Type, Value, split_statements};

use crate::fixture::Client;

#[test]
fn settings_hold_until_the_session_is_reset() {
    let mut client = Client::new();
    client.rows("SET z4_stale = 1, @@session.max_execution_time = 2 * 50, autocommit = OFF, @Half := 1 / 2");
    client.rows("BEGIN");
    client.session.set_freshness("peer1".to_owned());
    let state = |Client { session, .. }: &Client| {
        (session.stale(), session.time_limit_ms(), session.autocommit(), session.in_transaction())
    };
    let ask = "SELECT @@z4_stale, @@global.z4_stale, @half, @@z4_freshness";
    assert_eq!(state(&client), (true, Some(100), false, true));
    assert_eq!(client.rows(ask), ["1|0|0.5000|peer1"]);
    client.session.reset();
    assert_eq!(state(&client), (false, None, true, false));
    assert_eq!(client.rows(ask), ["0|0|NULL|"]);
}

#[test]
fn a_set_that_fails_changes_nothing() {
    let mut client = Client::new();
    assert_eq!(client.error("SET z4_stale = 1, time_zone = '+02:00'").code, 1235);
    assert!(!client.session.stale());
}

#[test]
fn sql_select_limit_holds_for_queries_without_a_limit() {
    let mut client = Client::new();
    client.rows("SET SQL_SELECT_LIMIT = 2");
    assert_eq!(["SELECT id $MAIL", "SELECT id $MAIL LIMIT 5"].map(|sql| client.rows(sql).len()), [2, 5]);
    client.rows("SET SQL_SELECT_LIMIT = DEFAULT");
    assert_eq!(client.rows("SELECT id $MAIL").len(), 8);
}

#[test]
fn a_mode_that_changes_the_language_is_obeyed_or_refused() {
    let mut client = Client::new();
    client.rows(
        "SET sql_mode = (SELECT CONCAT(@@sql_mode, ',PIPES_AS_CONCAT,ansi_quotes')), \
         NAMES utf8mb4 COLLATE utf8mb4_unicode_ci",
    );
    assert_eq!(client.rows("SELECT \"shard\" FROM queues WHERE name = 'sms'"), ["2"]);
    assert_eq!(client.error("SELECT 'a' || 'b'").code, 1235);
}

#[test]
fn use_changes_where_tables_are_looked_up() {
    let mut client = Client::new();
    assert_eq!(client.error("SELECT * FROM schemata").code, 1146);
    client.rows("USE INFORMATION_SCHEMA");
    assert_eq!(client.rows("SELECT DATABASE(), COUNT(*) FROM schemata, z4.queues"), ["information_schema|8"]);
}

#[test]
fn kill_is_left_to_the_caller() {
    for (sql, query_only) in [("KILL 5", false), ("kill connection 5;", false), ("KILL QUERY 5", true)] {
        assert_eq!(
            Client::new().run(sql, &[]).unwrap().0,
            StatementOutcome::Kill { connection: 5, query_only }
        );
    }
}

#[test]
fn types_are_known_before_a_row_is_read() {
    use Type::{Blob, Date, DateTime, Decimal, Double, Int, Json, Text};
    let mut client = Client::new();
    let sql = "SELECT COUNT(*), AVG(priority), consumer + 1, MAX(deliver_at), DATE(created_at), metadata->'$.a', \
               metadata->>'$.a', payload FROM tasks WHERE queue = ? AND deliver_at > NOW() - INTERVAL ? DAY LIMIT ?";
    let prepared = client.engine.prepare(&client.session, sql, client.source.clone()).unwrap();
    assert_eq!(prepared.parameters, 3);
    let types: Vec<_> = prepared.columns.iter().map(|column| column.ty).collect();
    assert_eq!(types, [Int, Decimal(4), Double, DateTime(3), Date, Json, Text, Blob]);
}

#[test]
fn a_parameter_is_a_value_and_never_a_part_of_the_statement() {
    let mut client = Client::new();
    let parameters = [
        Value::Text("'); --"),
        Value::Text("a\0'"),
        Value::Decimal(-350, 2),
        Value::Double(0.1),
        Value::Int(i64::MIN),
        Value::Int(1),
    ];
    let (_, answer) = client.run("SELECT ?, '?', ?, ? * 2, ?, ? LIMIT ?", &parameters).unwrap();
    assert_eq!(answer.rows, [["'); --", "?", "a\\0'", "-7.00", "0.1", "-9223372036854775808"]]);
    assert_eq!(client.run("SHOW TABLES LIKE ?", &[Value::Text("ta%")]).unwrap().1.rows, [["tasks"]]);
    client.run("SET @a = ?, @b = ?", &[Value::Int(1), Value::Int(2)]).unwrap();
    assert_eq!(client.rows("SELECT @a, @b"), ["1|2"]);
}

#[test]
fn every_day_of_four_centuries_survives_the_calendar() {
    for micros in (-70_000..80_000).map(|day| day * 86_400_000_000 + 86_399_999_999) {
        assert_eq!(CivilDateTime::from_micros(micros).to_micros(), Some(micros));
    }
}

#[test]
fn a_sorted_table_of_information_schema_has_all_its_rows() {
    let sorted = Client::new().rows("SELECT schema_name FROM information_schema.schemata ORDER BY 1");
    assert_eq!(sorted, ["information_schema", "z4"]);
}

#[test]
fn sorting_a_table_of_information_schema_keeps_its_rows() {
    let mut client = Client::new();
    let databases = client.rows("SELECT schema_name FROM information_schema.schemata ORDER BY 1");
    assert_eq!(databases, ["information_schema", "z4"]);
    for table in client.rows("SHOW TABLES FROM information_schema") {
        let [plain, sorted] = ["", "ORDER BY 1"].map(|order| {
            let mut rows = client.rows(&format!("SELECT * FROM information_schema.{table} {order}"));
            rows.sort();
            rows
        });
        assert_eq!(plain, sorted, "{table}");
    }
}

#[test]
fn a_script_is_split_only_at_semicolons_that_end_a_statement() {
    let split = |text| split_statements(text).collect::<Vec<_>>();
    assert_eq!(split(""), [""]);
    assert_eq!(split("a; b;; -- c;\n /* d; */ # e"), ["a", " b"]);
    assert_eq!(
        split(r#"'\';''a' ";" `;\`; 1--1; /*!40101 b */"#),
        [r#"'\';''a' ";" `;\`"#, " 1--1", " /*!40101 b */"]
    );
    assert_eq!(split("a; 'b;"), ["a", " 'b;"]);
    assert_eq!(split(";; /* ; */ ;a;;b;;"), ["", "", " /* ; */ ", "a", "", "b"]);

    // In quadratic time, this would take hours.
    assert_eq!(split_statements(&(";".repeat(1_000_000) + "a")).count(), 1_000_001);
}

#[test]
fn what_the_odbc_drivers_need_of_the_catalog() {
    let mut client = Client::new();
    assert!(client.rows("SHOW KEYS FROM kv")[0].contains("|key|A|0|"), "the cardinality is not NULL");
    let sql = "SELECT CASE DATA_TYPE WHEN 'bigint' THEN @dt:=(-5) ELSE IF(1, @dt:=12, @dt:=0) END, \
               @size:=CAST(@dt * 2 AS SIGNED), @size + 1 FROM information_schema.COLUMNS \
               WHERE TABLE_NAME = 'kv' ORDER BY ORDINAL_POSITION LIMIT 1, 2";
    assert_eq!(client.rows(sql), ["12|24|25", "-5|-10|-9"]);
}

#[test]
fn trim_removes_spaces_if_it_names_only_a_side() {
    let sql = "SELECT TRIM(LEADING FROM ' a '), TRIM(TRAILING FROM ' a '), TRIM(BOTH FROM ' a ')";
    assert_eq!(Client::new().rows(sql), ["a | a|a"]);
}

#[test]
fn copies_of_long_column_names_count_toward_the_size_of_a_statement() {
    let (name, stars) = ("n".repeat(255), ["*"; 1_000].join(","));
    let tables = Vec::from_iter((0..200).map(|number| format!("w t{number}"))).join(",");
    let sql = format!("WITH a AS (SELECT 1 AS {name}), w AS (SELECT {stars} FROM a) SELECT * FROM {tables}");
    let error = Client::new().error(&sql);
    assert!(error.message.contains("too complex"), "{error:?}");
}
