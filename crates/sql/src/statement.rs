//! Tells the kinds of statements apart by their first words, and reads those that are not queries.
//!
//! Transactions and locks are accepted and do nothing, because drivers and dump programs send them unasked. Each
//! statement reads the data as it is at that moment.

use sqlparser::tokenizer::Token;

use crate::dialect::{KeywordParser, Tokens};
use crate::error::{Error, Result, refuse};
use crate::session::Session;
use crate::show;

const QUERY: &str = "SELECT|WITH|(";
const HARMLESS: &str = "ROLLBACK TO|ROLLBACK WORK TO|SAVEPOINT|RELEASE SAVEPOINT|LOCK|UNLOCK|FLUSH";
const WRITES: &str =
    "INSERT|UPDATE|DELETE|REPLACE|CREATE|DROP|ALTER|TRUNCATE|RENAME|GRANT|REVOKE|LOAD|OPTIMIZE|REPAIR";
const OTHERS: &str =
    "ANALYZE|CALL|CHECK|CHECKSUM|DEALLOCATE|DO|EXECUTE|HANDLER|HELP|PREPARE|RESET|SHUTDOWN|TABLE|VALUES|XA";

pub(crate) enum Statement {
    Query,
    /// SHOW or DESCRIBE, as the query that answers it.
    Show(Tokens),
    /// EXPLAIN of the query that starts at this token.
    Explain(usize),
    /// The names of variables in lower case, with their new values. Only user variables keep their `@`.
    Set(Vec<(String, Setting)>),
    Use(String),
    Kill {
        connection: u64,
        query_only: bool,
    },
    Begin,
    /// COMMIT or ROLLBACK.
    End,
    Nothing,
}

pub(crate) enum Setting {
    Default,
    Word(String),
    /// A query that computes the value.
    Query(Tokens),
}

pub(crate) fn classify(tokens: &Tokens, session: &Session) -> Result<Statement> {
    let words = &mut KeywordParser { tokens, at: 0 };
    if words.sees(QUERY) {
        Ok(Statement::Query)
    } else if tokens.tokens.is_empty() || words.sees(HARMLESS) {
        Ok(Statement::Nothing)
    } else if words.sees("BEGIN|START TRANSACTION") {
        Ok(Statement::Begin)
    } else if words.sees("COMMIT|ROLLBACK") {
        Ok(Statement::End)
    } else if words.take("SET") {
        set(words, session).map(Statement::Set)
    } else if words.take("SHOW") {
        Tokens::new(&show::show(words, session)?, session).map(Statement::Show)
    } else if words.take("EXPLAIN|DESCRIBE|DESC") {
        words.take("EXTENDED|FORMAT = TRADITIONAL");
        if words.sees(QUERY) {
            Ok(Statement::Explain(words.at))
        } else if words.sees("FORMAT|ANALYZE|FOR") || words.sees(WRITES) {
            refuse(format!("EXPLAIN {}: use EXPLAIN SELECT", words.name()?))
        } else {
            Tokens::new(&show::describe(words, session)?, session).map(Statement::Show)
        }
    } else if words.take("USE") {
        let database = words.name()?.to_owned();
        words.end().map(|()| Statement::Use(database))
    } else if words.take("KILL") {
        let query_only = !words.take("CONNECTION") && words.take("QUERY");
        let connection =
            words.rest().parse().map_err(|_| Error::syntax("KILL needs an id from SHOW PROCESSLIST"))?;
        Ok(Statement::Kill { connection, query_only })
    } else if words.sees(WRITES) {
        Err(Error::new(
            1290,
            "HY000",
            "SQL is read-only in z4: use z4t or a client library to change something",
        ))
    } else if words.sees(OTHERS) {
        refuse(format!("the statement {}", words.name()?.to_uppercase()))
    } else {
        Err(Error::syntax(format!("expected SELECT, SHOW or SET near '{}'", words.rest())))
    }
}

fn set(words: &mut KeywordParser<'_>, session: &Session) -> Result<Vec<(String, Setting)>> {
    let mut settings = Vec::new();
    let word = |name: &str, value: &str| (name.to_owned(), Setting::Word(value.to_owned()));
    loop {
        if words.sees("GLOBAL|PERSIST|@@GLOBAL|@@PERSIST|PASSWORD|ROLE|STATEMENT") {
            return refuse(format!("SET {}", words.name()?));
        }
        words.take("SESSION|LOCAL|OPTION|@@SESSION .|@@LOCAL .");
        words.take("TRANSACTION");
        if words.take("ISOLATION LEVEL") {
            let levels = ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
            let level = levels
                .into_iter()
                .find(|level| words.take(level))
                .ok_or_else(|| Error::syntax("unknown isolation level"))?;
            settings.extend(
                ["transaction_isolation", "tx_isolation"].map(|name| word(name, &level.replace(' ', "-"))),
            );
        } else if let Some((_, value)) =
            [("READ ONLY", "ON"), ("READ WRITE", "OFF")].iter().find(|mode| words.take(mode.0))
        {
            settings.extend(["transaction_read_only", "tx_read_only"].map(|name| word(name, value)));
        } else if words.take("NAMES|CHARACTER SET|CHARSET") {
            let charset = if words.take("DEFAULT") { "utf8mb4" } else { words.name()? };
            settings.extend(
                ["character_set_client", "character_set_connection", "character_set_results"]
                    .map(|name| word(name, charset)),
            );
            if words.take("COLLATE") {
                settings.push(word("collation_connection", words.name()?));
            }
        } else {
            settings.push(assignment(words, session)?);
        }
        if !words.take(",") {
            return words.end().map(|()| settings);
        }
    }
}

fn assignment(words: &mut KeywordParser<'_>, session: &Session) -> Result<(String, Setting)> {
    let name = words.name()?.trim_start_matches("@@").to_lowercase();
    if !words.take("=|:=") {
        return Err(Error::syntax(format!("expected = after {name}")));
    }
    let value = words.at..words.tokens.item_end(words.at);
    words.at = value.end;
    let setting =
        match words.tokens.tokens[value.clone()].iter().map(|token| &token.token).collect::<Vec<_>>()[..] {
            [Token::Word(word)] if !name.starts_with('@') && !word.value.starts_with('@') => {
                if word.value.eq_ignore_ascii_case("DEFAULT") {
                    Setting::Default
                } else {
                    Setting::Word(word.value.clone())
                }
            }
            _ => Setting::Query(Tokens::new(&format!("SELECT ({})", words.tokens.text(value)), session)?),
        };
    Ok((name, setting))
}
