//! Glob patterns for `KEYS` and `SCAN`: `*`, `?`, `[a-c]`, `[^a]`, and `\` to escape a character.

/// Whether `pattern` matches the whole of `text`.
pub fn fits(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t) = (0, 0);
    // The backtracking point: the pattern position after the last `*`, and the text position being tried for it.
    let mut star = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            star = Some((p, t));
        } else if let Some(taken) = one(&pattern[p..], text[t]) {
            (p, t) = (p + taken, t + 1);
        } else if let Some((after, at)) = star {
            (p, t) = (after, at + 1);
            star = Some((p, t));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

/// If the first element of `pattern` matches `byte`, returns the length of that element.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', exact, ..] => (*exact == byte).then_some(2),
        [b'[', class @ ..] => {
            let negated = class.first() == Some(&b'^');
            let (mut at, mut found) = (usize::from(negated), false);
            loop {
                match &class[at..] {
                    [] => break,
                    [b']', ..] => {
                        at += 1;
                        break;
                    }
                    [b'\\', exact, ..] => {
                        found |= *exact == byte;
                        at += 2;
                    }
                    [one, b'-', other, ..] => {
                        found |= (*one.min(other)..=*one.max(other)).contains(&byte);
                        at += 3;
                    }
                    [exact, ..] => {
                        found |= *exact == byte;
                        at += 1;
                    }
                }
            }
            (found != negated).then_some(1 + at)
        }
        [exact, ..] => (*exact == byte).then_some(1),
    }
}
