//! A client for one URL, which keeps its credentials out of messages.

use crate::proxy::Proxy;
use crate::tls::Connector;
use crate::token::Token;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderMap, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Method, Request, Response, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use std::cmp::Reverse;
use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

type Connection = http1::SendRequest<Full<Bytes>>;

/// Gateways forget idle connections without notice, so older ones are not reused.
const IDLE: Duration = Duration::from_secs(30);
/// Shorter parts of a path or query are taken for ordinary words, and are not redacted by themselves.
const SHORTEST_SECRET: usize = 8;
/// The number of characters that [`Endpoint::quote`] keeps.
const QUOTED: usize = 500;

/// A URL with its credentials. It is displayed as `scheme://host:port`, because every other part may be secret.
pub struct Endpoint {
    /// Host and port, as the URL has them.
    authority: String,
    host: String,
    port: u16,
    /// Path and query.
    target: String,
    tls: Option<Connector>,
    proxy: Option<Proxy>,
    /// The URL's user and password, encoded for basic authentication.
    basic: Option<String>,
    token: Option<Token>,
    /// Parts of the URL that must not be quoted.
    secrets: Vec<String>,
    idle: Mutex<Vec<(Connection, Instant)>>,
}

/// A complete response.
pub struct Received {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
    /// The token that was sent. Its file may have changed since.
    token: Option<String>,
    connection: Connection,
}

impl Received {
    /// The status code.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// A header's value, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// How long an overloaded server asks its clients to wait.
    pub fn retry_after(&self) -> Option<Duration> {
        let text = self.header("retry-after").filter(|_| matches!(self.status, 429 | 503))?;
        let until = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
        text.parse().ok().map(Duration::from_secs).or_else(until)
    }

    /// The body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }
}

impl Endpoint {
    /// Parses an `http://` or `https://` URL. HTTPS trusts the certificates in the PEM file `authority`, or else the
    /// system's. A user and password in the URL are sent as basic authentication. Requests to other machines use the
    /// proxy in `HTTP_PROXY` or `HTTPS_PROXY`, unless `NO_PROXY` lists the host.
    ///
    /// # Errors
    /// If the URL or the authority cannot be used. The message does not quote the URL.
    pub fn new(url: &str, authority: Option<&Path>) -> Result<Endpoint, String> {
        Endpoint::with_proxies(url, authority, &Matcher::from_env())
    }

    fn with_proxies(url: &str, authority: Option<&Path>, proxies: &Matcher) -> Result<Endpoint, String> {
        let uri = url.parse::<Uri>().map_err(|error| format!("the URL is invalid: {error}"))?;
        let (secure, whole) = match (uri.scheme_str(), uri.authority()) {
            (Some("http"), Some(whole)) => (false, whole),
            (Some("https"), Some(whole)) => (true, whole),
            _ => return Err("the URL must begin with `http://` or `https://` and a host".into()),
        };
        let (user, address) = whole.as_str().rsplit_once('@').unwrap_or(("", whole.as_str()));
        let port = match whole.port_u16() {
            Some(port) => port,
            None if address.trim_end_matches(':') == whole.host() => [80, 443][usize::from(secure)],
            None => {
                return Err(
                    "the URL has an invalid port; in a password, percent-encode `/`, `?` and `#`".into()
                );
            }
        };
        let host = whole.host().trim_matches(['[', ']']);
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        let target = if query.is_empty() { path.to_string() } else { format!("{path}?{query}") };
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        let basic = (!user.is_empty()).then(|| {
            let pair: Vec<u8> = percent_decode_str(&format!("{name}:{password}")).collect();
            BASE64_STANDARD.encode(pair)
        });

        let parts =
            target.split(['/', '?', '&', '=']).chain([name]).filter(|part| part.len() >= SHORTEST_SECRET);
        let entire = [user, password, query, path].into_iter().filter(|part| !matches!(*part, "" | "/"));
        let mut secrets: Vec<String> = basic.iter().cloned().collect();
        for part in parts.chain(entire) {
            secrets.push(part.to_string());
            secrets.push(percent_decode_str(part).decode_utf8_lossy().into_owned());
        }
        Ok(Endpoint {
            authority: address.to_string(),
            host: host.to_string(),
            port,
            target,
            tls: if secure { Some(Connector::new(host, authority)?) } else { None },
            proxy: if is_loopback(host) { None } else { Proxy::select(proxies, &uri)? },
            basic,
            token: None,
            secrets,
            idle: Mutex::default(),
        })
    }

    /// Sends this bearer token, unless the URL has a user.
    pub fn with_token(self, token: Token) -> Endpoint {
        Endpoint { token: Some(token), ..self }
    }

