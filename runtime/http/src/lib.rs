//! The HTTP server and client that Anabranch's services share.
//!
//! - The server reads a request completely before it responds. Many clients treat a connection that closes while they
//!   are sending as broken, and never read the error response.
//! - The server rejects cross-site requests, which a browser on this machine could send. [`HOSTS`] lists further
//!   trusted host names.
//! - It bounds its connections, and the memory of all bodies. Unread responses share 256 MiB; beyond that, a
//!   connection is closed instead.
//! - It treats `HEAD` as `GET`, and responds to `GET /healthz` itself, without a token.
//!
//! [`Access`] adds a token and TLS to a server. `Endpoint`, with the feature `client`, is the matching client.

mod access;
#[cfg(feature = "client")]
mod client;
#[cfg(feature = "client")]
mod client_error;
mod memory;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod tls_error;
mod token;

pub use access::{Access, UnprotectedAddress};
#[cfg(feature = "client")]
pub use client::{Endpoint, Received};
#[cfg(feature = "client")]
pub use client_error::{EndpointError, RequestError};
pub use tls_error::TlsError;
pub use token::{Token, TokenError};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use memory::Memory;
use nix::sys::resource::{Resource, getrlimit};
use socket2::SockRef;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// An HTTP response.
pub type HttpResponse = Response<Full<Bytes>>;

/// A service's handler, without its type.
type Respond =
    Arc<dyn Fn(Request<Bytes>) -> Pin<Box<dyn Future<Output = HttpResponse> + Send>> + Send + Sync>;

/// The most connections, unless that is more than half of the process's file descriptors.
const CONNECTIONS: usize = 4096;

/// The size of a connection's input buffer, which also bounds a request's headers.
const BUFFER: usize = 32 << 10;

/// A connection that is younger may be about to send its first request, and is not closed as idle.
const MIN_IDLE_AGE: Duration = Duration::from_secs(1);

/// How long a client may stall while it sends a request or reads a response.
const STALLED: Duration = Duration::from_secs(30);

/// How long a connection may stay idle. A load balancer must close it first, or it may send a request just as the server
/// closes; AWS's does so after 60 seconds.
const IDLE: Duration = Duration::from_secs(120);

/// The path for health checks.
const HEALTH: &str = "/healthz";

/// The environment variable with the comma-separated host names under which a proxy forwards requests.
pub const HOSTS: &str = "ANABRANCH_HOSTS";

/// Builds a response from a status and a body.
pub fn build_response(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}

