//! RESP, the Redis protocol: a parser for requests, and an encoder for replies in RESP2 and RESP3.
//!
//! A server needs to parse only one kind of frame, and these crates are not safe for that:
//! - `redis-protocol` 6.0 reparses a request from its start at each packet (ten seconds for 2 MB), and 256 KiB of
//!   `*1\r\n` overflow its stack. It is also eight times slower on a `SET`.
//! - `resp-rs` 0.3 limits the depth, but reparses too (eight seconds).

use std::borrow::Cow;
use std::io::Write;
use std::ops::Range;

/// Maximum size of a command, excluding its key. Any stored value can thus be written under another name, as `restore`
/// does.
pub const REQUEST_BYTES: usize = 8 << 20;
/// Maximum size of a key.
pub const KEY_BYTES: usize = 64 << 10;
/// Maximum size of a whole request. It must fit into a frame together with the batch around it.
pub(crate) const WHOLE_BYTES: usize = REQUEST_BYTES + 2 * KEY_BYTES;
/// Once the replies to a batch exceed this size, commands that only return stored data are rejected.
pub(crate) const REPLIES_BYTES: usize = 64 << 20;
/// Maximum size of an inline command.
const LINE_BYTES: usize = 64 << 10;

/// An incremental request parser. It resumes where the last fragment ended, so fragmentation adds no parsing cost.
#[derive(Debug, Default)]
pub struct Parser {
    /// Number of bytes of the current request that have been parsed.
    at: usize,
    /// The request's number of words, once known.
    count: Option<usize>,
    /// Byte ranges of the words parsed so far.
    words: Vec<Range<usize>>,
}

impl Parser {
    /// The parser's heap memory in bytes, excluding the input.
    pub fn bytes(&self) -> usize {
        self.words.capacity() * size_of::<Range<usize>>()
    }

    /// Parses the first request in `input`, which may have at most `most` bytes. Returns its length, and puts its words
    /// in `words`. Returns `None` if the request is incomplete; the next call's `input` must then begin with the same
    /// bytes.
    pub fn request<'a>(
        &mut self,
        input: &'a [u8],
        most: usize,
        words: &mut Vec<&'a [u8]>,
    ) -> Result<Option<usize>, Cow<'static, str>> {
        words.clear();
        if input.first().is_some_and(|first| *first != b'*') {
            // An inline command, as typed into a terminal.
            let most = most.min(LINE_BYTES);
            let line = &input[..input.len().min(most)];
            let Some(end) = line[self.at..].iter().position(|byte| *byte == b'\n') else {
                self.at = line.len();
                return if line.len() < most { Ok(None) } else { Err("too big inline request".into()) };
            };
            let end = std::mem::take(&mut self.at) + end;
            split_inline(&input[..end], words)?;
            return Ok(Some(end + 1));
        }
        let count = match self.count {
            Some(count) => count,
            None => {
                let mut at = 0;
                let Some(count) = number(input, &mut at, b'*')? else { return Ok(None) };
                if count > 1 << 20 {
                    return Err("invalid multibulk length".into());
                }
                self.at = at;
                *self.count.insert(usize::try_from(count).unwrap_or(0))
            }
        };
        while self.words.len() < count {
            let mut at = self.at;
            let Some(len) = number(input, &mut at, b'$')? else { return Ok(None) };
            let len = usize::try_from(len).map_err(|_| "invalid bulk length")?;
            let end = at.saturating_add(len);
            if end > most {
                let why = match most {
                    WHOLE_BYTES => "invalid bulk length: a request takes at most 8 MiB here",
                    _ => "unauthenticated bulk length",
                };
                return Err(why.into());
            }
            if input.len() < end + 2 {
                return Ok(None);
            }
            self.words.push(at..end);
            self.at = end + 2;
        }
        words.extend(self.words.iter().map(|word| &input[word.start..word.end]));
        self.words.clear();
        self.words.shrink_to(64);
        self.count = None;
        Ok(Some(std::mem::take(&mut self.at)))
    }
}

/// Splits an inline command into words. A word that contains spaces must be quoted.
fn split_inline<'a>(mut line: &'a [u8], words: &mut Vec<&'a [u8]>) -> Result<(), &'static str> {
    loop {
        line = line.trim_ascii_start();
        let (word, rest) = match line {
            [] => return Ok(()),
            [quote @ (b'"' | b'\''), rest @ ..] => {
                let end = rest.iter().position(|byte| byte == quote).ok_or("unbalanced quotes in request")?;
                (&rest[..end], &rest[end + 1..])
            }
            _ => line.split_at(
                line.iter()
                    .position(|byte| byte.is_ascii_whitespace() || b"\"'".contains(byte))
                    .unwrap_or(line.len()),
            ),
        };
        if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
            return Err("unbalanced quotes in request");
        }
        if line[0] == b'"' && word.contains(&b'\\') || line[0] == b'\'' && word.ends_with(b"\\") {
            return Err("a typed request has no escapes here");
        }
        words.push(word);
        line = rest;
    }
}

