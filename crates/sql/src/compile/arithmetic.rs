//! The types of arithmetic.
//!
//! Integers give integers, except that `/` gives a decimal with four more digits. If a decimal takes part, the result
//! is exact too. If a double or a text takes part, the result is a double.

use super::typed::{TypedExpr, call, scale};
use crate::error::Result;
use crate::number::{SCALE, too_long};
use crate::value::Type::{self, Decimal, Int, Null};

/// MySQL's `div_precision_increment`.
const QUOTIENT_DIGITS: u8 = 4;
/// MySQL computes decimals in groups of so many digits.
const GROUP_DIGITS: u8 = 9;

pub(super) fn is_exact(ty: Type) -> bool {
    matches!(ty, Int | Decimal(_) | Null)
}

/// Compiles `add`, `subtract`, `multiply`, `divide`, `div` or `mod`.
pub(super) fn arithmetic(left: TypedExpr, operation: &str, right: TypedExpr) -> Result<TypedExpr> {
    if matches!((left.ty, right.ty), (Int | Null, Int | Null)) && operation != "divide" {
        return call(&format!("_{operation}_int"), [left, right]);
    }
    if operation == "div" {
        return call("_div_decimal", [left, right]);
    }
    if !is_exact(left.ty) || !is_exact(right.ty) {
        return call(&format!("_{operation}_double"), [left, right]);
    }
    let groups = |digits: u8| digits.next_multiple_of(GROUP_DIGITS);
    let (shown, kept) = match operation {
        "multiply" => (scale(left.ty) + scale(right.ty), left.kept + right.kept),
        "divide" => (
            scale(left.ty) + QUOTIENT_DIGITS,
            groups(left.kept + right.kept + QUOTIENT_DIGITS).max(groups(left.kept) + groups(right.kept)),
        ),
        _ => (scale(left.ty).max(scale(right.ty)), left.kept.max(right.kept)),
    };
    if shown >= SCALE {
        return Err(too_long());
    }
    let kept = kept.min(SCALE);
    let mut arguments = vec![left, right];
    arguments.extend((operation == "divide").then(|| TypedExpr::int(kept)));
    Ok(TypedExpr { ty: Decimal(shown), kept, ..call(&format!("_{operation}_decimal"), arguments)? })
}

/// Compiles `abs`, `floor` or `ceiling`.
pub(super) fn unary(operation: &str, value: TypedExpr) -> Result<TypedExpr> {
    match (operation, value.ty) {
        ("abs", Int) => call("_abs_int", [value]),
        ("abs", ty @ Decimal(_)) => Ok(TypedExpr { ty, kept: value.kept, ..call("_abs_decimal", [value])? }),
        (_, Int) => Ok(value),
        (_, Decimal(_)) => call(&format!("_{operation}_decimal"), [value]),
        _ => call(&format!("_{operation}_double"), [value]),
    }
}

/// Compiles `round` or `truncate`.
pub(super) fn round(operation: &str, value: TypedExpr, places: i64) -> Result<TypedExpr> {
    let ty = value.ty;
    // MySQL never shows more digits than the value has.
    let places = if is_exact(ty) { places.min(scale(ty).into()) } else { places };
    let name = format!("_{operation}_{}", if is_exact(ty) { "decimal" } else { "double" });
    let rounded = call(&name, [value, TypedExpr::int(places)])?;
    match ty {
        Int | Null => rounded.to(Int),
        Decimal(_) => Ok(rounded.with_type(Decimal(places.max(0) as u8))),
        _ => Ok(rounded),
    }
}
