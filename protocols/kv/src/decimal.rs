//! Exact fixed-point decimals, so that all replicas agree, and 0.1 + 0.2 is 0.3.

/// Number of decimal places, the same as Redis prints.
const DIGITS: i32 = 17;

/// Parses a decimal into units of 10^-17. Returns `None` if `text` is not a number, or has more than 21 integer digits.
pub fn parse(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let unsigned = number.strip_prefix(['+', '-']).unwrap_or(number);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let shift = exponent.checked_add(DIGITS)?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let (digits, power) = (digits.parse::<i128>().ok()?, 10i128.checked_pow(shift.unsigned_abs()));
    let size = match power {
        _ if digits == 0 => 0,
        Some(power) if shift >= 0 => digits.checked_mul(power)?,
        Some(power) => digits / power,
        None if shift >= 0 => return None,
        None => 0,
    };
    Some(if number.starts_with('-') { -size } else { size })
}

/// Formats a decimal without trailing zeros.
pub fn print(number: i128) -> String {
    let unit = 10u128.pow(DIGITS as u32);
    let (whole, fraction) = (number.unsigned_abs() / unit, number.unsigned_abs() % unit);
    let text = format!("{}{whole}.{fraction:017}", if number < 0 { "-" } else { "" });
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}
