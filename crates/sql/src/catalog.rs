//! Which tables exist, and `information_schema`, in which tools read about them.
//!
//! Its tables are small and known in advance, so the compiler writes their rows straight into a query. Many are empty,
//! because z4 has no triggers or views. They exist so that a tool which asks gets no error.

use std::collections::BTreeMap;

use crate::collation;
use crate::error::{Error, Result};
use crate::session::{INFORMATION_SCHEMA, Session, Z4};
use crate::tables::Table;
use crate::value::Type;

/// A table of either database.
#[derive(Clone, Copy)]
pub(crate) enum Definition {
    Source(Table),
    Listing(&'static Listing),
}

/// A table of `information_schema` whose rows are made here.
pub(crate) struct Listing {
    name: &'static str,
    /// The names of the columns. `#` marks a number and `@` a time.
    columns: &'static str,
    pub(crate) rows: fn(&Session) -> Vec<Row>,
}

/// Values by the names of their columns. A column that is missing is NULL, and a value without a column is ignored.
type Row = Vec<(&'static str, String)>;

pub(crate) fn find(database: &str, name: &str) -> Result<Definition> {
    let wanted = |table: &Definition| {
        table.database().eq_ignore_ascii_case(database) && table.name().eq_ignore_ascii_case(name)
    };
    all().find(wanted).ok_or_else(|| Error::no_table(database, name))
}

fn all() -> impl Iterator<Item = Definition> {
    let sources = Table::ALL.into_iter().chain([Table::Processlist]);
    sources.map(Definition::Source).chain(LISTINGS.iter().map(Definition::Listing))
}

impl Definition {
    pub(crate) fn database(self) -> &'static str {
        if matches!(self, Self::Listing(_) | Self::Source(Table::Processlist)) {
            INFORMATION_SCHEMA
        } else {
            Z4
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Source(Table::Processlist) => "PROCESSLIST",
            Self::Source(table) => table.name(),
            Self::Listing(listing) => listing.name,
        }
    }

    pub(crate) fn columns(self) -> Vec<(&'static str, Type)> {
        let column = |name: &'static str| match name.split_at(name.len() - 1) {
            (name, "#") => (name, Type::Int),
            (name, "@") => (name, Type::DateTime(0)),
            _ => (name, Type::Text),
        };
        match self {
            Self::Source(table) => table.columns().to_vec(),
            Self::Listing(listing) => listing.columns.split(' ').map(column).collect(),
        }
    }

    /// Returns what SHOW CREATE TABLE says. SQLAlchemy parses it line by line, so the layout is MySQL's.
    pub(crate) fn create_statement(self) -> String {
        let line = |(name, ty)| {
            let key = self.key() == Some(name);
            format!("  `{name}` {} {} NULL", column_type(ty, key).0, if key { "NOT" } else { "DEFAULT" })
        };
        let lines: Vec<_> = self
            .columns()
            .into_iter()
            .map(line)
            .chain(self.key().map(|key| format!("  PRIMARY KEY (`{key}`)")))
            .collect();
        format!(
            "CREATE TABLE `{}` (\n{}\n) DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin",
            self.name(),
            lines.join(",\n")
        )
    }

    fn key(self) -> Option<&'static str> {
        let Self::Source(table) = self else { return None };
        Some(table.columns()[table.primary_key()?].0)
    }

    /// Returns a row that is about this table.
    fn row(self, fixed: &'static str, values: &[(&'static str, &str)]) -> Row {
        [
            row("TABLE_CATALOG=def", &[("TABLE_SCHEMA", self.database()), ("TABLE_NAME", self.name())]),
            row(fixed, values),
        ]
        .concat()
    }
}

