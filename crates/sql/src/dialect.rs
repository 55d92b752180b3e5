//! From the text of a statement to tokens and to a syntax tree, by MySQL's rules.
//!
//! sqlparser has a dialect for MySQL, but it binds operators as PostgreSQL does. It reads `a XOR b = c` as
//! `(a XOR b) = c`, for example, and takes `||` for concatenation. Ours has MySQL's order. We also keep the place of
//! each token in the text, because a result column is named by its expression exactly as it was written.

use std::any::TypeId;
use std::cell::{Cell, OnceCell};
use std::ops::Range;

use sqlparser::ast::{CastKind, DataType, Expr, Interval, Query, Select, UnaryOperator};
use sqlparser::dialect::{Dialect, MySqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer, Whitespace};

use crate::error::{Error, Result, refuse};
use crate::running;
use crate::session::Session;

/// The length of the longest statement.
pub const STATEMENT_BYTES_MAX: usize = 1 << 20;
/// A token and its node in the tree take hundreds of bytes. This is enough for an IN with 15,000 ids.
const PIECES_MAX: usize = 65_536;
/// `1 + 1 + 1 …` nests without parentheses, and trees are walked recursively. So only so many tokens may be something
/// else than literals and commas.
const WORDS_MAX: usize = 5000;
/// sqlparser copies the left side of each DIV, and cannot be interrupted meanwhile.
const DIVISIONS_MAX: usize = 64;
/// How deep parentheses, calls and subqueries may nest.
const NESTING_MAX: usize = 64;
/// sqlparser tries several readings of some forms, so nesting them takes exponential time. It may therefore begin only
/// so many expressions for each token. An ordinary statement needs fewer than one.
const ATTEMPTS_PER_TOKEN: usize = 64;
/// Beginning an expression takes about as long as reading this many bytes.
const ATTEMPT_WORK: usize = 256;
/// The version of MySQL that decides whether a comment like `/*!80000 … */` is a part of the statement.
const VERSION: u32 = 80036;
/// Valid MySQL that sqlparser cannot parse. Each row has the enclosing function (empty for anywhere), the keywords to
/// look for, and the error text.
const UNPARSED: [(&str, &str, &str); 10] = [
    ("", "LOCK IN SHARE MODE", "LOCK IN SHARE MODE: z4's SQL interface is read-only"),
    ("", "SOUNDS LIKE", "SOUNDS LIKE"),
    ("", "INTO", "INTO: store the result in your client instead"),
    ("", ") FROM FIRST OVER", "FROM FIRST: leave it out"),
    ("CAST", "CHARACTER SET|CHARSET", "a character set in CAST: use CONVERT(… USING utf8mb4)"),
    ("CONVERT", "CHARSET", "CHARSET in CONVERT: use CONVERT(… USING utf8mb4)"),
    ("CHAR", "USING", "CHAR(… USING …)"),
    ("INTERVAL", ",", "the function INTERVAL: use CASE"),
    ("JSON_VALUE", "ON EMPTY|ON ERROR", "ON EMPTY and ON ERROR: use COALESCE()"),
    ("WEIGHT_STRING", "AS", "the function WEIGHT_STRING"),
];

/// A statement as tokens, without white space and comments. Parameters are numbered from 0.
pub(crate) struct Tokens {
    text: String,
    pub(crate) tokens: Vec<TokenWithSpan>,
    /// Where each token is in the text.
    places: Vec<Range<usize>>,
    pub(crate) parameters: usize,
}

impl Tokens {
    pub(crate) fn new(text: &str, session: &Session) -> Result<Self> {
        if text.len() > STATEMENT_BYTES_MAX
            || text.bytes().filter(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric()).count()
                > PIECES_MAX
        {
            return Err(Error::limit(
                "the statement is too long: split it, or pass long texts as parameters",
            ));
        }
        let mut text = text.to_owned();
        let mut all = tokenize(&text)?;
        if open_comments(&mut text, &all) {
            all = tokenize(&text)?;
        }
        all.retain(|(token, _)| !matches!(token.token, Token::Whitespace(_)));
        while all.pop_if(|(last, _)| last.token == Token::SemiColon).is_some() {}
        let (tokens, places) = all.into_iter().unzip();
        let mut tokens = Self { text, tokens, places, parameters: 0 };
        tokens.adapt(session)?;
        Ok(tokens)
    }

