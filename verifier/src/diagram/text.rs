//! Escapes, abbreviates and truncates the text of labels.

use crate::trace::Fact;
use anabranch_core::escape_xml;
use std::fmt::Write;

/// Escapes `text` and truncates it to `width` pixels, at `per_char` pixels per character.
pub(super) fn fit(text: &str, width: f64, per_char: f64) -> String {
    let room = (width / per_char).max(1.0) as usize;
    if text.chars().count() <= room {
        return escape_xml(text);
    }
    let cut: String = text.chars().take(room.saturating_sub(1)).collect();
    format!("{}…", escape_xml(cut.trim_end()))
}

/// Formats a fact with abbreviated addresses and ids.
pub(super) fn brief(fact: &Fact, roles: &[(String, String)]) -> String {
    let row: Vec<String> = fact.row.iter().map(|v| brief_value(v, roles)).collect();
    format!("{}({})", fact.relation, row.join(", "))
}

fn brief_value(value: &str, roles: &[(String, String)]) -> String {
    let mut text = value.to_owned();
    for (role, short) in roles {
        text = text.replace(&format!("{role}."), short);
    }
    // Keep the last four hex digits of ids and sessions. They distinguish both hashed and sequential ids.
    let mut out = String::new();
    let mut run = String::new();
    let end = |run: &mut String, out: &mut String| {
        let id = run.len() > 6 && run.chars().any(|c| c.is_ascii_digit());
        let _ = if id { write!(out, "…{}", &run[run.len() - 4..]) } else { write!(out, "{run}") };
        run.clear();
    };
    for c in text.chars() {
        if c.is_ascii_hexdigit() && !c.is_ascii_uppercase() {
            run.push(c);
        } else {
            end(&mut run, &mut out);
            out.push(c);
        }
    }
    end(&mut run, &mut out);
    out
}

/// `1.234 ms`.
pub(super) fn time(us: u64) -> String {
    if us >= 10_000_000 {
        format!("{}.{:02} s", us / 1_000_000, us / 10_000 % 100)
    } else {
        format!("{}.{:03} ms", us / 1000, us % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_brief() {
        let roles = [("coordinator".to_owned(), "c".to_owned()), ("participant".to_owned(), "p".to_owned())];
        let check = |row: &[&str], expected: &str| {
            assert_eq!(brief(&Fact::new("f", row.iter().copied()), &roles), expected);
        };
        check(&["participant.2", "#1.8f3a77c10042", "true"], "f(p2, #1.…0042, true)");
        check(&["req 8f3a77c1.3", "defaced"], "f(req …77c1.3, defaced)");
        check(&["(coordinator.0, 12)", "\"pay\""], "f((c0, 12), \"pay\")");
    }

    #[test]
    fn texts_fit() {
        assert_eq!(fit("short", 50.0, 5.0), "short");
        assert_eq!(fit("rather <long>", 40.0, 5.0), "rather…");
        assert_eq!(time(1_234), "1.234 ms");
        assert_eq!(time(12_345_678), "12.34 s");
    }
}