/// Returns MySQL's name for the type of a column, and its sizes. A key needs a type with a length.
fn column_type(ty: Type, key: bool) -> (&'static str, &'static str) {
    match ty {
        Type::Int => ("bigint", "NUMERIC_PRECISION=19 NUMERIC_SCALE=0"),
        Type::Double => ("double", "NUMERIC_PRECISION=22"),
        Type::DateTime(0) => ("datetime", "DATETIME_PRECISION=0"),
        Type::DateTime(_) => ("datetime(3)", "DATETIME_PRECISION=3"),
        Type::Json => ("json", ""),
        Type::Blob if key => ("varbinary(3072)", "CHARACTER_MAXIMUM_LENGTH=3072 CHARACTER_OCTET_LENGTH=3072"),
        Type::Blob => ("mediumblob", "CHARACTER_MAXIMUM_LENGTH=16777215 CHARACTER_OCTET_LENGTH=16777215"),
        _ if key => ("varchar(26)", "CHARACTER_MAXIMUM_LENGTH=26 CHARACTER_OCTET_LENGTH=104"),
        _ => ("text", "CHARACTER_MAXIMUM_LENGTH=65535 CHARACTER_OCTET_LENGTH=65535"),
    }
}

/// Makes a row of a list like `A=1 B=2` and further values.
fn row(fixed: &'static str, values: &[(&'static str, &str)]) -> Row {
    let fixed = fixed.split(' ').filter_map(|pair| pair.split_once('='));
    fixed.chain(values.iter().copied()).map(|(name, value)| (name, value.to_owned())).collect()
}

fn nothing(_: &Session) -> Vec<Row> {
    Vec::new()
}

fn databases(_: &Session) -> Vec<Row> {
    let fixed = "CATALOG_NAME=def DEFAULT_CHARACTER_SET_NAME=utf8mb4 DEFAULT_COLLATION_NAME=utf8mb4_bin \
        DEFAULT_ENCRYPTION=NO";
    [INFORMATION_SCHEMA, Z4].map(|name| row(fixed, &[("SCHEMA_NAME", name)])).into()
}

fn tables(_: &Session) -> Vec<Row> {
    let describe = |table: Definition| {
        let kind = if table.database() == Z4 { "BASE TABLE" } else { "SYSTEM VIEW" };
        let comment = if let Definition::Source(table) = table { table.comment() } else { "" };
        let fixed = "ENGINE=z4 VERSION=10 ROW_FORMAT=Dynamic TABLE_COLLATION=utf8mb4_bin CREATE_OPTIONS=";
        table.row(fixed, &[("TABLE_TYPE", kind), ("TABLE_COMMENT", comment)])
    };
    let mut rows: Vec<_> = all().map(describe).collect();
    rows.sort();
    rows
}

fn columns(_: &Session) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in all() {
        for ((name, ty), position) in table.columns().into_iter().zip(1..) {
            let key = table.key() == Some(name);
            let (full, sizes) = column_type(ty, key);
            let short = full.split('(').next().unwrap_or(full);
            let mut cells =
                table.row(sizes, &[("COLUMN_NAME", name), ("DATA_TYPE", short), ("COLUMN_TYPE", full)]);
            cells.push(("ORDINAL_POSITION", format!("{position}")));
            cells.extend(row("EXTRA= PRIVILEGES=select COLUMN_COMMENT= GENERATION_EXPRESSION=", &[]));
            cells.extend(row(
                if key { "IS_NULLABLE=NO COLUMN_KEY=PRI" } else { "IS_NULLABLE=YES COLUMN_KEY=" },
                &[],
            ));
            if ty == Type::Text {
                cells.extend(row("CHARACTER_SET_NAME=utf8mb4 COLLATION_NAME=utf8mb4_bin", &[]));
            }
            rows.push(cells);
        }
    }
    rows
}

/// We do not know the cardinality, but Oracle's ODBC driver crashes on NULL.
fn keys(_: &Session) -> Vec<Row> {
    let fixed = "CONSTRAINT_CATALOG=def CONSTRAINT_SCHEMA=z4 CONSTRAINT_NAME=PRIMARY ORDINAL_POSITION=1 \
        ENFORCED=YES NON_UNIQUE=0 INDEX_SCHEMA=z4 INDEX_NAME=PRIMARY SEQ_IN_INDEX=1 COLLATION=A NULLABLE= \
        CARDINALITY=0 INDEX_TYPE=BTREE COMMENT= INDEX_COMMENT= IS_VISIBLE=YES";
    all()
        .filter_map(|table| {
            Some(table.row(fixed, &[("COLUMN_NAME", table.key()?), ("CONSTRAINT_TYPE", "PRIMARY KEY")]))
        })
        .collect()
}