    /// Replaces the tokens that sqlparser would misunderstand.
    fn adapt(&mut self, session: &Session) -> Result<()> {
        let (mut words, mut divisions) = (0, 0);
        for at in 0..self.tokens.len() {
            let called = self.tokens.get(at + 1).is_some_and(|next| next.token == Token::LParen);
            divisions += usize::from(self.is(at, "DIV"));
            let written = &self.text[self.places[at].clone()];
            let token = &mut self.tokens[at].token;
            words += usize::from(!matches!(
                token,
                Token::Comma | Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_)
            ));
            *token = match &*token {
                Token::SemiColon => {
                    return refuse(
                        "multiple statements here: enable your driver's multi-statement option, and do not prepare them",
                    );
                }
                Token::StringConcat if session.has_mode("PIPES_AS_CONCAT") => {
                    return refuse("|| under PIPES_AS_CONCAT: use CONCAT()");
                }
                Token::StringConcat => Token::make_keyword("OR"),
                Token::Overlap => Token::make_keyword("AND"),
                Token::Word(word) if word.keyword == Keyword::MOD && !called => Token::Mod,
                Token::DoubleQuotedString(name) if session.has_mode("ANSI_QUOTES") => {
                    Token::make_word(name, Some('`'))
                }
                Token::SingleQuotedString(_) | Token::DoubleQuotedString(_) if written.contains('\\') => {
                    Token::SingleQuotedString(unescape(written))
                }
                Token::Placeholder(mark) if mark == "?" => {
                    self.parameters += 1;
                    Token::Placeholder(format!("?{}", self.parameters - 1))
                }
                Token::Placeholder(_) | Token::Number(_, true) => {
                    return Err(Error::syntax(format!("unexpected {token}")));
                }
                _ => continue,
            };
        }
        if divisions > DIVISIONS_MAX {
            return Err(Error::limit(format!("the statement has more than {DIVISIONS_MAX} DIVs: split it")));
        }
        if words > WORDS_MAX {
            return Err(Error::limit(format!(
                "the statement has more than {WORDS_MAX} words and operators: split it"
            )));
        }
        Ok(())
    }

    /// Returns the text of some tokens.
    pub(crate) fn text(&self, tokens: Range<usize>) -> &str {
        if tokens.is_empty() {
            ""
        } else {
            &self.text[self.places[tokens.start].start..self.places[tokens.end - 1].end]
        }
    }

    /// Parses the tokens from `start` on as a query.
    pub(crate) fn query(&self, start: usize) -> Result<Box<Query>> {
        let mut tokens = Vec::new();
        for (at, token) in self.tokens.iter().enumerate().skip(start) {
            tokens.push(token.clone());

            // sqlparser needs to be told what TRIM removes.
            let is_in_trim = at >= 2 && self.is(at - 2, "TRIM");
            if is_in_trim && (KeywordParser { tokens: self, at }).sees("LEADING FROM|TRAILING FROM|BOTH FROM")
            {
                tokens.push(TokenWithSpan::new(Token::SingleQuotedString(" ".into()), token.span));
            }
        }

        let attempts_left = Cell::new(ATTEMPTS_PER_TOKEN * tokens.len());
        let dialect = Z4Dialect { attempts_left, ..Z4Dialect::default() };
        let mut parser =
            Parser::new(&dialect).with_recursion_limit(NESTING_MAX).with_tokens_with_locations(tokens);
        let query = parser.parse_query().and_then(|query| parser.expect_token(&Token::EOF).map(|_| query));

        // The parser may have replaced our error, or have found another reading after it.
        if let Some(error) = dialect.stopped_by.get() {
            return Err(error.clone());
        }
        query.map_err(|error| match error {
            ParserError::RecursionLimitExceeded => {
                Error::limit(format!("the statement nests deeper than {NESTING_MAX} levels: simplify it"))
            }
            ParserError::ParserError(message) | ParserError::TokenizerError(message) => {
                self.unparsed_form().map_or_else(|| Error::syntax(message), Error::unsupported)
            }
        })
    }

    /// Searches the statement for syntax that is listed in [`UNPARSED`], and returns its error text.
    fn unparsed_form(&self) -> Option<&'static str> {
        let mut open_calls = Vec::new();
        for (at, token) in self.tokens.iter().enumerate() {
            match token.token {
                Token::LParen => open_calls.push(at.saturating_sub(1)),
                Token::RParen => drop(open_calls.pop()),
                _ => {}
            }

            for (function, phrases, name) in UNPARSED {
                let is_inside =
                    function.is_empty() || open_calls.last().is_some_and(|call| self.is(*call, function));
                if is_inside && (KeywordParser { tokens: self, at }).sees(phrases) {
                    return Some(name);
                }
            }
        }
        None
    }

    /// Returns where the item of a list ends that starts at a token.
    pub(crate) fn item_end(&self, start: usize) -> usize {
        use Keyword::{EXCEPT, FOR, FROM, GROUP, HAVING, INTERSECT, LIMIT, ORDER, UNION, WHERE, WINDOW};
        let mut depth = 0;
        for (at, token) in self.tokens.iter().enumerate().skip(start) {
            match &token.token {
                Token::Comma | Token::RParen if depth == 0 => return at,
                Token::LParen => depth += 1,
                Token::RParen => depth -= 1,
                Token::Word(word)
                    if depth == 0
                        && self.tokens[at - 1].token != Token::Period
                        && [
                            FROM, WHERE, GROUP, HAVING, WINDOW, ORDER, LIMIT, UNION, EXCEPT, INTERSECT, FOR,
                        ]
                        .contains(&word.keyword) =>
                {
                    return at;
                }
                _ => {}
            }
        }
        self.tokens.len()
    }

    /// Returns the text of each item that a SELECT selects.
    pub(crate) fn labels(&self, select: &Select) -> Vec<&str> {
        const MODIFIERS: &str = "ALL DISTINCT DISTINCTROW HIGH_PRIORITY STRAIGHT_JOIN SQL_NO_CACHE \
            SQL_BIG_RESULT SQL_SMALL_RESULT SQL_BUFFER_RESULT";
        let mut start =
            self.tokens.partition_point(|token| token.span.start <= select.select_token.0.span.start);
        while MODIFIERS.split(' ').any(|modifier| self.is(start, modifier)) {
            start += 1;
        }
        let label = |_| {
            let item = start..self.item_end(start);
            start = item.end + 1;
            self.text(item)
        };
        select.projection.iter().map(label).collect()
    }

    fn is(&self, at: usize, word: &str) -> bool {
        at < self.tokens.len() && self.text(at..at + 1).eq_ignore_ascii_case(word)
    }
}

