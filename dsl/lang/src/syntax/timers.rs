//! Parses timers and durations.

use super::ast::Kind;
use super::rules;
use crate::diag::Diagnostic;
use crate::ir::{Delay, Schedule};
use crate::token::cursor::{Cursor, Raw, is_pair, is_word};
use proc_macro2::{Literal, TokenTree};

pub(super) fn timer(c: &mut Cursor, errors: &mut Vec<Diagnostic>) -> Result<Kind, Diagnostic> {
    let mut computed = Vec::new();
    let mut jitter = None;
    let every = if c.eat_word("every").is_some() {
        true
    } else if c.eat_word("after").is_some() {
        false
    } else {
        return Err(c.expected("`after` or `every` and a duration"));
    };
    let from = delay(c, "__after", &mut computed)?;
    let mut to = None;
    if c.eat_pair(['.', '.']) {
        let span = c.span();
        to = Some(delay(c, "__most", &mut computed)?);
        if !every {
            return Err(Diagnostic::error(
                "syntax",
                span,
                "`after` takes one duration; `every a..b` takes a range",
            ));
        }
        if let (Delay::Millis(a), Some(Delay::Millis(b))) = (&from, &to)
            && b < a
        {
            return Err(Diagnostic::error("timer", span, "the range ends before it begins"));
        }
    }
    if c.eat_word("jitter").is_some() {
        jitter = Some(delay(c, "__jitter", &mut computed)?);
    }
    let rows = if let Some(span) = c.eat_word("while") {
        let rest = c.rest();
        if rest.is_empty() {
            return Err(c.expected("the rows after `while`"));
        }
        c.take(rest.len());
        rules::body(rest, span, errors)
    } else {
        Vec::new()
    };
    c.finish("`while` or `;`")?;
    let schedule =
        if every { Schedule::Every { from, to, jitter } } else { Schedule::After { delay: from, jitter } };
    Ok(Kind::Timer(schedule, computed, rows))
}

/// Parses a duration: a literal, or an expression up to the next part of the schedule. An expression's value will be
/// stored in `column`.
fn delay(
    c: &mut Cursor,
    column: &'static str,
    computed: &mut Vec<(&'static str, Raw)>,
) -> Result<Delay, Diagnostic> {
    let (span, rest) = (c.span(), c.rest());
    let literal = matches!(rest.first(), Some(TokenTree::Literal(_)))
        && (is_pair(rest, 1, ['.', '.']) || !matches!(rest.get(1), Some(TokenTree::Punct(_))));
    let ends = |i: &usize| {
        is_word(rest.get(*i), "jitter") || is_word(rest.get(*i), "while") || is_pair(rest, *i, ['.', '.'])
    };
    let length = (0..rest.len()).find(ends).unwrap_or(rest.len());
    if length > 0 && !literal {
        computed.push((column, Raw::new(c.take(length), span)));
        return Ok(Delay::Column(column.to_owned()));
    }
    match c.literal() {
        Some(literal) => match millis(literal)? {
            Some(0) => Err(Diagnostic::error("timer", span, "a timer's duration cannot be zero")),
            Some(millis) => Ok(Delay::Millis(millis)),
            None => {
                Err(Diagnostic::error("syntax", span, "a duration needs a unit: `ms`, `s`, `min` or `h`"))
            }
        },
        None => Err(c.expected("a duration such as `500ms`, or a parameter")),
    }
}

/// The milliseconds of `500ms`, `1.5s`, `2min`, `1h`; `None` if the literal is no duration.
pub fn millis(literal: &Literal) -> Result<Option<u64>, Diagnostic> {
    let text = literal.to_string().replace('_', "");
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale = match unit {
        "ms" => 1.0,
        "s" => 1000.0,
        "min" => 60_000.0,
        "h" => 3_600_000.0,
        "us" | "ns" => {
            return Err(Diagnostic::error("syntax", literal.span(), "durations are whole milliseconds"));
        }
        "m" | "d" | "w" | "sec" | "secs" | "mins" | "hour" | "hours" | "day" | "days"
            if !number.is_empty() =>
        {
            let error =
                Diagnostic::error("syntax", literal.span(), format!("`{unit}` is no unit of time here"));
            return Err(error.help("there are `ms`, `s`, `min` and `h`"));
        }
        _ => return Ok(None),
    };
    // 4.02 has no exact form in binary.
    let whole = |n: f64| ((n - n.round()).abs() < 1e-6 && n < 1e15).then(|| n.round());
    let value = number.parse::<f64>().ok().and_then(|n| whole(n * scale));
    match value {
        Some(value) => Ok(Some(value as u64)),
        None => Err(Diagnostic::error("syntax", literal.span(), "durations are whole milliseconds")),
    }
}
