//! The forward proxy that `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY` select for a URL.

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The longest response to `CONNECT`.
const HEAD_BYTES: usize = 16 << 10;

pub(crate) struct Proxy {
    host: String,
    port: u16,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<HeaderValue>,
}

impl Proxy {
    pub fn select(rules: &Matcher, uri: &Uri) -> Result<Option<Proxy>, String> {
        let Some(found) = rules.intercept(uri) else { return Ok(None) };
        if found.uri().scheme_str() != Some("http") {
            return Err(
                "only `http://` proxies are supported: change the proxy, or add the host to NO_PROXY".into(),
            );
        }
        let host = found.uri().host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = found.uri().port_u16().unwrap_or(80);
        Ok(Some(Proxy { host, port, authorization: found.basic_auth().cloned() }))
    }

    /// Connects to the proxy and, if `tunnel` names a host and port, through it.
    pub async fn connect(&self, tunnel: Option<String>) -> Result<TcpStream, String> {
        let failed =
            |why: String| format!("cannot connect through the proxy {}:{}: {why}", self.host, self.port);
        let broken = |error: std::io::Error| failed(error.to_string());
        let mut socket = TcpStream::connect((self.host.as_str(), self.port)).await.map_err(broken)?;
        let Some(target) = tunnel else { return Ok(socket) };
        let authorization = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        let authorization =
            authorization.map_or(String::new(), |value| format!("Proxy-Authorization: {value}\r\n"));
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
        socket.write_all(request.as_bytes()).await.map_err(broken)?;
        // What follows the head belongs to the tunnel, so nothing is read ahead.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES {
            head.push(socket.read_u8().await.map_err(broken)?);
        }
        match String::from_utf8_lossy(&head).split(' ').nth(1).and_then(|status| status.parse::<u16>().ok()) {
            Some(200..300) => Ok(socket),
            status => Err(failed(
                status.map_or("it does not speak HTTP".into(), |status| format!("status {status}")),
            )),
        }
    }
}
