//! Handles the byte order marks and CRLF line ends that editors may save in text files.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_form() {
        for file in ["a\nb\n", "\u{feff}a\nb\n", "a\r\nb\r\n", "\u{feff}a\r\nb\r\n"] {
            assert_eq!(normalize(file), "a\nb\n");
            assert_eq!(like(file, "a\nb\n"), file);
        }
    }
}
