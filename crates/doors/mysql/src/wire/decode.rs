//! Decodes what clients send: logins, commands, and the parameters of prepared statements.
//!
//! These bytes come from unauthenticated clients. Every function returns `None` for what it cannot understand, and none
//! allocates by a length that the client names. The file needs only `std`, so the fuzz target includes it as it is.

/// The features that a client and a server agree on.
pub(crate) mod capability {
    pub(crate) const CONNECT_WITH_DB: u32 = 1 << 3;
    pub(crate) const PROTOCOL_41: u32 = 1 << 9;
    /// Only a secured host offers this one.
    pub(crate) const TLS: u32 = 1 << 11;
    pub(crate) const SECURE_CONNECTION: u32 = 1 << 15;
    pub(crate) const MULTI_STATEMENTS: u32 = 1 << 16;
    pub(crate) const PLUGIN_AUTH: u32 = 1 << 19;
    pub(crate) const LONG_PROOF: u32 = 1 << 21;
    /// These need no code: long passwords, found rows, long flags, transactions, several results, and attributes.
    const HARMLESS: u32 = 0b111 | 1 << 13 | 1 << 17 | 1 << 18 | 1 << 20;
    pub(crate) const OURS: u32 = HARMLESS
        | CONNECT_WITH_DB
        | PROTOCOL_41
        | SECURE_CONNECTION
        | MULTI_STATEMENTS
        | PLUGIN_AUTH
        | LONG_PROOF;
}

/// MySQL's numbers for the types of columns and parameters.
pub(crate) mod field {
    pub(crate) const OLD_DECIMAL: u8 = 0;
    pub(crate) const TINY: u8 = 1;
    pub(crate) const SHORT: u8 = 2;
    pub(crate) const LONG: u8 = 3;
    pub(crate) const FLOAT: u8 = 4;
    pub(crate) const DOUBLE: u8 = 5;
    pub(crate) const NULL: u8 = 6;
    pub(crate) const TIMESTAMP: u8 = 7;
    pub(crate) const LONGLONG: u8 = 8;
    pub(crate) const INT24: u8 = 9;
    pub(crate) const DATE: u8 = 10;
    pub(crate) const TIME: u8 = 11;
    pub(crate) const DATETIME: u8 = 12;
    pub(crate) const YEAR: u8 = 13;
    pub(crate) const VARCHAR: u8 = 15;
    pub(crate) const JSON: u8 = 245;
    pub(crate) const DECIMAL: u8 = 246;
    pub(crate) const BLOB: u8 = 252;
    pub(crate) const VAR_STRING: u8 = 253;
    pub(crate) const STRING: u8 = 254;
}

/// Names of users, databases and tables are at most this long, bytes.
const NAME_BYTES_MAX: usize = 255;

/// The name and the value of an attribute, each after its length.
const LIBMARIADB: &[u8] = b"\x0c_client_name\x0alibmariadb";

/// The rest of a payload.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    /// Reads an unsigned number of up to eight bytes.
    pub(crate) fn int(&mut self, bytes: usize) -> Option<u64> {
        Some(self.take(bytes)?.iter().rev().fold(0, |int, byte| int << 8 | u64::from(*byte)))
    }

    /// Reads a number whose first byte says how long it is.
    pub(crate) fn length(&mut self) -> Option<u64> {
        match self.int(1)? {
            small @ ..=250 => Some(small),
            252 => self.int(2),
            253 => self.int(3),
            254 => self.int(8),
            _ => None,
        }
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.length()?;
        self.take(length.try_into().ok()?)
    }

    fn short_bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.int(1)?;
        self.take(length as usize)
    }

    /// Reads a name up to a zero byte, or to the end.
    pub(crate) fn name(&mut self) -> Option<&'a str> {
        let name = self.take(self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len()))?;
        self.take(1);
        std::str::from_utf8(name).ok().filter(|name| name.len() <= NAME_BYTES_MAX)
    }
}

/// Who a client says it is.
#[derive(Debug)]
pub(crate) struct Login<'a> {
    pub(crate) user: &'a str,
    /// What the client has computed from its password and our challenge.
    pub(crate) proof: &'a [u8],
    /// Empty if the client names none.
    pub(crate) database: &'a str,
    /// How the proof was computed. Empty if the client does not say.
    pub(crate) method: &'a str,
    /// Whether a query may have several statements. Only the first login of a connection says so.
    pub(crate) multi_statements: bool,
    /// Whether the client is built on MariaDB's C library. Only the first login says so, in its attributes.
    pub(crate) is_libmariadb: bool,
}

/// Returns whether the client's answer to our greeting asks for TLS. It is then only the head of a login, and the whole
/// login follows after the handshake.
pub(crate) fn asks_for_tls(payload: &[u8]) -> bool {
    payload.len() == 32 && Reader(payload).int(4).is_some_and(|bits| bits as u32 & capability::TLS != 0)
}

/// Decodes the client's answer to our greeting.
pub(crate) fn login(payload: &[u8]) -> Option<Login<'_>> {
    let mut reader = Reader(payload);
    let capabilities = reader.int(4)? as u32;
    let has = |capability: u32| capabilities & capability != 0;
    // The client's largest packet, its character set, and padding.
    reader.take(28).filter(|_| has(capability::PROTOCOL_41))?;
    Some(Login {
        user: reader.name()?,
        proof: if has(capability::LONG_PROOF) { reader.bytes()? } else { reader.short_bytes()? },
        database: if has(capability::CONNECT_WITH_DB) { reader.name()? } else { "" },
        method: if has(capability::PLUGIN_AUTH) { reader.name()? } else { "" },
        multi_statements: has(capability::MULTI_STATEMENTS),
        is_libmariadb: reader.0.windows(LIBMARIADB.len()).any(|attribute| attribute == LIBMARIADB),
    })
}