/// Returns the character sets, each with its default collation.
fn character_sets(_: &Session) -> Vec<Row> {
    let sets = [
        ("binary", "CHARACTER_SET_NAME=binary ID=63 MAXLEN=1 DESCRIPTION=Bytes"),
        ("utf8mb4_bin", "CHARACTER_SET_NAME=utf8mb4 ID=46 MAXLEN=4 DESCRIPTION=UTF-8"),
    ];
    let common = row("IS_DEFAULT=Yes IS_COMPILED=Yes SORTLEN=1", &[("PAD_ATTRIBUTE", "NO PAD")]);
    sets.map(|(name, fixed)| {
        [row(fixed, &[("COLLATION_NAME", name), ("DEFAULT_COLLATE_NAME", name)]), common.clone()].concat()
    })
    .into()
}

fn collations(session: &Session) -> Vec<Row> {
    let others = collation::NAMES.map(|(name, id)| {
        let padding = if name.contains("0900") { "NO PAD" } else { "PAD SPACE" };
        let values = [("COLLATION_NAME", name), ("ID", &id.to_string()), ("PAD_ATTRIBUTE", padding)];
        row("CHARACTER_SET_NAME=utf8mb4 IS_DEFAULT= IS_COMPILED=Yes SORTLEN=1", &values)
    });
    character_sets(session).into_iter().chain(others).collect()
}

fn engines(_: &Session) -> Vec<Row> {
    vec![row(
        "ENGINE=z4 SUPPORT=DEFAULT TRANSACTIONS=NO XA=NO SAVEPOINTS=NO",
        &[("COMMENT", "Live data, read-only")],
    )]
}

/// Drivers ask for the reserved words that standard SQL does not have, to know which names need quotes.
fn keywords(_: &Session) -> Vec<Row> {
    let words = "DIV EXPLAIN GROUPS KEY KILL LIMIT REGEXP RLIKE SEPARATOR SHOW STRAIGHT_JOIN USE XOR";
    words.split(' ').map(|word| row("RESERVED=1", &[("WORD", word)])).collect()
}

fn privileges(session: &Session) -> Vec<Row> {
    vec![row(
        "TABLE_CATALOG=def PRIVILEGE_TYPE=SELECT IS_GRANTABLE=NO",
        &[("GRANTEE", &format!("'{}'@'%'", session.user()))],
    )]
}

fn variables(session: &Session, global: bool) -> Vec<Row> {
    let sorted: BTreeMap<_, _> = session.system_variables(global).collect();
    sorted
        .into_iter()
        .map(|(name, value)| row("", &[("VARIABLE_NAME", name), ("VARIABLE_VALUE", value)]))
        .collect()
}

