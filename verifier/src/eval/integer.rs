//! Integer arithmetic on erased values, with the results of compiled rules.
//!
//! An integer is a [`Value::Int`], except a `u128` above `i128::MAX`, which is [`Value::Bytes`]. Operations on `u128` are
//! calculated in that type. All others are calculated in `i128`, and then checked against their width or wrapped to it.

use super::run::{Done, Stop};
use super::tree::{Method, Op};
use super::ty::Width;
use anabranch_core::arith::Error;
use anabranch_core::data::Data;
use anabranch_core::value::Value;

/// `u128`.
pub(super) const U128: Width = Width { signed: false, bits: 128 };
/// `i128`, which also stands in for a type that is not known.
const I128: Width = Width { signed: true, bits: 128 };

/// Whether a value may be a `u128` above `i128::MAX`.
pub(super) fn is_large(value: &Value) -> bool {
    matches!(value, Value::Bytes(_)) && u128::from_value(value).is_some()
}

fn is_negative(value: &Value) -> bool {
    matches!(value, Value::Int(n) if *n < 0)
}

/// The type of an operation: the known one, or the widest that holds its operands.
fn width_of(known: Option<Width>, a: &Value, b: &Value) -> Width {
    known.unwrap_or_else(|| if is_large(a) || is_large(b) { U128 } else { I128 })
}

/// An integer in two's complement.
fn bits(value: &Value) -> Done<u128> {
    match value {
        Value::Int(n) => Ok(*n as u128),
        other => u128::from_value(other).ok_or(Stop::Fault),
    }
}

/// Truncates `bits` to an integer of the given width.
fn wrap(bits: u128, width: Width) -> Value {
    if width == U128 { bits.to_value() } else { Value::Int(width.wrap(bits as i128)) }
}

/// `a as T`.
pub(super) fn cast(a: &Value, to: Width) -> Done {
    Ok(wrap(bits(a)?, to))
}

/// Whether `T::try_from(a)` succeeds.
pub(super) fn fits(a: &Value, width: Width) -> bool {
    match a {
        Value::Int(n) => width.holds(*n),
        _ => width == U128,
    }
}

/// `a.to_string()`.
pub(super) fn text(a: &Value) -> Done {
    Ok(Value::str(&if let Value::Int(n) = a { n.to_string() } else { bits(a)?.to_string() }))
}

/// `!a`.
pub(super) fn not(a: &Value, width: Option<Width>) -> Done {
    Ok(wrap(!bits(a)?, width_of(width, a, a)))
}

/// `-a`. The operand of the literal `i128::MIN` is above `i128::MAX`.
pub(super) fn negate(a: &Value, width: Option<Width>) -> Done {
    let negated = if let Value::Int(n) = a { n.checked_neg() } else { 0_i128.checked_sub_unsigned(bits(a)?) };
    negated
        .filter(|n| width.is_none_or(|width| width.holds(*n)))
        .map(Value::Int)
        .ok_or(Stop::Nothing(Error::Overflow))
}

/// The error of an operation that has no result.
pub(super) fn failure(op: Op) -> Stop {
    Stop::Nothing(if matches!(op, Op::Div | Op::Rem) { Error::Undefined } else { Error::Overflow })
}

/// `a.checked_add(b)` and the like, for `+ - * / %`.
fn checked(op: Op, a: &Value, b: &Value, width: Width) -> Done<Option<Value>> {
    macro_rules! calculated_in {
        ($t:ty) => {{
            let (a, b) = <$t>::from_value(a).zip(<$t>::from_value(b)).ok_or(Stop::Fault)?;
            let result = match op {
                Op::Add => a.checked_add(b),
                Op::Sub => a.checked_sub(b),
                Op::Mul => a.checked_mul(b),
                Op::Div => a.checked_div(b),
                // `MIN % -1` overflows, because the division does.
                Op::Rem => {
                    a.checked_div(b).filter(|quotient| fits(&quotient.to_value(), width)).map(|_| a % b)
                }
                _ => return Err(Stop::Fault),
            };
            result.map(|n| n.to_value())
        }};
    }
    let result = match (width, op, b) {
        // The argument of `checked_add_signed`.
        (U128, Op::Add, Value::Int(n @ ..0)) => {
            return checked(Op::Sub, a, &n.unsigned_abs().to_value(), width);
        }
        (U128, ..) => calculated_in!(u128),
        _ => calculated_in!(i128),
    };
    Ok(result.filter(|n| fits(n, width)))
}

