//! A client for one URL, which keeps its credentials out of messages.
//!
//! A URL with `USER:PASSWORD@` uses basic authentication instead of the token. Messages show only the URL's scheme,
//! host and port. In an error response, `***` replaces the token and the rest of the URL.

use crate::{EndpointError, RequestError, Token, tls};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Method, Response, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::percent_decode_str;
use reqwest::{Client, Proxy, RequestBuilder, Url, redirect, retry};
use std::cmp::Reverse;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// Gateways forget idle connections without notice, so older ones are not reused.
const IDLE: Duration = Duration::from_secs(30);
/// A NAT gateway forgets a connection that is silent for minutes, as during a long step.
const TCP_KEEPALIVE: Duration = Duration::from_secs(60);
/// Shorter parts of a path or query are taken for ordinary words, and are not redacted by themselves.
const SHORTEST_SECRET: usize = 8;
/// The number of characters that [`Endpoint::quote`] keeps.
const QUOTED: usize = 500;

/// A URL with its credentials. It is displayed as `scheme://host:port`, because every other part may be secret.
pub struct Endpoint {
    /// Host and port, as the URL has them.
    authority: String,
    /// Without the user and the password.
    url: Url,
    is_loopback: bool,
    /// The connection pool, which all requests share.
    client: Client,
    /// The host and port of the proxy, if there is one.
    proxy: Option<String>,
    /// The URL's user and password, encoded for basic authentication.
    basic: Option<String>,
    token: Option<Token>,
    /// Parts of the URL that must not be quoted.
    secrets: Vec<String>,
    reuses_connections: AtomicBool,
}

/// A complete response.
pub struct Received {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
    /// The token that was sent. Its file may have changed since.
    token: Option<String>,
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
    /// Parses an `http://` or `https://` URL. HTTPS trusts the certificates in the PEM file `ca_file`, or else the
    /// system's. A user and password in the URL are sent as basic authentication. Requests to other machines use the
    /// proxy in `HTTP_PROXY` or `HTTPS_PROXY`, unless `NO_PROXY` lists the host.
    ///
    /// # Errors
    /// If the URL or `ca_file` cannot be used. The message does not quote the URL.
    pub fn new(url: &str, ca_file: Option<&Path>) -> Result<Endpoint, EndpointError> {
        Endpoint::with_proxies(url, ca_file, &Matcher::from_env())
    }