fn tokenize(text: &str) -> Result<Vec<(TokenWithSpan, Range<usize>)>> {
    let tokens =
        Tokenizer::new(&Z4Dialect::default(), text).tokenize_with_location().map_err(Error::syntax)?;
    let (mut characters, mut here) = (text.char_indices(), Location::new(1, 1));
    let place = |token: TokenWithSpan| {
        let start = characters.offset();
        while here < token.span.end
            && let Some((_, character)) = characters.next()
        {
            here = if character == '\n' {
                Location::new(here.line + 1, 1)
            } else {
                Location::new(here.line, here.column + 1)
            };
        }
        (token, start..characters.offset())
    };
    Ok(tokens.into_iter().map(place).collect())
}

/// Returns the value of a string with its quotes. sqlparser also knows `\a` and `\f`, which MySQL does not.
fn unescape(written: &str) -> String {
    let mut characters = written[1..written.len() - 1].chars();
    let mut text = String::new();
    while let Some(character) = characters.next() {
        if character != '\\' && !written.starts_with(character) {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('0') => text.push('\0'),
            Some('b') => text.push('\x08'),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('t') => text.push('\t'),
            Some('Z') => text.push('\x1a'),
            Some(wildcard @ ('%' | '_')) => text.extend(['\\', wildcard]),
            other => text.extend(other),
        }
    }
    text
}

