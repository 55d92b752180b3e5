//! A compiled expression with its type, and MySQL's conversions between types.

use rusqlite::types::ValueRef;

use crate::calendar::SECOND;
use crate::collation::Collation;
use crate::error::{Error, Result, UNREADABLE, refuse};
use crate::functions::{Cell, FUNCTIONS, IntoCell, borrow, hex};
use crate::json;
use crate::number::Decimal;
use crate::value::{Type, Value};

/// A call with constant arguments is replaced by its result, unless that is longer than this.
const FOLDED_BYTES_MAX: usize = 4096;

/// A column of a table of the source: the number of the table in the query, and the index of the column.
pub(crate) type ColumnOrigin = (usize, usize);

#[derive(Debug, Clone)]
pub(super) struct TypedExpr {
    /// The expression for SQLite. It can be an operand without further parentheses.
    pub(super) sql: String,
    pub(super) ty: Type,
    /// For a decimal, how many digits it really has after the point. MySQL shows `1 / 3` as 0.3333, but goes on
    /// computing with 0.333333333.
    pub(super) kept: u8,
    /// The value, if it is known now.
    pub(super) constant: Option<Cell>,
    /// The column, if the expression is nothing else.
    pub(super) origin: Option<ColumnOrigin>,
    /// For a text, how it compares if not by its bytes. What is made of such a text has its collation too.
    pub(super) collation: Option<Collation>,
    /// Whether this integer is TRUE, FALSE or a condition. As JSON, it is then `true` or `false`.
    pub(super) is_boolean: bool,
    /// Whether this is a column with the ids of tasks.
    pub(super) is_task_id: bool,
}

impl TypedExpr {
    pub(super) fn new(sql: String, ty: Type) -> Self {
        Self {
            sql,
            ty,
            kept: scale(ty),
            constant: None,
            origin: None,
            collation: None,
            is_boolean: false,
            is_task_id: false,
        }
    }

    /// Returns another expression whose values are taken from those of this one.
    pub(super) fn passed_on(&self, sql: String) -> Self {
        Self { collation: self.collation, ..Self::new(sql, self.ty) }
    }

    pub(super) fn boolean(self) -> Self {
        Self { is_boolean: true, ..self }
    }

    pub(super) fn constant(cell: Cell, ty: Type) -> Self {
        let sql = match &cell {
            Cell::Null => "NULL".to_owned(),
            Cell::Integer(int) => int.to_string(),
            Cell::Real(double) if double.fract() == 0.0 && double.abs() < 1e15 => format!("{double:.1}"),
            // SQLite does not promise to read the nearest double.
            Cell::Real(double) => format!("z4__text_to_double('{double:e}')"),
            Cell::Text(text) if text.contains('\0') => {
                format!("z4__blob_to_text(x'{}')", hex(text.as_bytes()))
            }
            Cell::Text(text) => format!("'{}'", text.replace('\'', "''")),
            Cell::Blob(bytes) => format!("x'{}'", hex(bytes)),
        };
        Self { constant: Some(cell), ..Self::new(sql, ty) }
    }

    pub(super) fn null() -> Self {
        Self::constant(Cell::Null, Type::Null)
    }

    pub(super) fn int(int: impl Into<i64>) -> Self {
        Self::constant(Cell::Integer(int.into()), Type::Int)
    }

    pub(super) fn text(text: &str) -> Self {
        Self::constant(Cell::Text(text.to_owned()), Type::Text)
    }

    pub(super) fn parameter(value: Value<'_>) -> Result<Self> {
        let digits = |micros: i64| if micros % SECOND == 0 { 0 } else { 6 };
        Ok(match value {
            Value::Null => Self::null(),
            Value::Int(int) => Self::int(int),
            Value::Double(double) => Self::constant(double.cell()?, Type::Double),
            Value::Decimal(digits, scale) => {
                Self::constant(Decimal::new(digits, scale).cell()?, Type::Decimal(scale))
            }
            Value::Text(text) => Self::text(text),
            Value::Blob(bytes) => Self::constant(Cell::Blob(bytes.to_vec()), Type::Blob),
            Value::DateTime(micros) => Self::int(micros).with_type(Type::DateTime(digits(micros))),
            Value::Time(micros) => Self::int(micros).with_type(Type::Time(digits(micros))),
        })
    }

    /// Changes the type, but not the value.
    pub(super) fn with_type(self, ty: Type) -> Self {
        Self { ty, kept: scale(ty), ..self }
    }

    pub(super) fn constant_text(&self) -> Option<&str> {
        if let Some(Cell::Text(text)) = &self.constant { Some(text) } else { None }
    }

    /// Rounds a decimal to the digits that it shows.
    pub(super) fn settled(self) -> Result<Self> {
        match self.ty {
            ty @ Type::Decimal(scale) if self.kept > scale => {
                Ok(call("_round_decimal", [self, Self::int(scale)])?.with_type(ty))
            }
            _ => Ok(self),
        }
    }