const LISTINGS: &[Listing] = &[
    Listing {
        name: "CHARACTER_SETS",
        columns: "CHARACTER_SET_NAME DEFAULT_COLLATE_NAME DESCRIPTION MAXLEN#",
        rows: character_sets,
    },
    Listing {
        name: "CHECK_CONSTRAINTS",
        columns: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME CHECK_CLAUSE",
        rows: nothing,
    },
    Listing {
        name: "COLLATIONS",
        columns: "COLLATION_NAME CHARACTER_SET_NAME ID# IS_DEFAULT IS_COMPILED SORTLEN# PAD_ATTRIBUTE",
        rows: collations,
    },
    Listing {
        name: "COLLATION_CHARACTER_SET_APPLICABILITY",
        columns: "COLLATION_NAME CHARACTER_SET_NAME",
        rows: collations,
    },
    Listing {
        name: "COLUMNS",
        columns: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME COLUMN_NAME ORDINAL_POSITION# COLUMN_DEFAULT \
            IS_NULLABLE DATA_TYPE CHARACTER_MAXIMUM_LENGTH# CHARACTER_OCTET_LENGTH# \
            NUMERIC_PRECISION# NUMERIC_SCALE# DATETIME_PRECISION# CHARACTER_SET_NAME COLLATION_NAME \
            COLUMN_TYPE COLUMN_KEY EXTRA PRIVILEGES COLUMN_COMMENT GENERATION_EXPRESSION SRS_ID#",
        rows: columns,
    },
    Listing {
        name: "COLUMN_PRIVILEGES",
        columns: "GRANTEE TABLE_CATALOG TABLE_SCHEMA TABLE_NAME COLUMN_NAME PRIVILEGE_TYPE IS_GRANTABLE",
        rows: nothing,
    },
    Listing {
        name: "COLUMN_STATISTICS",
        columns: "SCHEMA_NAME TABLE_NAME COLUMN_NAME HISTOGRAM",
        rows: nothing,
    },
    Listing { name: "ENGINES", columns: "ENGINE SUPPORT COMMENT TRANSACTIONS XA SAVEPOINTS", rows: engines },
    Listing {
        name: "EVENTS",
        columns: "EVENT_CATALOG EVENT_SCHEMA EVENT_NAME DEFINER EVENT_DEFINITION EVENT_TYPE STATUS \
            EVENT_COMMENT",
        rows: nothing,
    },
    Listing {
        name: "FILES",
        columns: "FILE_ID# FILE_NAME FILE_TYPE TABLESPACE_NAME TABLE_CATALOG TABLE_SCHEMA TABLE_NAME \
            LOGFILE_GROUP_NAME ENGINE TOTAL_EXTENTS# EXTENT_SIZE# INITIAL_SIZE# EXTRA",
        rows: nothing,
    },
    Listing {
        name: "GLOBAL_VARIABLES",
        columns: "VARIABLE_NAME VARIABLE_VALUE",
        rows: |session| variables(session, true),
    },
    Listing { name: "KEYWORDS", columns: "WORD RESERVED#", rows: keywords },
    Listing {
        name: "KEY_COLUMN_USAGE",
        columns: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME TABLE_CATALOG TABLE_SCHEMA \
            TABLE_NAME COLUMN_NAME ORDINAL_POSITION# POSITION_IN_UNIQUE_CONSTRAINT# \
            REFERENCED_TABLE_SCHEMA REFERENCED_TABLE_NAME REFERENCED_COLUMN_NAME",
        rows: keys,
    },
    Listing {
        name: "PARAMETERS",
        columns: "SPECIFIC_CATALOG SPECIFIC_SCHEMA SPECIFIC_NAME ORDINAL_POSITION# PARAMETER_MODE \
            PARAMETER_NAME DATA_TYPE CHARACTER_MAXIMUM_LENGTH# CHARACTER_OCTET_LENGTH# \
            NUMERIC_PRECISION# NUMERIC_SCALE# DATETIME_PRECISION# CHARACTER_SET_NAME COLLATION_NAME \
            DTD_IDENTIFIER ROUTINE_TYPE",
        rows: nothing,
    },
    Listing {
        name: "PARTITIONS",
        columns: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME PARTITION_NAME SUBPARTITION_NAME \
            PARTITION_ORDINAL_POSITION# SUBPARTITION_ORDINAL_POSITION# PARTITION_METHOD \
            PARTITION_EXPRESSION PARTITION_DESCRIPTION TABLE_ROWS# AVG_ROW_LENGTH# DATA_LENGTH# \
            MAX_DATA_LENGTH# INDEX_LENGTH# DATA_FREE# TABLESPACE_NAME",
        rows: nothing,
    },
    Listing {
        name: "PLUGINS",
        columns: "PLUGIN_NAME PLUGIN_VERSION PLUGIN_STATUS PLUGIN_TYPE",
        rows: nothing,
    },
    Listing {
        name: "REFERENTIAL_CONSTRAINTS",
        columns: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME UNIQUE_CONSTRAINT_CATALOG \
            UNIQUE_CONSTRAINT_SCHEMA UNIQUE_CONSTRAINT_NAME MATCH_OPTION UPDATE_RULE DELETE_RULE \
            TABLE_NAME REFERENCED_TABLE_NAME",
        rows: nothing,
    },
    Listing {
        name: "ROUTINES",
        columns: "SPECIFIC_NAME ROUTINE_CATALOG ROUTINE_SCHEMA ROUTINE_NAME ROUTINE_TYPE DATA_TYPE \
            DTD_IDENTIFIER ROUTINE_BODY ROUTINE_DEFINITION IS_DETERMINISTIC CREATED@ LAST_ALTERED@ \
            ROUTINE_COMMENT DEFINER",
        rows: nothing,
    },
    Listing {
        name: "SCHEMATA",
        columns: "CATALOG_NAME SCHEMA_NAME DEFAULT_CHARACTER_SET_NAME DEFAULT_COLLATION_NAME SQL_PATH \
            DEFAULT_ENCRYPTION",
        rows: databases,
    },
    Listing {
        name: "SCHEMA_PRIVILEGES",
        columns: "GRANTEE TABLE_CATALOG TABLE_SCHEMA PRIVILEGE_TYPE IS_GRANTABLE",
        rows: nothing,
    },
    Listing { name: "SESSION_STATUS", columns: "VARIABLE_NAME VARIABLE_VALUE", rows: nothing },
    Listing {
        name: "SESSION_VARIABLES",
        columns: "VARIABLE_NAME VARIABLE_VALUE",
        rows: |session| variables(session, false),
    },
    Listing {
        name: "STATISTICS",
        columns: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME NON_UNIQUE# INDEX_SCHEMA INDEX_NAME SEQ_IN_INDEX# \
            COLUMN_NAME COLLATION CARDINALITY# SUB_PART# PACKED NULLABLE INDEX_TYPE COMMENT \
            INDEX_COMMENT IS_VISIBLE EXPRESSION",
        rows: keys,
    },
    Listing {
        name: "TABLES",
        columns: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME TABLE_TYPE ENGINE VERSION# ROW_FORMAT TABLE_ROWS# \
            AVG_ROW_LENGTH# DATA_LENGTH# MAX_DATA_LENGTH# INDEX_LENGTH# DATA_FREE# AUTO_INCREMENT# \
            CREATE_TIME@ UPDATE_TIME@ CHECK_TIME@ TABLE_COLLATION CHECKSUM# CREATE_OPTIONS \
            TABLE_COMMENT",
        rows: tables,
    },
    Listing {
        name: "TABLE_CONSTRAINTS",
        columns: "CONSTRAINT_CATALOG CONSTRAINT_SCHEMA CONSTRAINT_NAME TABLE_SCHEMA TABLE_NAME \
            CONSTRAINT_TYPE ENFORCED",
        rows: keys,
    },
    Listing {
        name: "TABLE_PRIVILEGES",
        columns: "GRANTEE TABLE_CATALOG TABLE_SCHEMA TABLE_NAME PRIVILEGE_TYPE IS_GRANTABLE",
        rows: nothing,
    },
    Listing {
        name: "TRIGGERS",
        columns: "TRIGGER_CATALOG TRIGGER_SCHEMA TRIGGER_NAME EVENT_MANIPULATION EVENT_OBJECT_SCHEMA \
            EVENT_OBJECT_TABLE ACTION_ORDER# ACTION_STATEMENT ACTION_TIMING CREATED@ SQL_MODE \
            DEFINER",
        rows: nothing,
    },
    Listing {
        name: "USER_PRIVILEGES",
        columns: "GRANTEE TABLE_CATALOG PRIVILEGE_TYPE IS_GRANTABLE",
        rows: privileges,
    },
    Listing {
        name: "VIEWS",
        columns: "TABLE_CATALOG TABLE_SCHEMA TABLE_NAME VIEW_DEFINITION CHECK_OPTION IS_UPDATABLE DEFINER \
            SECURITY_TYPE",
        rows: nothing,
    },
];
