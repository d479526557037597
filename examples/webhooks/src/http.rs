//! A minimal HTTP client for deliveries. If your program already has an HTTP client, use that instead.

use std::io::{Error, ErrorKind, Result};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Posts `body`, and returns the response's status code. `key` is the idempotency key by which receivers detect
/// duplicates.
pub async fn post(url: &str, body: &str, key: &str) -> Result<u16> {
    let wrong = |what: &str| Error::new(ErrorKind::InvalidInput, format!("{url:?} {what}"));
    let rest = url.strip_prefix("http://").ok_or_else(|| wrong("does not begin with http://"))?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    // The URL goes into the header, so it must not contain characters that end a header field.
    if url.contains(|c: char| c.is_control() || c.is_whitespace()) {
        return Err(wrong("contains a space"));
    }
    let address = if host.contains(':') { host.to_string() } else { format!("{host}:80") };
    let mut stream = TcpStream::connect(address).await?;
    let request = format!(
        "POST /{path} HTTP/1.1\r\nHost: {host}\r\nIdempotency-Key: {key}\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await?;
    let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
    status.ok_or_else(|| Error::new(ErrorKind::InvalidData, format!("no HTTP response, but {line:?}")))
}
