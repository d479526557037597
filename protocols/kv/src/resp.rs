//! RESP, the protocol of Redis: requests as clients write them, and replies in both versions.
//!
//! Of a codec, a server needs the reading of one kind of frame. The crate `redis-protocol` (6.0) is not safe for that: it begins a
//! request anew with each packet (ten seconds for one of 2 MB), and 256 KiB of `*1\r\n` overflow its stack. It also takes eight times as
//! long over a `SET`. `resp-rs` (0.3) limits the depth, and begins anew as well (eight seconds).

use std::borrow::Cow;
use std::io::Write;
use std::ops::Range;

/// The most that a command may take beside its key. So whatever is stored can be written again under any name, as `restore` does.
pub const REQUEST_BYTES: usize = 8 << 20;
/// The longest key.
pub const KEY_BYTES: usize = 64 << 10;
/// The most that is read of one request. With what is around it, it must fit into a frame.
pub(crate) const WHOLE_BYTES: usize = REQUEST_BYTES + 2 * KEY_BYTES;
/// Replies to one batch that are longer get no others that only repeat what is stored.
pub(crate) const REPLIES_BYTES: usize = 64 << 20;
/// The longest line.
const LINE_BYTES: usize = 64 << 10;

/// Reads requests. One that comes in pieces is read on where the last piece ended, so that tiny ones cost no more than large ones.
#[derive(Debug, Default)]
pub struct Parser {
    /// How much of the request is done with.
    at: usize,
    /// How many words it has, once that is known.
    count: Option<usize>,
    /// Where those are that are complete.
    words: Vec<Range<usize>>,
}

impl Parser {
    /// What it takes beside the input.
    pub fn bytes(&self) -> usize {
        self.words.capacity() * size_of::<Range<usize>>()
    }

    /// Reads the first request of `input`, of at most so many bytes: its length and, in `words`, its words. `None` while it is not
    /// complete; then the next input begins with the same bytes.
    pub fn request<'a>(
        &mut self,
        input: &'a [u8],
        most: usize,
        words: &mut Vec<&'a [u8]>,
    ) -> Result<Option<usize>, Cow<'static, str>> {
        words.clear();
        if input.first().is_some_and(|first| *first != b'*') {
            // As typed into a terminal.
            let most = most.min(LINE_BYTES);
            let line = &input[..input.len().min(most)];
            let Some(end) = line[self.at..].iter().position(|byte| *byte == b'\n') else {
                self.at = line.len();
                return if line.len() < most { Ok(None) } else { Err("too big inline request".into()) };
            };
            let end = std::mem::take(&mut self.at) + end;
            typed(&input[..end], words)?;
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

/// The words of a typed line. Those with spaces stand between quotes.
fn typed<'a>(mut line: &'a [u8], words: &mut Vec<&'a [u8]>) -> Result<(), &'static str> {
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

/// The number of the line at `at`, which begins with `mark`; `at` is behind it then.
#[inline(always)]
fn number(input: &[u8], at: &mut usize, mark: u8) -> Result<Option<i64>, Cow<'static, str>> {
    // Nearly all have few digits, and something behind them.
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

/// An integer in its only form: without `+`, spaces and leading zeros.
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    match digits {
        [b'0', ..] if text.len() > 1 => None,
        [b'0'..=b'9', ..] => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Splits off the first of some [`Replies`].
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

/// Replies, one behind the other.
#[derive(Debug, Default)]
pub struct Replies {
    /// As they are sent.
    pub bytes: Vec<u8>,
    /// In version 3, which tells maps and sets from arrays, and has one null for all.
    pub resp3: bool,
}

impl Replies {
    /// Whether there are so many that nobody should be able to ask for more at one go: replicas have them in memory, all at once.
    pub fn is_long(&self) -> bool {
        self.bytes.len() > REPLIES_BYTES
    }
    fn line(&mut self, mark: char, text: impl std::fmt::Display) {
        write!(self.bytes, "{mark}{text}\r\n").expect("memory takes everything");
    }
    /// A line with a length, without the machinery of formatting: every value has one.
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
    /// `OK`
    pub fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }
    /// A word.
    pub fn simple(&mut self, word: &str) {
        self.line('+', word);
    }
    /// An error: a code in capitals, and why. It is a line, whatever clients wrote into it.
    pub fn error(&mut self, why: &str) {
        self.line('-', why.replace(['\r', '\n'], " "));
    }
    /// An integer.
    pub fn int(&mut self, n: i64) {
        self.line(':', n);
    }
    /// How many.
    pub fn count(&mut self, n: usize) {
        self.head(':', n);
    }
    /// A byte string.
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.bytes.reserve(bytes.len() + 16);
        self.head('$', bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }
    /// A byte string, or null.
    pub fn maybe(&mut self, bytes: Option<impl AsRef<[u8]>>) {
        match bytes {
            Some(bytes) => self.bulk(bytes.as_ref()),
            None => self.null(),
        }
    }
    /// Null in the place of a byte string.
    pub fn null(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }
    /// Null in the place of an array.
    pub fn null_array(&mut self) {
        self.bytes.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }
    /// The beginning of an array; its items follow.
    pub fn array(&mut self, len: usize) {
        self.head('*', len);
    }
    /// The beginning of a set.
    pub fn set(&mut self, len: usize) {
        self.head(if self.resp3 { '~' } else { '*' }, len);
    }
    /// The beginning of a map with so many pairs.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3 { self.head('%', pairs) } else { self.head('*', 2 * pairs) }
    }
}