/// Blanks out the marks around comments that MySQL executes. Returns true if there were any.
fn open_comments(text: &mut String, tokens: &[(TokenWithSpan, Range<usize>)]) -> bool {
    let mut opened = false;
    for (token, place) in tokens {
        let Token::Whitespace(Whitespace::MultiLineComment(comment)) = &token.token else { continue };
        let Some(body) = comment.strip_prefix('!') else { continue };
        let digits = Some(body.bytes().take(6).take_while(u8::is_ascii_digit).count())
            .filter(|digits| *digits >= 5)
            .unwrap_or(0);
        if body[..digits].parse().unwrap_or(0) <= VERSION {
            text.replace_range(place.start..place.start + 3 + digits, &" ".repeat(3 + digits));
            text.replace_range(place.end - 2..place.end, "  ");
            opened = true;
        }
    }
    opened
}

/// Reads the statements that are only a sequence of words, such as SHOW and SET.
pub(crate) struct KeywordParser<'a> {
    pub(crate) tokens: &'a Tokens,
    pub(crate) at: usize,
}

impl<'a> KeywordParser<'a> {
    /// Takes the first of the phrases that comes next. They are separated by `|`, and their words by spaces.
    pub(crate) fn take(&mut self, phrases: &str) -> bool {
        let next =
            |phrase: &&str| phrase.split(' ').zip(self.at..).all(|(word, at)| self.tokens.is(at, word));
        let length = phrases.split('|').find(next).map_or(0, |phrase| phrase.split(' ').count());
        self.at += length;
        length > 0
    }

    /// Returns true if one of the phrases comes next.
    pub(crate) fn sees(&self, phrases: &str) -> bool {
        Self { ..*self }.take(phrases)
    }

    /// Takes a word, a string or a number.
    pub(crate) fn name(&mut self) -> Result<&'a str> {
        let name = match self.tokens.tokens.get(self.at).map(|token| &token.token) {
            Some(Token::Word(word)) => &word.value,
            Some(
                Token::SingleQuotedString(text) | Token::DoubleQuotedString(text) | Token::Number(text, _),
            ) => text,
            _ => return Err(Error::syntax(format!("expected a name near '{}'", self.rest()))),
        };
        self.at += 1;
        Ok(name)
    }

    pub(crate) fn rest(&self) -> &'a str {
        self.tokens.text(self.at..self.tokens.tokens.len())
    }

    pub(crate) fn end(&self) -> Result<()> {
        if self.rest().is_empty() {
            Ok(())
        } else {
            Err(Error::syntax(format!("unexpected '{}'", self.rest())))
        }
    }
}

#[derive(Debug, Default)]
struct Z4Dialect {
    /// How many more expressions the parser may begin.
    attempts_left: Cell<usize>,
    /// Why the parser must stop. Its own errors cannot carry ours.
    stopped_by: OnceCell<Error>,
}

impl Z4Dialect {
    /// Counts an attempt to parse an expression, and fails if the parser must stop.
    fn begin_attempt(&self) -> Result<()> {
        let left = self.attempts_left.get().checked_sub(1);
        let too_complex = || Error::limit("the statement is too complex to parse: simplify it");
        self.attempts_left.set(left.ok_or_else(too_complex)?);
        running::spend(ATTEMPT_WORK)
    }
}

const STOCK: MySqlDialect = MySqlDialect {};

// How tightly operators bind. sqlparser has AND at 10, IN at 20, & at 23, + at 30 and * at 40.
const XOR: u8 = 7;
const COMPARISON: u8 = 18;
const LIKE: u8 = 20;
const SHIFT: u8 = 25;
const BIT_XOR: u8 = 45;
const PREFIX: u8 = 48;
const ARROW: u8 = 60;