    /// Converts to another type, as MySQL does without being asked. No digits are cut off a decimal or a time.
    pub(super) fn to(self, ty: Type) -> Result<Self> {
        use Type::{Blob, Date, DateTime, Decimal, Double, Int, Json, Null, Text, Time};
        let function = match (self.ty, ty) {
            (from, to) if from == to => return Ok(self),
            (Null, _)
            | (Json, Text)
            | (Decimal(_), Decimal(_))
            | (Date | DateTime(_), DateTime(_))
            | (Time(_), Time(_)) => return Ok(Self { ty, ..self }),
            (Int, Double) => "_int_to_double",
            (Int, Decimal(_)) => "_int_to_decimal",
            (Int, Text) => "_int_to_text",
            (Decimal(_), Int) => "_decimal_to_int",
            (Decimal(_), Double) => "_decimal_to_double",
            (Decimal(scale), Text) => return call("_decimal_to_text", [self, Self::int(scale)]),
            (Double, Int) => "_double_to_int",
            (Double, Decimal(_)) => "_double_to_decimal",
            (Double, Text) => "_double_to_text",
            (Text, Int) => "_text_to_int",
            (Text, Double) => "_text_to_double",
            (Text, Decimal(_)) => "_text_to_decimal",
            (Text | Int, DateTime(_)) => "_text_to_datetime",
            (Text, Time(_)) => "_text_to_time",
            (Text, Json) if self.constant_text().map(json::normalize).transpose()? == Some(None) => {
                return Err(Error::new(
                    3141,
                    "22032",
                    format!("Invalid JSON text {:.100}: a string needs double quotes", self.sql),
                ));
            }
            (Text | Blob, Json) => "_to_json",
            (Json, Int) => return call("_json_to_whole", [self])?.to(ty),
            (Json, Double | Decimal(_)) => return call("_json_to_number", [self])?.to(ty),
            (Blob, Text) => "_blob_to_text",
            (Date, Text) => "_date_to_text",
            (DateTime(digits), Text) => return call("_datetime_to_text", [self, Self::int(digits)]),
            (Time(digits), Text) => return call("_time_to_text", [self, Self::int(digits)]),
            (Date | DateTime(_), Time(_)) => "_time_of_day",
            (_, Blob) => "_text_to_blob",
            (from, to) => {
                let advice = match from {
                    Date | DateTime(_) | Time(_) => {
                        "use TIMESTAMPDIFF(), UNIX_TIMESTAMP(), TIME_TO_SEC() or INTERVAL"
                    }
                    Json => "use ->> or JSON_UNQUOTE()",
                    _ => "use CAST(… AS CHAR) first",
                };
                return refuse(format!("using {} as {}: {advice}", type_name(from), type_name(to)));
            }
        };
        Ok(call(function, [self])?.with_type(ty))
    }

    /// Returns the value as JSON. Unlike in a conversion, a text is not parsed but becomes a string.
    pub(super) fn into_json(self) -> Result<Self> {
        let text = match self.ty {
            Type::Int if self.is_boolean => call("_boolean_to_json", [self])?,
            Type::Null | Type::Int | Type::Decimal(_) | Type::Json => self.settled()?.to(Type::Text)?,
            Type::Double => call("_double_to_json", [self])?,
            Type::Text | Type::Date => call("json_quote", [self])?,
            Type::DateTime(_) => call("json_quote", [self.with_type(Type::DateTime(6))])?,
            Type::Time(_) => call("json_quote", [self.with_type(Type::Time(6))])?,
            Type::Blob => return refuse("bytes as a JSON value: use CAST(… AS CHAR)"),
        };
        Ok(Self { collation: None, ..text.with_type(Type::Json) })
    }

    /// Returns whether SQLite would compare the values wrongly, so that it must get [`Self::comparable`] instead.
    pub(super) fn needs_key(&self) -> bool {
        self.ty == Type::Json || self.ty == Type::Text && self.collation.is_some()
    }

    /// Returns something that SQLite compares as MySQL compares the values.
    pub(super) fn comparable(self) -> Result<Self> {
        match (self.ty, self.collation) {
            (Type::Json, _) => call("_json_key", [self]),
            (Type::Text, Some(collation)) => call("_collation_key", [self, Self::int(collation as u8)]),
            _ => Ok(self),
        }
    }

    /// Returns an integer that is 0 if the value counts as false.
    pub(super) fn truth(self) -> Result<String> {
        match self.ty {
            // SQLite's parser replaces `bounds AND 0` by 0, and the scan would then lack its bounds.
            Type::Int if self.sql == "0" => Ok("(0 = 1)".to_owned()),
            Type::Int | Type::Null => Ok(self.sql),
            // In MySQL's WHERE even the JSON `false` counts as true, which nobody means.
            Type::Json => refuse("JSON as a condition: compare it, for example with = TRUE"),
            _ => Ok(format!("({} <> 0.0)", self.to(Type::Double)?.sql)),
        }
    }