    /// Whether it is on this machine.
    pub fn is_loopback(&self) -> bool {
        is_loopback(&self.host)
    }

    /// Whether requests carry a token or password to another machine without encryption.
    pub fn exposes_credentials(&self) -> bool {
        (self.token.is_some() || self.basic.is_some()) && self.tls.is_none() && !is_loopback(&self.host)
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// If there is no response, or its body has more than `most` bytes.
    pub async fn get(&self, most: usize) -> Result<Received, String> {
        self.send(Method::GET, Bytes::new(), most).await
    }

    /// Posts JSON. The server may receive it twice, if a [kept](Endpoint::keep) connection breaks.
    ///
    /// # Errors
    /// If there is no response, or its body has more than `most` bytes.
    pub async fn post(&self, json: String, most: usize) -> Result<Received, String> {
        self.send(Method::POST, Bytes::from(json), most).await
    }

    /// Keeps a response's connection open for a later request.
    pub fn keep(&self, received: Received) {
        self.idle().push((received.connection, Instant::now()));
    }

    /// Makes text from a response fit for a message: one short line without credentials, which error pages often echo.
    pub fn quote(&self, received: &Received, text: &str) -> String {
        self.redacted(received.token.as_ref(), text)
    }

    /// Describes an unexpected status, with the body or with the target of a redirect.
    pub fn describe(&self, received: &Received) -> String {
        let status = received.status;
        // The query of a redirect may hold secrets that this endpoint does not know.
        let location = received.header("location").and_then(|location| location.split('?').next());
        let Some(location) = location.filter(|_| (300..400).contains(&status)) else {
            return format!(
                "status {status}: {}",
                self.quote(received, &String::from_utf8_lossy(&received.body))
            );
        };
        let path = self.target.split('?').next().unwrap_or_default();
        let remedy = match location.ends_with(&format!("{path}/")) {
            true => "add a `/` to the end of the URL's path",
            false => "use that URL",
        };
        format!(
            "status {status}, a redirect to {}; redirects are not followed, so {remedy}",
            self.quote(received, location)
        )
    }

    fn redacted(&self, token: Option<&String>, text: &str) -> String {
        let mut secrets: Vec<&String> = self.secrets.iter().chain(token).collect();
        // A secret may contain a shorter one.
        secrets.sort_by_key(|secret| Reverse(secret.len()));
        let mut text = text.to_string();
        for secret in secrets {
            text = text.replace(secret.as_str(), "***");
        }
        text.trim().chars().take(QUOTED).map(|c| if c.is_control() { ' ' } else { c }).collect()
    }

    async fn send(&self, method: Method, body: Bytes, most: usize) -> Result<Received, String> {
        let token = self.token.as_ref().map(Token::current).transpose()?;
        let mut reused = None;
        if let Some(connection) = self.take_idle() {
            // The server may have just closed the idle connection, so retry on a new one.
            let request = self.request(&method, &body, token.as_deref())?;
            reused = exchange(connection, request).await.ok();
        }
        let (response, connection) = match reused {
            Some(exchanged) => exchanged,
            None => {
                let request = self.request(&method, &body, token.as_deref())?;
                let connection = self.connect().await?;
                exchange(connection, request).await?
            }
        };
        let (head, body) = response.into_parts();
        let body = Limited::new(body, most).collect().await;
        let body = body.map_err(|error| format!("the response, which may have {most} bytes: {error}"))?;
        Ok(Received {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.to_bytes(),
            token,
            connection,
        })
    }

    fn request(
        &self,
        method: &Method,
        body: &Bytes,
        token: Option<&str>,
    ) -> Result<Request<Full<Bytes>>, String> {
        let mut request = Request::builder()
            .method(method.clone())
            .uri(self.target.as_str())
            .header(HOST, self.authority.as_str())
            .header(USER_AGENT, concat!("anabranch/", env!("CARGO_PKG_VERSION")));
        // Without TLS, a proxy forwards the request itself.
        if let Some(proxy) = self.proxy.as_ref().filter(|_| self.tls.is_none()) {
            request = request.uri(format!("{self}{}", self.target));
            if let Some(authorization) = &proxy.authorization {
                request = request.header(PROXY_AUTHORIZATION, authorization);
            }
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(basic) = &self.basic {
            request = request.header(AUTHORIZATION, format!("Basic {basic}"));
        } else if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        request.body(Full::new(body.clone())).map_err(|error| error.to_string())
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Connection, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle();
        idle.retain(|(connection, since)| !connection.is_closed() && since.elapsed() < IDLE);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn connect(&self) -> Result<Connection, String> {
        let socket = match &self.proxy {
            Some(proxy) => {
                let host =
                    if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
                proxy.connect(self.tls.as_ref().map(|_| format!("{host}:{}", self.port))).await?
            }
            None => {
                let socket = TcpStream::connect((self.host.as_str(), self.port)).await;
                socket.map_err(|error| format!("cannot connect: {error}"))?
            }
        };
        let _ = socket.set_nodelay(true);
        // A NAT gateway forgets a connection that is silent for minutes, as during a long step.
        let keepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(60));
        let _ = socket2::SockRef::from(&socket).set_tcp_keepalive(&keepalive);
        let Some(tls) = &self.tls else { return handshake(socket).await };
        let stream =
            tls.connect(socket).await.map_err(|error| format!("the TLS handshake failed: {error}"))?;
        handshake(stream).await
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.authority)
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

async fn handshake<S>(stream: S) -> Result<Connection, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (connection, driver) =
        http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await.map_err(described)?;
    // The driver ends when the connection is dropped, and reports its errors through it.
    tokio::spawn(driver);
    Ok(connection)
}

async fn exchange(
    mut connection: Connection,
    request: Request<Full<Bytes>>,
) -> Result<(Response<Incoming>, Connection), String> {
    connection.ready().await.map_err(described)?;
    let response = connection.send_request(request).await.map_err(described)?;
    Ok((response, connection))
}

fn described(error: hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://ada:pass%2Fword@localhost:8000/hook/path-secret?code=query-secret&a=1";

    #[test]
    fn credentials_go_into_the_authorization_header() {
        let endpoint = Endpoint::new(URL, None).unwrap();
        let request = endpoint.request(&Method::POST, &Bytes::new(), Some("token")).unwrap();
        assert_eq!(request.headers()[HOST], "localhost:8000");
        assert_eq!(request.headers()[AUTHORIZATION], "Basic YWRhOnBhc3Mvd29yZA==");
        assert_eq!(request.uri().to_string(), "/hook/path-secret?code=query-secret&a=1");
    }

    #[test]
    fn other_machines_are_reached_through_the_proxy() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let proxy = format!("http://me:pw@{}", listener.local_addr().unwrap());
            let rules = Matcher::builder().all(proxy).no("inner.invalid").build_lossy();
            let endpoint = |url| Endpoint::with_proxies(url, None, &rules).unwrap();
            assert!(endpoint("http://inner.invalid/").proxy.is_none() && endpoint(URL).proxy.is_none());
            let respond = async |response: &str| {
                let (mut socket, mut head) = (listener.accept().await.unwrap().0, Vec::new());
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(socket.read_u8().await.unwrap());
                }
                socket
                    .write_all(format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
                String::from_utf8(head).unwrap().to_lowercase()
            };
            let app = endpoint("http://app.invalid/flows");
            let (received, head) = tokio::join!(app.get(0), respond("307 X\r\nlocation: /flows/?code=1"));
            assert!(head.starts_with("get http://app.invalid/flows http/1.1"), "{head}");
            assert!(
                head.contains("proxy-authorization: basic") && head.contains("user-agent: anabranch/"),
                "{head}"
            );
            let described = app.describe(&received.unwrap());
            assert!(described.contains("add a `/`") && !described.contains("code"), "{described}");

            let (received, _) = tokio::join!(app.get(0), respond("429 X\r\nretry-after: 120"));
            assert_eq!(received.unwrap().retry_after(), Some(Duration::from_secs(120)));
            let tunnel = app.proxy.as_ref().unwrap().connect(Some("app.invalid:443".into()));
            let (refused, head) = tokio::join!(tunnel, respond("407 X"));
            assert!(
                head.starts_with("connect app.invalid:443 ") && refused.unwrap_err().ends_with("status 407")
            );
        });
    }

    #[test]
    fn messages_hold_no_secrets() {
        let endpoint = Endpoint::new(URL, None).unwrap();
        assert_eq!(endpoint.to_string(), "http://localhost:8000");
        let echo = "no /hook/path-secret\nfor query-secret, pass/word, YWRhOnBhc3Mvd29yZA== or t0ken\n";
        assert_eq!(endpoint.redacted(Some(&"t0ken".to_string()), echo), "no *** for ***, ***, *** or ***");
        for url in
            ["ftp://ada:secret@localhost/", "http://ada:secret/x@localhost/", "http://local host/secret"]
        {
            let why = Endpoint::new(url, None).err().expect(url);
            assert!(!why.contains("secret"), "{why}");
        }
    }
}
