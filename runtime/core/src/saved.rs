//! Handles the byte order marks, CRLF line ends and look-alike characters that editors may save in text files.

/// The byte order mark.
pub const BOM: &str = "\u{feff}";

/// The text without a byte order mark, and with LF line ends.
pub fn normalize(text: &str) -> String {
    text.strip_prefix(BOM).unwrap_or(text).replace("\r\n", "\n")
}

/// Gives normalized `text` the byte order mark and the line-end style (that of the first line) of `file`, which it
/// replaces.
pub fn like(file: &str, text: &str) -> String {
    let mark = if file.starts_with(BOM) { BOM } else { "" };
    let crlf = file.split_once('\n').is_some_and(|(line, _)| line.ends_with('\r'));
    format!("{mark}{}", text.replace('\n', if crlf { "\r\n" } else { "\n" }))
}

/// The message for a syntax error at an offset of `text`. If a character on its line is invisible or only looks like
/// ASCII, the message names that instead.
pub fn syntax_error(text: &str, offset: usize, message: &str) -> String {
    let start = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |end| end + 1);
    let describe = |c: char| match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some((c, "a no-break space", "replace it by a space")),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some((c, "an invisible character", "delete it"))
        }
        '\u{2018}'..='\u{201f}' => Some((c, "a typographic quote", "replace it by `\"`")),
        _ => (c.is_whitespace() && !c.is_ascii()).then_some((c, "an unusual space", "replace it by a space")),
    };
    // In a string or a comment, such a character is no error.
    let (line, mut quote) = (text[start..].lines().next().unwrap_or_default(), None);
    let outside = line.chars().filter(|&c| {
        let before = quote;
        quote = before.xor(Some(c).filter(|c| before.map_or("\"'".contains(*c), |open| open == *c)));
        before.is_none()
    });
    match outside.take_while(|c| *c != '#').find_map(describe) {
        Some((c, what, remedy)) => format!("this line has {what} (U+{:04X}): {remedy}", u32::from(c)),
        None => message.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_alike_character_is_named() {
        for (line, named) in
            [("b =\u{a0}1", "U+00A0"), ("b = “x”", "U+201C"), ("b = '\u{a0}' x # \u{a0}", "other")]
        {
            assert!(syntax_error(&format!("a\u{200b}\n{line}"), 6, "other").contains(named), "{line}");
        }
    }

    #[test]
    fn a_file_keeps_its_form() {
        for file in ["a\nb\n", "\u{feff}a\nb\n", "a\r\nb\r\n", "\u{feff}a\r\nb\r\n"] {
            assert_eq!(normalize(file), "a\nb\n");
            assert_eq!(like(file, "a\nb\n"), file);
        }
    }
}