    /// Returns `JSON_UNQUOTE` of the value.
    pub(super) fn unquoted(self) -> Result<Self> {
        // This is what most filters do for every row, so it is one call instead of two.
        match self.sql.strip_prefix("z4_json_extract(") {
            Some(arguments) => Ok(Self::new(format!("z4__json_extract_text({arguments}"), Type::Text)),
            None => call("json_unquote", [self]),
        }
    }

    /// Returns the expression as a key to sort or group by. There SQLite would take a number for a column's position.
    pub(super) fn key(self) -> Result<String> {
        let key = self.comparable()?;
        Ok(match key.constant {
            Some(_) => "NULL".to_owned(),
            // Its parser also turns conditions such as `'a' IS NOT NULL` into numbers.
            None if key.sql.starts_with('(') => format!("coalesce({}, NULL)", key.sql),
            None => key.sql,
        })
    }
}

/// Calls one of our functions, after converting the arguments to the types that it takes.
pub(super) fn call(name: &str, arguments: impl Into<Vec<TypedExpr>>) -> Result<TypedExpr> {
    let arguments = arguments.into();
    let Some(function) = FUNCTIONS
        .get(name)
        .filter(|function| (function.arity.0..=function.arity.1).contains(&arguments.len()))
    else {
        return Err(unknown_function(name, arguments.len()));
    };
    let convert =
        |(at, argument): (usize, TypedExpr)| argument.to(function.takes[at.min(function.takes.len() - 1)]);
    let arguments = arguments.into_iter().enumerate().map(convert).collect::<Result<Vec<_>>>()?;
    let constants: Option<Vec<ValueRef<'_>>> =
        arguments.iter().map(|argument| argument.constant.as_ref().map(borrow)).collect();
    let result = match constants.map(|values| function.call(&values)) {
        Some(Ok(result)) if borrow(&result).as_bytes().map_or(0, <[u8]>::len) <= FOLDED_BYTES_MAX => {
            TypedExpr::constant(result, function.gives)
        }
        Some(Err(error)) if error.code == UNREADABLE => return Err(error),
        // Any other error must wait until the call runs: it may be in a branch that is never taken.
        _ => TypedExpr::new(format!("z4_{name}({})", list(&arguments)), function.gives),
    };
    Ok(TypedExpr { collation: collation_of(&arguments).filter(|_| result.ty == Type::Text), ..result })
}

/// Returns the collation that one of the values asks for.
pub(super) fn collation_of(values: &[TypedExpr]) -> Option<Collation> {
    values.iter().find_map(|value| value.collation)
}

pub(super) fn unknown_function(name: &str, arguments: usize) -> Error {
    let plural = if arguments == 1 { "" } else { "s" };
    Error::unsupported(format!("the function {} with {arguments} argument{plural}", name.to_uppercase()))
}

pub(super) fn list(items: &[TypedExpr]) -> String {
    items.iter().map(|item| item.sql.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns how many digits a type shows after the point.
pub(super) fn scale(ty: Type) -> u8 {
    match ty {
        Type::Decimal(digits) | Type::DateTime(digits) | Type::Time(digits) => digits,
        _ => 0,
    }
}

pub(super) fn type_name(ty: Type) -> &'static str {
    match ty {
        Type::Null => "NULL",
        Type::Int | Type::Double | Type::Decimal(_) => "a number",
        Type::Text => "text",
        Type::Blob => "bytes",
        Type::Json => "JSON",
        Type::Date | Type::DateTime(_) => "a date",
        Type::Time(_) => "a time",
    }
}

/// Returns the type of a value that is one of two, as in CASE and UNION.
pub(super) fn common_type(left: Type, right: Type) -> Result<Type> {
    use Type::{Blob, Date, DateTime, Decimal, Double, Int, Null, Text, Time};
    let digits = scale(left).max(scale(right));
    Ok(match (left, right) {
        _ if left == right => left,
        (Null, other) | (other, Null) => other,
        (Int | Decimal(_), Int | Decimal(_)) => Decimal(digits),
        (Int | Decimal(_) | Double, Int | Decimal(_) | Double) => Double,
        (Date | DateTime(_), Date | DateTime(_)) => DateTime(digits),
        (Time(_), Time(_)) => Time(digits),
        (Date | DateTime(_) | Time(_), Date | DateTime(_) | Time(_)) => {
            return refuse("mixing dates and times of day");
        }
        (Blob, _) | (_, Blob) => Blob,
        _ => Text,
    })
}

/// Builds an expression whose value is one of several, after converting them to one type.
pub(super) fn one_of(
    values: Vec<TypedExpr>,
    build: impl FnOnce(&[TypedExpr]) -> String,
) -> Result<TypedExpr> {
    let ty = values.iter().map(|value| value.ty).try_fold(Type::Null, common_type)?;
    let kept = values.iter().map(|value| value.kept).max().unwrap_or(0);
    let values = values.into_iter().map(|value| value.to(ty)).collect::<Result<Vec<_>>>()?;
    Ok(TypedExpr { kept, collation: collation_of(&values), ..TypedExpr::new(build(&values), ty) })
}