/// What a client asks after its login. Prepared statements are named by their ids.
#[derive(Debug)]
pub(crate) enum Command<'a> {
    Quit,
    UseDatabase(&'a str),
    Query(&'a [u8]),
    ListFields { table: &'a str },
    Statistics,
    Kill(u64),
    Ping,
    ChangeUser(Login<'a>),
    Prepare(&'a [u8]),
    Execute { id: u32, parameters: &'a [u8] },
    LongData { id: u32, parameter: usize, data: &'a [u8] },
    Close(u32),
    ResetStatement(u32),
    SetOption { multi_statements: bool },
    ResetConnection,
    Unknown(u8),
}

pub(crate) fn command(payload: &[u8]) -> Option<Command<'_>> {
    let (code, rest) = payload.split_first()?;
    let mut reader = Reader(rest);
    Some(match code {
        0x01 => Command::Quit,
        0x02 => Command::UseDatabase(reader.name()?),
        0x03 => Command::Query(rest),
        0x04 => Command::ListFields { table: reader.name()? },
        0x09 => Command::Statistics,
        0x0c => Command::Kill(reader.int(4)?),
        0x0e => Command::Ping,
        0x11 => {
            let (user, proof, database) = (reader.name()?, reader.short_bytes()?, reader.name()?);
            let _character_set = reader.take(2);
            Command::ChangeUser(Login {
                user,
                proof,
                database,
                method: reader.name()?,
                multi_statements: false,
                is_libmariadb: false,
            })
        }
        0x16 => Command::Prepare(rest),
        // We skip the wish for a cursor, which a server may ignore, and a count that is always 1.
        0x17 => Command::Execute { id: reader.int(4)? as u32, parameters: reader.0.get(5..)? },
        0x18 => Command::LongData {
            id: reader.int(4)? as u32,
            parameter: reader.int(2)? as usize,
            data: reader.0,
        },
        0x19 => Command::Close(reader.int(4)? as u32),
        0x1a => Command::ResetStatement(reader.int(4)? as u32),
        0x1b => Command::SetOption { multi_statements: reader.int(2)? == 0 },
        0x1f => Command::ResetConnection,
        other => Command::Unknown(*other),
    })
}

/// The value for one `?`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Parameter {
    Null,
    Int(i128),
    Double(f64),
    /// A number as text.
    Decimal(Vec<u8>),
    Bytes(Vec<u8>),
    /// Year, month, day, hour, minute, second and microsecond. They have not been checked.
    DateTime([i64; 7]),
    /// Microseconds.
    Time(i64),
}

/// Decodes `count` parameters. Clients may send the types only once, so they are kept in `types`. `sent` returns the
/// value of a parameter that has come in packets of its own.
pub(crate) fn parameters(
    payload: &[u8],
    count: usize,
    types: &mut Vec<u8>,
    mut sent: impl FnMut(usize) -> Option<Vec<u8>>,
) -> Option<Vec<Parameter>> {
    if count == 0 {
        return Some(Vec::new());
    }
    let mut reader = Reader(payload);
    let nulls = reader.take(count.div_ceil(8))?;
    if reader.int(1)? != 0 {
        *types = reader.take(2 * count)?.to_vec();
    }
    let read = |at: usize| match sent(at) {
        Some(bytes) => Some(Parameter::Bytes(bytes)),
        None if nulls[at / 8] >> (at % 8) & 1 == 1 => Some(Parameter::Null),
        None => parameter(&mut reader, *types.get(2 * at)?, types.get(2 * at + 1)? & 0x80 != 0),
    };
    (0..count).map(read).collect()
}

pub(crate) fn parameter(reader: &mut Reader<'_>, ty: u8, is_unsigned: bool) -> Option<Parameter> {
    let mut int = |bytes: usize| {
        let (int, unused) = (i128::from(reader.int(bytes)?), 128 - 8 * bytes);
        Some(Parameter::Int(if is_unsigned { int } else { int << unused >> unused }))
    };
    Some(match ty {
        field::NULL => Parameter::Null,
        field::TINY => int(1)?,
        field::SHORT | field::YEAR => int(2)?,
        field::LONG | field::INT24 => int(4)?,
        field::LONGLONG => int(8)?,
        field::FLOAT => Parameter::Double(f32::from_bits(reader.int(4)? as u32).into()),
        field::DOUBLE => Parameter::Double(f64::from_bits(reader.int(8)?)),
        field::DATE | field::DATETIME | field::TIMESTAMP => {
            Parameter::DateTime(parts(reader, [2, 1, 1, 1, 1, 1, 4])?)
        }
        field::TIME => {
            let [negative, days, hours, minutes, seconds, micros] = parts(reader, [1, 4, 1, 1, 1, 4])?;
            let seconds = ((days * 24 + hours) * 60 + minutes) * 60 + seconds;
            let micros = seconds.checked_mul(1_000_000)?.checked_add(micros)?;
            Parameter::Time(if negative == 0 { micros } else { -micros })
        }
        field::OLD_DECIMAL | field::DECIMAL => Parameter::Decimal(reader.bytes()?.to_vec()),
        field::VARCHAR | field::JSON..=field::STRING => Parameter::Bytes(reader.bytes()?.to_vec()),
        _ => return None,
    })
}

/// Reads the parts of a date or a time, which have these sizes. Zeros at the end are left out.
fn parts<const N: usize>(reader: &mut Reader<'_>, sizes: [usize; N]) -> Option<[i64; N]> {
    let mut parts = Reader(reader.short_bytes()?);
    Some(sizes.map(|size| parts.int(size).unwrap_or(0) as i64))
}