    fn with_proxies(url: &str, ca_file: Option<&Path>, proxies: &Matcher) -> Result<Endpoint, EndpointError> {
        let uri = url.parse::<Uri>()?;
        let (Some(scheme @ ("http" | "https")), Some(whole)) = (uri.scheme_str(), uri.authority()) else {
            return Err(EndpointError::Url("must begin with `http://` or `https://` and a host"));
        };
        let (user, address) = whole.as_str().rsplit_once('@').unwrap_or(("", whole.as_str()));
        if whole.port_u16().is_none() && address.trim_end_matches(':') != whole.host() {
            return Err(EndpointError::Url(
                "has an invalid port; in a password, percent-encode `/`, `?` and `#`",
            ));
        }
        let mut url = Url::parse(&format!("{scheme}://{address}/"))
            .map_err(|_| EndpointError::Url("has an invalid host name"))?;
        url.set_path(uri.path());
        url.set_query(uri.query().filter(|query| !query.is_empty()));
        // `Url` normalises these, and a server echoes them as they are sent.
        let (path, query) = (url.path(), url.query().unwrap_or_default());
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        let basic = (!user.is_empty()).then(|| {
            let pair: Vec<u8> = percent_decode_str(&format!("{name}:{password}")).collect();
            BASE64_STANDARD.encode(pair)
        });

        let parts = [path, query].into_iter().flat_map(|part| part.split(['/', '?', '&', '=']));
        let parts = parts.chain([name]).filter(|part| part.len() >= SHORTEST_SECRET);
        let entire = [user, password, query, path].into_iter().filter(|part| !matches!(*part, "" | "/"));
        let mut secrets: Vec<String> = basic.iter().cloned().collect();
        for part in parts.chain(entire) {
            secrets.push(part.to_string());
            secrets.push(percent_decode_str(part).decode_utf8_lossy().into_owned());
        }

        let mut client = tls::client_builder(scheme == "https", ca_file)?
            .user_agent(concat!("anabranch/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            .http1_only()
            .pool_idle_timeout(IDLE)
            .tcp_keepalive(TCP_KEEPALIVE)
            .no_proxy();
        // Callers have their own timeouts. This one would break the connection to a server that is too busy to read.
        #[cfg(target_os = "linux")]
        {
            client = client.tcp_user_timeout(None::<Duration>);
        }
        let host = whole.host().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let mut proxy = None;
        if !is_loopback && let Some(selected) = proxies.intercept(&uri) {
            let at = selected.uri();
            if at.scheme_str() != Some("http") {
                return Err(EndpointError::UnsupportedProxy);
            }
            let host_and_port = format!("{}:{}", at.host().unwrap_or_default(), at.port_u16().unwrap_or(80));
            let settings = Proxy::all(format!("http://{host_and_port}"))?;
            client = client
                .proxy(selected.basic_auth().cloned().into_iter().fold(settings, Proxy::custom_http_auth));
            proxy = Some(host_and_port);
        }
        Ok(Endpoint {
            authority: address.to_string(),
            url,
            is_loopback,
            client: client.build()?,
            proxy,
            basic,
            token: None,
            secrets,
            reuses_connections: AtomicBool::new(false),
        })
    }

    /// Sends this bearer token, unless the URL has a user.
    pub fn with_token(self, token: Token) -> Endpoint {
        Endpoint { token: Some(token), ..self }
    }

    /// Whether it is on this machine.
    pub fn is_loopback(&self) -> bool {
        self.is_loopback
    }

    /// Whether requests carry a token or password to another machine without encryption.
    pub fn exposes_credentials(&self) -> bool {
        (self.token.is_some() || self.basic.is_some()) && self.url.scheme() == "http" && !self.is_loopback
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// If there is no response, or its body has more than `max_bytes` bytes.
    pub async fn get(&self, max_bytes: usize) -> Result<Received, RequestError> {
        self.send(Method::GET, Bytes::new(), max_bytes).await
    }

    /// Posts JSON. A request that the server may have received is not repeated.
    ///
    /// # Errors
    /// If there is no response, or its body has more than `max_bytes` bytes.
    pub async fn post(&self, json: String, max_bytes: usize) -> Result<Received, RequestError> {
        self.send(Method::POST, Bytes::from(json), max_bytes).await
    }

    /// Sets whether later requests leave their connection open. At first they do not, because an idle connection blocks
    /// a server that handles one connection at a time.
    pub fn reuse_connections(&self, reuses: bool) {
        self.reuses_connections.store(reuses, Relaxed);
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
        let path = self.url.path();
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

    async fn send(&self, method: Method, body: Bytes, max_bytes: usize) -> Result<Received, RequestError> {
        let token = self.token.as_ref().map(Token::current).transpose()?;
        let request = self.request(method, body, token.as_deref());
        let response =
            request.send().await.map_err(|error| RequestError::new(error, self.proxy.as_deref()))?;
        let (head, body) = Response::<reqwest::Body>::from(response).into_parts();
        let body = Limited::new(body, max_bytes).collect().await;
        let body = body.map_err(|source| RequestError::Body { max_bytes, source })?;
        Ok(Received { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes(), token })
    }

    fn request(&self, method: Method, body: Bytes, token: Option<&str>) -> RequestBuilder {
        let mut request = self.client.request(method, self.url.clone());
        if !self.reuses_connections.load(Relaxed) {
            request = request.header(CONNECTION, HeaderValue::from_static("close"));
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, HeaderValue::from_static("application/json")).body(body);
        }
        match (&self.basic, token) {
            (Some(basic), _) => request.header(AUTHORIZATION, format!("Basic {basic}")),
            (None, Some(token)) => request.bearer_auth(token),
            (None, None) => request,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.url.scheme(), self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://ada:pass%2Fword@localhost:8000/hook/path-secret?code=query-secret&a=1";

    #[test]
    fn credentials_go_into_the_authorization_header() {
        let endpoint = Endpoint::new(URL, None).unwrap();
        let request = endpoint.request(Method::POST, Bytes::new(), Some("token")).build().unwrap();
        assert_eq!(request.headers()[AUTHORIZATION], "Basic YWRhOnBhc3Mvd29yZA==");
        assert_eq!(request.url().as_str(), "http://localhost:8000/hook/path-secret?code=query-secret&a=1");
    }

    #[test]
    fn connections_are_reused_only_on_request() {
        let endpoint = Endpoint::new(URL, None).unwrap();
        let request = || endpoint.request(Method::GET, Bytes::new(), None).build().unwrap();
        assert_eq!(request().headers()[CONNECTION], "close");
        endpoint.reuse_connections(true);
        assert!(!request().headers().contains_key(CONNECTION));
    }

    #[test]
    fn failures_are_classified_without_the_url() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // The socket owns its port, and refuses connections until it listens.
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let url = format!("http://{}/path-secret", socket.local_addr().unwrap());
            let endpoint = Endpoint::new(&url, None).unwrap();
            let refused = endpoint.get(0).await.err().unwrap();
            assert!(matches!(refused, RequestError::Connect(_)), "{refused:?}");
            let listener = socket.listen(1).unwrap();
            let (broken, ()) = tokio::join!(endpoint.get(0), async { drop(listener.accept().await) });
            let broken = broken.err().unwrap();
            assert!(matches!(broken, RequestError::Broken(_)), "{broken:?}");
            assert!(!format!("{refused} {refused:?} {broken} {broken:?}").contains("secret"));
        });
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
            if cfg!(feature = "tls") {
                // The handshake never begins, so the client needs no certificate authority.
                let mut app = app;
                app.url.set_scheme("https").unwrap();
                let (refused, head) = tokio::join!(app.get(0), respond("407 X"));
                assert!(
                    head.starts_with("connect app.invalid:443 ") && head.contains("proxy-authorization"),
                    "{head}"
                );
                let refused = refused.err().unwrap().to_string();
                assert!(refused.starts_with("cannot connect through the proxy 127.0.0.1:"), "{refused}");
                assert!(refused.ends_with("proxy authorization required"), "{refused}");
            }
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
            let why = Endpoint::new(url, None).err().expect(url).to_string();
            assert!(!why.contains("secret"), "{why}");
        }
    }
}