/// The response to a method that a path does not support. `allowed` lists those that it does, as in `GET, HEAD`.
pub fn not_allowed(allowed: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = build_response(StatusCode::METHOD_NOT_ALLOWED, body);
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Serves requests for as long as the future is polled. Rejects bodies of more than `max_bytes` bytes.
pub async fn serve<R>(
    listener: TcpListener,
    max_bytes: usize,
    respond: impl Fn(Request<Bytes>) -> R + Send + Sync + 'static,
) where
    R: Future<Output = HttpResponse> + Send + 'static,
{
    serve_with(listener, Access::default(), max_bytes, respond).await
}

/// Like [`serve`], with a token or TLS. If [`Access::check`] fails, it logs that and returns at once.
pub async fn serve_with<R>(
    listener: TcpListener,
    access: Access,
    max_bytes: usize,
    respond: impl Fn(Request<Bytes>) -> R + Send + Sync + 'static,
) where
    R: Future<Output = HttpResponse> + Send + 'static,
{
    serve_until(listener, access, max_bytes, respond, std::future::pending()).await
}

/// Like [`serve_with`]. Once `stop` completes, it accepts no more connections, and returns when the open requests have
/// their responses.
pub async fn serve_until<R>(
    listener: TcpListener,
    access: Access,
    max_bytes: usize,
    respond: impl Fn(Request<Bytes>) -> R + Send + Sync + 'static,
    stop: impl Future<Output = ()>,
) where
    R: Future<Output = HttpResponse> + Send + 'static,
{
    let not_served = |error: &dyn std::error::Error| tracing::error!("the HTTP API is not served: {error}");
    let address = match listener.local_addr() {
        Ok(address) => address,
        Err(error) => return not_served(&error),
    };
    if let Err(error) = access.check(address) {
        return not_served(&error);
    }
    // `bind` sets a backlog of 128. A client of a larger burst would retry its connection only after a second.
    let _ = SockRef::from(&listener).listen(CONNECTIONS as i32);
    let is_loopback = address.ip().is_loopback();
    if !is_loopback && access.token.is_some() && access.tls.is_none() {
        tracing::warn!("the HTTP API receives its token unencrypted: serve TLS, unless a proxy does");
    }
    let hosts = std::env::var(HOSTS).unwrap_or_default().to_ascii_lowercase();
    let hosts: Vec<String> =
        hosts.split(',').map(|host| host.trim().to_string()).filter(|host| !host.is_empty()).collect();
    let checks_host = is_loopback || access.token.is_none();
    let gate = Arc::new(Gate { access, max_bytes, checks_host, hosts, memory: Memory::new() });
    let respond: Respond = Arc::new(move |request| Box::pin(respond(request)));
    // Each connection has a receiver. After a message, it closes as soon as it is idle.
    let connections = watch::Sender::new(());
    let accept = async {
        loop {
            let socket = next_connection(&listener, &connections).await;
            spawn_connection(socket, gate.clone(), respond.clone(), connections.subscribe());
        }
    };
    tokio::select! {
        () = accept => {}
        () = stop => {}
    }
    drop(listener);
    connections.send_replace(());
    connections.closed().await;
}

/// Accepts a connection once there is room for it. Idle connections are closed to make room.
async fn next_connection(listener: &TcpListener, connections: &watch::Sender<()>) -> TcpStream {
    // The other descriptors are left for files, and for the connections to nodes and functions.
    let files = getrlimit(Resource::RLIMIT_NOFILE).ok().and_then(|(soft, _)| usize::try_from(soft).ok());
    let (max_connections, mut has_warned) = (CONNECTIONS.min(files.unwrap_or(usize::MAX) / 2), false);
    loop {
        let why = match connections.receiver_count() < max_connections {
            true => match listener.accept().await {
                Ok((socket, _)) => {
                    // A client that stops reading would keep its response in memory.
                    #[cfg(target_os = "linux")]
                    let _ = SockRef::from(&socket).set_tcp_user_timeout(Some(STALLED));
                    let _ = socket.set_nodelay(true);
                    return socket;
                }
                Err(error) => error.to_string(),
            },
            false => format!("{max_connections} are open"),
        };
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("HTTP clients have to wait, since no more connections can be taken: {why}");
            connections.send_replace(());
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Neither generic nor `async`, so that hyper is compiled once, with this crate's optimisation. The gateway is in the
/// command's crate, which users' profiles do not optimise.
#[inline(never)]
fn spawn_connection(socket: TcpStream, gate: Arc<Gate>, respond: Respond, mut closing: watch::Receiver<()>) {
    tokio::spawn(async move {
        let old_from = Instant::now() + MIN_IDLE_AGE;
        let mut close = pin!(async {
            // Without the sender, the server's future was dropped, and its connections go on.
            if closing.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            sleep_until(old_from).await;
        });
        let Some(tls) = gate.access.tls.clone() else {
            return serve_connection(socket, gate, respond, close).await;
        };
        let accepted = tokio::select! {
            accepted = tokio::time::timeout(STALLED, tls.accept(socket)) => accepted,
            () = &mut close => return,
        };
        match accepted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => serve_connection(stream, gate, respond, close).await,
            Err(error) => tracing::debug!("a TLS handshake failed: {error}"),
        }
    });
}

/// Serves a connection until it ends, or until it is idle after `close`.
async fn serve_connection<S>(stream: S, gate: Arc<Gate>, respond: Respond, close: impl Future<Output = ()>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        let (gate, respond) = (gate.clone(), respond.clone());
        async move {
            // hyper remembers the method, and leaves the body out.
            if request.method() == Method::HEAD {
                *request.method_mut() = Method::GET;
            }
            if request.method() == Method::GET && request.uri().path() == HEALTH {
                return Ok(for_browsers(build_response(StatusCode::OK, "ok\n")));
            }
            let admitted = gate.admit(request).await;
            let response = match (admitted, gate.access.errors) {
                (Ok(request), _) => {
                    let pending = respond(request);
                    pending.await
                }
                (Err((status, why)), Some(error)) => error(status, &why),
                (Err((status, why)), None) => build_response(status, why + "\n"),
            };
            let held = gate.memory.hold(response).await;
            held.map(for_browsers).ok_or("responses that are not being read take the memory for this one")
        }
    });
    let mut connection = pin!(
        hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE)
            .max_buf_size(BUFFER)
            .serve_connection(TokioIo::new(stream), service)
    );
    let served = tokio::select! {
        biased;
        served = &mut connection => served,
        () = close => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        tracing::debug!("a connection has ended: {error}");
    }
}