type Parsed<T> = Option<std::result::Result<T, ParserError>>;

macro_rules! as_in_the_stock_dialect {
    ($($question:ident)*) => {$(
        fn $question(&self) -> bool {
            STOCK.$question()
        }
    )*};
}

impl Dialect for Z4Dialect {
    as_in_the_stock_dialect! {
        supports_string_literal_backslash_escape supports_string_literal_concatenation ignores_wildcard_escapes
        supports_numeric_prefix supports_bitwise_shift_operators require_interval_qualifier supports_limit_comma
        supports_table_hints requires_single_line_comment_whitespace supports_hash_comment supports_match_against
        supports_select_modifiers supports_data_type_signed_suffix supports_cross_join_constraint
        supports_group_by_with_modifier supports_literal_prefix_in_qualified_name
    }

    fn dialect(&self) -> TypeId {
        STOCK.dialect()
    }

    fn allow_extract_custom(&self) -> bool {
        true
    }

    fn is_identifier_start(&self, character: char) -> bool {
        STOCK.is_identifier_start(character)
    }

    fn is_identifier_part(&self, character: char) -> bool {
        STOCK.is_identifier_part(character)
    }

    fn is_delimited_identifier_start(&self, character: char) -> bool {
        character == '`'
    }

    fn is_table_factor_alias(&self, explicit: bool, keyword: &Keyword, parser: &mut Parser) -> bool {
        STOCK.is_table_factor_alias(explicit, keyword, parser)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        match precedence {
            Precedence::Xor => XOR,
            Precedence::Eq | Precedence::Is => COMPARISON,
            Precedence::Like => LIKE,
            other => STOCK.prec_value(other),
        }
    }

    fn get_next_precedence(&self, parser: &Parser) -> Parsed<u8> {
        match parser.peek_token_ref().token {
            Token::ShiftLeft | Token::ShiftRight => Some(Ok(SHIFT)),
            Token::Caret => Some(Ok(BIT_XOR)),
            Token::Arrow | Token::LongArrow => Some(Ok(ARROW)),
            _ => None,
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Parsed<Expr> {
        if let Err(error) = self.begin_attempt() {
            self.attempts_left.set(0);
            self.stopped_by.get_or_init(|| error);
            // After any other error, the parser would try another reading.
            return Some(Err(ParserError::RecursionLimitExceeded));
        }

        let (operator, precedence) = match &parser.peek_token_ref().token {
            Token::ExclamationMark => (Some(UnaryOperator::Not), PREFIX),
            Token::Minus => (Some(UnaryOperator::Minus), PREFIX),
            Token::Word(word) if word.keyword == Keyword::NOT => {
                (Some(UnaryOperator::Not), self.prec_value(Precedence::UnaryNot))
            }
            Token::Word(word) if word.keyword == Keyword::BINARY => (None, PREFIX),
            Token::Word(word) if word.keyword == Keyword::INTERVAL => return Some(parse_interval(parser)),
            _ => return None,
        };
        parser.advance_token();
        Some(parser.parse_subexpr(precedence).map(Box::new).map(|expr| match operator {
            Some(op) => Expr::UnaryOp { op, expr },
            None => {
                Expr::Cast { kind: CastKind::Cast, expr, data_type: DataType::Binary(None), format: None }
            }
        }))
    }

    fn parse_infix(&self, parser: &mut Parser, left: &Expr, precedence: u8) -> Parsed<Expr> {
        STOCK.parse_infix(parser, left, precedence)
    }
}

/// sqlparser does not know units such as `HOUR_MINUTE`.
fn parse_interval(parser: &mut Parser) -> std::result::Result<Expr, ParserError> {
    parser.advance_token();
    Ok(Expr::Interval(Interval {
        value: Box::new(parser.parse_expr()?),
        leading_field: Some(parser.parse_date_time_field()?),
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    }))
}
