//! SHOW and DESCRIBE, as queries of `information_schema`.
//!
//! Each form becomes the text of a SELECT with the column names that MySQL gives it. The client's LIKE or WHERE is put
//! around that, and the whole is compiled like any other query.

use crate::catalog::{self, Definition};
use crate::dialect::KeywordParser;
use crate::error::{Error, Result, refuse};
use crate::session::{self, Session};

/// One form of SHOW: its words, the table that answers it, and its columns. A column is `Label=expression`, or only a
/// label if the table has a column of that name. LIKE tests the first column.
type Form = (&'static str, &'static str, &'static str);

const OF_THE_SERVER: &[Form] = &[
    ("DATABASES|SCHEMAS", "SCHEMATA", "Database=SCHEMA_NAME"),
    (
        "VARIABLES|SESSION VARIABLES|LOCAL VARIABLES",
        "SESSION_VARIABLES",
        "Variable_name Value=VARIABLE_VALUE",
    ),
    ("GLOBAL VARIABLES", "GLOBAL_VARIABLES", "Variable_name Value=VARIABLE_VALUE"),
    ("STATUS|SESSION STATUS|GLOBAL STATUS", "SESSION_STATUS", "Variable_name Value=VARIABLE_VALUE"),
    ("ENGINES|STORAGE ENGINES", "ENGINES", "Engine Support Comment Transactions XA Savepoints"),
    ("PROCESSLIST", "PROCESSLIST", "Id User Host db Command Time State Info"),
    (
        "CHARSET|CHARACTER SET",
        "CHARACTER_SETS",
        "Charset=CHARACTER_SET_NAME Description Default+collation=DEFAULT_COLLATE_NAME Maxlen",
    ),
    (
        "COLLATION",
        "COLLATIONS",
        "Collation=COLLATION_NAME Charset=CHARACTER_SET_NAME Id Default=IS_DEFAULT Compiled=IS_COMPILED \
         Sortlen Pad_attribute",
    ),
    ("PRIVILEGES", "USER_PRIVILEGES", "Privilege='Select' Context='Tables' Comment=''"),
];

/// The forms that list things which z4 does not have, with their columns.
const ALWAYS_EMPTY: &[(&str, &str)] = &[
    ("WARNINGS|ERRORS", "Level Code Message"),
    ("PLUGINS", "Name Status Type Library License"),
    ("TRIGGERS", "Trigger Event Table Statement Timing Created sql_mode Definer"),
    ("EVENTS", "Db Name Definer Type Starts Ends Status"),
    ("PROCEDURE STATUS|FUNCTION STATUS", "Db Name Type Definer Modified Created Security_type Comment"),
    ("MASTER STATUS", "File Position Binlog_Do_DB Binlog_Ignore_DB"),
];

const COLUMNS: &str =
    "Field=COLUMN_NAME Type=COLUMN_TYPE Null=IS_NULLABLE Key=COLUMN_KEY Default=COLUMN_DEFAULT Extra";
const FULL_COLUMNS: &str = "Field=COLUMN_NAME Type=COLUMN_TYPE Collation=COLLATION_NAME Null=IS_NULLABLE \
    Key=COLUMN_KEY Default=COLUMN_DEFAULT Extra Privileges Comment=COLUMN_COMMENT";
const INDEXES: &str = "Table=TABLE_NAME Non_unique Key_name=INDEX_NAME Seq_in_index Column_name Collation \
    Cardinality Sub_part Packed Null=NULLABLE Index_type Comment Index_comment Visible=IS_VISIBLE Expression";
const TABLE_STATUS: &str = "Name=TABLE_NAME Engine Version Row_format Rows=TABLE_ROWS Avg_row_length Data_length \
    Max_data_length Index_length Data_free Auto_increment Create_time Update_time Check_time \
    Collation=TABLE_COLLATION Checksum Create_options Comment=TABLE_COMMENT";

/// Returns the query for the words after SHOW.
pub(crate) fn show(words: &mut KeywordParser<'_>, session: &Session) -> Result<String> {
    let full = words.take("FULL");
    let (from, columns) =
        if let Some((_, table, columns)) = OF_THE_SERVER.iter().find(|form| words.take(form.0)) {
            ((*table).to_owned(), (*columns).to_owned())
        } else if let Some((_, columns)) = ALWAYS_EMPTY.iter().find(|form| words.take(form.0)) {
            database(words, session.database())?;
            ("ROUTINES".to_owned(), columns.replace(' ', "='' ") + "=''")
        } else if words.take("TABLES") {
            let database = database(words, session.database())?;
            (
                tables_of(database),
                format!("Tables_in_{database}=TABLE_NAME{}", if full { " Table_type" } else { "" }),
            )
        } else if words.take("TABLE STATUS") {
            (tables_of(database(words, session.database())?), TABLE_STATUS.to_owned())
        } else if words.take("COLUMNS FROM|COLUMNS IN|FIELDS FROM|FIELDS IN") {
            (about("COLUMNS", table(words, session)?), if full { FULL_COLUMNS } else { COLUMNS }.to_owned())
        } else if words.take("INDEX FROM|INDEX IN|INDEXES FROM|INDEXES IN|KEYS FROM|KEYS IN") {
            (about("STATISTICS", table(words, session)?), INDEXES.to_owned())
        } else {
            return one_row(words, session);
        };
    let like = words.take("LIKE");
    select(&from, &columns, like, words)
}

/// Returns the query for the words after DESCRIBE.
pub(crate) fn describe(words: &mut KeywordParser<'_>, session: &Session) -> Result<String> {
    let mut from = about("COLUMNS", table(words, session)?);
    if !words.rest().is_empty() {
        from += &format!(" AND LOWER(COLUMN_NAME) LIKE LOWER({})", quote(words.name()?));
    }
    select(&from, COLUMNS, false, words)
}

fn one_row(words: &mut KeywordParser<'_>, session: &Session) -> Result<String> {
    let items = if words.take("CREATE TABLE") {
        let table = table(words, session)?;
        format!("'{}' AS `Table`, {} AS `Create Table`", table.name(), quote(&table.create_statement()))
    } else if words.take("CREATE VIEW") {
        // Tools ask this to tell a view from a table, and expect this error for a table.
        let table = table(words, session)?;
        return Err(Error::new(
            1347,
            "HY000",
            format!("'{}.{}' is not VIEW", table.database(), table.name()),
        ));
    } else if words.take("CREATE DATABASE|CREATE SCHEMA") {
        let unless = if words.take("IF NOT EXISTS") { "IF NOT EXISTS " } else { "" };
        let name = session::database(words.name()?)?;
        format!(
            "'{name}' AS `Database`, 'CREATE DATABASE {unless}`{name}` COLLATE utf8mb4_bin' AS `Create Database`"
        )
    } else if words.take("GRANTS FOR CURRENT_USER ( )|GRANTS FOR CURRENT_USER|GRANTS") {
        let user = session.user().replace('`', "``");
        format!("{} AS `Grants for {user}@%`", quote(&format!("GRANT SELECT ON *.* TO `{user}`@`%`")))
    } else {
        return refuse(format!("SHOW {}", words.rest()));
    };
    words.end().map(|()| format!("SELECT {items}"))
}

fn select(from: &str, columns: &str, like: bool, words: &KeywordParser<'_>) -> Result<String> {
    let item = |column: &str| match column.split_once('=') {
        // The list is separated by spaces, so a space within a label is written as +.
        Some((label, value)) => format!("{value} AS `{}`", label.replace('+', " ")),
        None => format!("`{column}`"),
    };
    let items = columns.split(' ').map(item).collect::<Vec<_>>().join(", ");
    let first = columns.split([' ', '=']).next().unwrap_or_default();
    let filter = match words.rest() {
        pattern if like => format!("WHERE LOWER(`{first}`) LIKE LOWER({pattern})"),
        rest if rest.is_empty() || words.sees("WHERE|LIMIT") => rest.to_owned(),
        rest => return Err(Error::syntax(format!("expected LIKE or WHERE near '{rest}'"))),
    };
    Ok(format!("SELECT * FROM (SELECT {items} FROM information_schema.{from}) AS shown {filter}"))
}

fn database(words: &mut KeywordParser<'_>, default: &str) -> Result<&'static str> {
    session::database(if words.take("FROM|IN") { words.name()? } else { default })
}

fn table(words: &mut KeywordParser<'_>, session: &Session) -> Result<Definition> {
    let first = words.name()?;
    let (default, name) = if words.take(".") { (first, words.name()?) } else { (session.database(), first) };
    catalog::find(database(words, default)?, name)
}

fn tables_of(database: &str) -> String {
    format!("TABLES WHERE TABLE_SCHEMA = '{database}'")
}

fn about(listing: &str, table: Definition) -> String {
    format!("{listing} WHERE TABLE_SCHEMA = '{}' AND TABLE_NAME = '{}'", table.database(), table.name())
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