/// The status and the text with which a request is refused.
type Refusal = (StatusCode, String);

/// The checks that a request passes before the service sees it.
struct Gate {
    access: Access,
    /// The maximum body length, in bytes.
    max_bytes: usize,
    /// The server listens on loopback, or has no token.
    checks_host: bool,
    hosts: Vec<String>,
    memory: Memory,
}

impl Gate {
    async fn admit(&self, request: Request<Incoming>) -> Result<Request<Bytes>, Refusal> {
        let (parts, body) = request.into_parts();
        let authenticated = self.access.authenticate(&parts.headers);
        // An unauthenticated request's body is read, but not stored.
        let body = self.memory.read(body, if authenticated.is_ok() { self.max_bytes } else { 0 }).await;
        authenticated?;
        let body = body?;
        if let Some(site) = untrusted_site(&parts.headers, self.checks_host, &self.hosts) {
            let mut why = format!("pages of other sites may not ask, and this request names {site:?}");
            // Any site can send the origin `null`, so do not suggest trusting it.
            if site != "null" {
                why += &format!("\n  help: if that name is yours, start the service with {HOSTS}={site}");
            }
            return Err((StatusCode::FORBIDDEN, why));
        }
        Ok(Request::from_parts(parts, body))
    }
}

/// Tells browsers not to frame a response and not to guess its type, and how to log in.
fn for_browsers(mut response: HttpResponse) -> HttpResponse {
    let unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("frame-ancestors 'none'"));
    if unauthorized {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"anabranch\""));
    }
    response
}