/// Parses the line at `at`, which must be `mark` followed by a number, and advances `at` past it.
#[inline(always)]
fn number(input: &[u8], at: &mut usize, mark: u8) -> Result<Option<i64>, Cow<'static, str>> {
    // Fast path: nearly all numbers are short, and are followed by more input.
    if let Some([first, b'1'..=b'9', ..]) = input[*at..].first_chunk::<8>()
        && *first == mark
    {
        let mut number = 0;
        for (digits, byte) in input[*at + 1..*at + 7].iter().enumerate() {
            match byte {
                b'0'..=b'9' => number = 10 * number + i64::from(byte - b'0'),
                b'\r' => {
                    *at += digits + 3;
                    return Ok(Some(number));
                }
                _ => break,
            }
        }
    }
    any_number(input, at, mark)
}

#[cold]
fn any_number(input: &[u8], at: &mut usize, mark: u8) -> Result<Option<i64>, Cow<'static, str>> {
    let Some((first, rest)) = input[*at..].split_first() else { return Ok(None) };
    if *first != mark {
        return Err(format!("expected '$', got '{}'", char::from(*first).escape_default()).into());
    }
    let wrong = if mark == b'*' { "invalid multibulk length" } else { "invalid bulk length" };
    let Some(end) = rest.iter().take(32).position(|byte| *byte == b'\r') else {
        return if rest.len() < 32 { Ok(None) } else { Err(wrong.into()) };
    };
    if rest.len() < end + 2 {
        return Ok(None);
    }
    *at += end + 3;
    integer(&rest[..end]).map(Some).ok_or(wrong.into())
}

/// Parses an integer in canonical form: no `+`, spaces or leading zeros.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    match digits {
        [b'0', ..] if text.len() > 1 => None,
        [b'0'..=b'9', ..] => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Splits encoded [`Replies`] into the first reply and the rest.
pub(crate) fn first_reply(replies: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mut at, mut open) = (0, 1_usize);
    while open > 0 {
        let (mark, rest) = replies.get(at..)?.split_first()?;
        let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
        (at, open) = (at + line.len() + 3, open - 1);
        match (mark, integer(line).and_then(|length| usize::try_from(length).ok())) {
            (b'$', Some(length)) => at += length + 2,
            (b'*' | b'~', Some(items)) => open = open.checked_add(items)?,
            (b'%', Some(pairs)) => open = open.checked_add(2 * pairs)?,
            _ => {}
        }
    }
    replies.split_at_checked(at)
}

/// A buffer of encoded replies.
#[derive(Debug, Default)]
pub struct Replies {
    /// The replies in wire format.
    pub bytes: Vec<u8>,
    /// Whether to use RESP3, which distinguishes maps and sets from arrays, and has a single null type.
    pub resp3: bool,
}

impl Replies {
    /// Whether the replies exceed the limit for one batch. Replicas hold all replies to a batch in memory.
    pub(crate) fn is_long(&self) -> bool {
        self.bytes.len() > REPLIES_BYTES
    }
    fn line(&mut self, mark: char, text: impl std::fmt::Display) {
        write!(self.bytes, "{mark}{text}\r\n").expect("memory takes everything");
    }
    /// Writes a length line. Avoids `fmt` for speed, because every value has such a line.
    fn head(&mut self, mark: char, mut n: usize) {
        let (mut line, mut at) = ([b'\n'; 23], 21);
        line[at] = b'\r';
        while at == 21 || n > 0 {
            at -= 1;
            line[at] = b'0' + (n % 10) as u8;
            n /= 10;
        }
        line[at - 1] = mark as u8;
        self.bytes.extend_from_slice(&line[at - 1..]);
    }
    /// Writes `OK`.
    pub fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }
    /// Writes a simple string.
    pub(crate) fn simple(&mut self, word: &str) {
        self.line('+', word);
    }
    /// Writes an error: an upper-case code, then the reason. Replaces line breaks, since `why` may contain client
    /// input.
    pub fn error(&mut self, why: &str) {
        self.line('-', why.replace(['\r', '\n'], " "));
    }
    /// Writes an integer.
    pub(crate) fn int(&mut self, n: i64) {
        self.line(':', n);
    }
    /// Writes a count as an integer.
    pub fn count(&mut self, n: usize) {
        self.head(':', n);
    }
    /// Writes a bulk string.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        self.bytes.reserve(bytes.len() + 16);
        self.head('$', bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }
    /// Writes a bulk string, or null.
    pub(crate) fn maybe(&mut self, bytes: Option<impl AsRef<[u8]>>) {
        match bytes {
            Some(bytes) => self.bulk(bytes.as_ref()),
            None => self.null(),
        }
    }
    /// Writes a null bulk string.
    pub fn null(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }
    /// Writes a null array.
    pub(crate) fn null_array(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }
    /// Writes the header of an array. The caller appends `len` items.
    pub fn array(&mut self, len: usize) {
        self.head('*', len);
    }
    /// Writes the header of a set. The caller appends `len` members.
    pub fn set(&mut self, len: usize) {
        self.head(if self.resp3 { '~' } else { '*' }, len);
    }
    /// Writes the header of a map. The caller appends `pairs` keys, each followed by its value.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3 { self.head('%', pairs) } else { self.head('*', 2 * pairs) }
    }
}