/// An arithmetic, bitwise or shift operator.
pub(super) fn binary(op: Op, a: &Value, b: &Value, known: Option<Width>) -> Done {
    let width = width_of(known, a, b);
    let result = match op {
        Op::BitAnd => bits(a)? & bits(b)?,
        Op::BitOr => bits(a)? | bits(b)?,
        Op::BitXor => bits(a)? ^ bits(b)?,
        Op::Shl | Op::Shr => {
            let most = known.map_or(64, |width| u128::from(width.bits));
            let by = Some(bits(b)?).filter(|by| *by < most).ok_or(Stop::Nothing(Error::Overflow))?;
            match (op, a) {
                (Op::Shl, _) => bits(a)? << by,
                (_, Value::Int(n)) => (*n >> by) as u128,
                _ => bits(a)? >> by,
            }
        }
        _ => return checked(op, a, b, width)?.ok_or(failure(op)),
    };
    Ok(wrap(result, width))
}

/// A method of integers with one argument.
pub(super) fn method(method: Method, a: &Value, b: &Value, known: Option<Width>) -> Done {
    use Method::*;
    if known.is_none() && a < b && matches!(method, WrappingSub | SaturatingSub | CheckedSub) {
        // The result depends on whether the type has a sign.
        return Err(Stop::Fault);
    }
    let width = width_of(known, a, b);
    let exact = |op: Op| checked(op, a, b, width)?.ok_or(failure(op));
    let option = |op: Op| checked(op, a, b, width).map(|n| Value::Option(n.map(Box::new)));
    let saturating = |op: Op, downwards: bool| {
        checked(op, a, b, width)
            .map(|n| n.unwrap_or_else(|| if downwards { Value::Int(width.min()) } else { max(width) }))
    };
    let (x, y) = (bits(a)?, bits(b)?);
    match method {
        WrappingAdd => Ok(wrap(x.wrapping_add(y), width)),
        WrappingSub => Ok(wrap(x.wrapping_sub(y), width)),
        WrappingMul => Ok(wrap(x.wrapping_mul(y), width)),
        SaturatingAdd => saturating(Op::Add, is_negative(b)),
        SaturatingSub => saturating(Op::Sub, !is_negative(b)),
        SaturatingMul => saturating(Op::Mul, is_negative(a) != is_negative(b)),
        CheckedAdd => option(Op::Add),
        CheckedSub => option(Op::Sub),
        CheckedMul => option(Op::Mul),
        CheckedDiv => option(Op::Div),
        // The result is unsigned.
        AbsDiff => Ok(if a < b { y.wrapping_sub(x) } else { x.wrapping_sub(y) }.to_value()),
        RemEuclid => match exact(Op::Rem)? {
            Value::Int(rest @ ..0) => Ok(Value::Int(rest.wrapping_add((y as i128).wrapping_abs()))),
            rest => Ok(rest),
        },
        // Only unsigned integers have `div_ceil`.
        DivCeil => Ok(wrap(
            bits(&exact(Op::Div)?)?.wrapping_add(u128::from(exact(Op::Rem)? != Value::Int(0))),
            width,
        )),
        Pow => {
            let exponent = u32::try_from(y).map_err(|_| Stop::Nothing(Error::Overflow))?;
            let power = match width {
                U128 => x.checked_pow(exponent).map(|n| n.to_value()),
                _ => (x as i128).checked_pow(exponent).map(Value::Int),
            };
            power.filter(|n| fits(n, width)).ok_or(Stop::Nothing(Error::Overflow))
        }
        _ => Err(Stop::Fault),
    }
}

/// `T::MAX`.
pub(super) fn max(width: Width) -> Value {
    if width == U128 { u128::MAX.to_value() } else { Value::Int(width.max()) }
}