/// The offending site of a cross-site request. Browsers send an `Origin` header; other programs do not.
///
/// With `checks_host`, the name in `Host` must be trusted too. `hosts` are the trusted names, in lower case.
fn untrusted_site(headers: &HeaderMap, checks_host: bool, hosts: &[String]) -> Option<String> {
    let text = |name| headers.get(name).map(|v: &HeaderValue| v.to_str().unwrap_or("?").to_ascii_lowercase());
    let host = &text(HOST).unwrap_or_default();
    // DNS rebinding can point a site's name at this machine, but cannot forge an IP address.
    let name = without_port(host);
    let number = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let known = |name: &str| hosts.iter().any(|host| host == name);
    if checks_host && !number && !["localhost", ""].contains(&name) && !known(name) {
        return Some(name.to_string());
    }
    let origin = &text(ORIGIN)?;
    let site = origin.split_once("://").map_or(&**origin, |(_, site)| site);
    (site != host && !known(without_port(site))).then(|| without_port(site).to_string())
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A client that sends its whole body before it reads still gets the error, and can reuse the connection.
    #[test]
    fn a_body_that_is_too_long_is_read_to_its_end() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            tokio::spawn(serve(listener, 1000, async |request| {
                build_response(StatusCode::OK, request.into_body())
            }));
            let mut socket = TcpStream::connect(address).await.expect("it listens");
            for (length, expected) in
                [(40 << 20, "HTTP/1.1 413"), (1000, "HTTP/1.1 200"), (1001, "HTTP/1.1 413")]
            {
                let head = format!("PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
                socket.write_all(head.as_bytes()).await.expect("it reads");
                socket.write_all(&vec![b'x'; length]).await.expect("it reads all");
                let mut received = vec![0; 1 << 16];
                let read = socket.read(&mut received).await.expect("it answers");
                let received = String::from_utf8_lossy(&received[..read]).into_owned();
                assert!(received.starts_with(expected), "{length}: {received}");
            }
        });
    }

    #[test]
    fn unfinished_bodies_share_a_bounded_memory() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            tokio::spawn(serve(listener, 64 << 20, async |_| build_response(StatusCode::OK, "")));
            let send = async |length: usize, sent: usize| {
                let mut socket = TcpStream::connect(address).await.expect("it listens");
                let head = format!("PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
                socket.write_all(&[head.as_bytes(), &vec![b'x'; sent]].concat()).await.expect("it reads");
                socket
            };
            let status = async |mut socket: TcpStream| {
                let mut line = [0; 12];
                socket.read_exact(&mut line).await.expect("it answers");
                String::from_utf8_lossy(&line[9..]).into_owned()
            };
            let unfinished = send(64 << 20, 32 << 20).await;
            assert_eq!(status(send(100, 100).await).await, "200");
            assert_eq!(status(send(100_000, 100_000).await).await, "503");
            drop(unfinished);
            assert_eq!(status(send(100_000, 100_000).await).await, "200");
        });
    }

    #[test]
    fn head_is_get_without_a_body_and_health_checks_need_no_token() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let access = Access::default().with_token(Token::new("secret").expect("a token"));
            let respond = async |request: Request<Bytes>| match request.method() {
                &Method::GET => build_response(StatusCode::OK, "page"),
                _ => not_allowed("GET, HEAD", ""),
            };
            tokio::spawn(serve_with(listener, access, 1000, respond));
            let ask = async |line: &str, token: &str| {
                let mut socket = TcpStream::connect(address).await.expect("it listens");
                let head =
                    format!("{line} HTTP/1.1\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n");
                socket.write_all(head.as_bytes()).await.expect("it reads");
                let mut response = String::new();
                socket.read_to_string(&mut response).await.expect("it responds");
                response
            };
            let head = ask("HEAD /", "secret").await;
            assert!(head.starts_with("HTTP/1.1 200") && head.contains("content-length: 4"), "{head}");
            assert!(head.ends_with("\r\n\r\n"), "{head}");
            assert!(ask("PUT /", "secret").await.contains("allow: GET, HEAD"));
            assert!(ask("GET /healthz", "wrong").await.starts_with("HTTP/1.1 200"));
            for line in ["HEAD /", "POST /healthz", "GET /healthz/x"] {
                assert!(ask(line, "wrong").await.starts_with("HTTP/1.1 401"), "{line}");
            }
        });
    }

    #[test]
    #[cfg(feature = "client")]
    fn a_token_is_required_and_follows_its_file() {
        let file = std::env::temp_dir().join(format!("anabranch-http-token-{}", std::process::id()));
        std::fs::write(&file, "first\n").expect("a file");
        let token = Token::from_file(&file).expect("a token");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let access = Access::default().with_token(token.clone());
            tokio::spawn(serve_with(listener, access, 1000, async |_| build_response(StatusCode::OK, "")));
            let client =
                |user: &str| Endpoint::new(&format!("http://{user}{address}/"), None).expect("a URL");
            let status = async |client: Endpoint| client.get(1000).await.expect("a response").status();
            let fixed = |text: &str| client("").with_token(Token::new(text).expect("a token"));
            assert_eq!(status(client("")).await, 401);
            assert_eq!(status(fixed("firs")).await, 401);
            assert_eq!(status(fixed("first")).await, 200);
            assert_eq!(status(client("anyone:first@")).await, 200);
            std::fs::write(&file, "second").expect("a file");
            assert_eq!(status(fixed("first")).await, 401);
            assert_eq!(status(client("").with_token(token)).await, 200);
            std::fs::remove_file(&file).expect("a file");
            assert_eq!(status(fixed("second")).await, 503);
        });
    }

    #[test]
    fn cross_site_requests_are_rejected() {
        let asks = |host: &'static str, origin: Option<&'static str>, is_loopback, hosts: &[&str]| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static(host));
            origin.map(|origin| headers.insert(ORIGIN, HeaderValue::from_static(origin)));
            let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
            untrusted_site(&headers, is_loopback, &hosts).is_none()
        };
        for host in ["localhost:7490", "LocalHost", "127.0.0.1:7490", "[::1]:7490", "[::1]"] {
            assert!(asks(host, None, true, &[]), "{host}");
        }
        assert!(asks("localhost:7490", Some("http://localhost:7490"), true, &[]));
        assert!(!asks("localhost:7490", Some("http://example.org"), true, &[]));
        // DNS rebinding: the site's name resolves to this machine.
        assert!(!asks("example.org:7490", Some("http://example.org:7490"), true, &[]));
        assert!(asks("example.org:7490", Some("http://example.org:7490"), false, &[]));
        // A proxy may send the service's address, the public name or its own name as `Host`.
        let mine = ["orders", "example.org"];
        for host in ["127.0.0.1:7490", "example.org", "Orders:80"] {
            assert!(asks(host, Some("https://example.org"), true, &mine) && asks(host, None, true, &mine));
            assert!(!asks(host, Some("https://example.com"), true, &mine));
        }
    }
}
