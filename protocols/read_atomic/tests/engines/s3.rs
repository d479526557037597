//! A store that speaks as much of S3 as is asked of one: it keeps, gives, deletes and lists objects.

use anabranch_read_atomic::http::decoded;
use anabranch_read_atomic::storage::{Memory, Storage};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;

/// Serves an empty store until the program ends.
pub fn start() -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || super::runtime().block_on(serve(listener)));
    address
}

async fn serve(listener: std::net::TcpListener) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
    let all = Arc::new(Memory::default());
    loop {
        let (socket, _) = listener.accept().await.expect("a connection");
        let all = all.clone();
        let service = hyper::service::service_fn(move |request| {
            let all = all.clone();
            async move { Ok::<_, Infallible>(answer(&all, request).await) }
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service),
        );
    }
}

async fn answer(all: &Memory, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let (parts, body) = request.into_parts();
    let respond = |status: StatusCode, body: Bytes| {
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        response
    };
    let path = decoded(parts.uri.path()).expect("text");
    let (_, name) = path[1..].split_once('/').expect("a bucket, and what is in it");
    let name = name.to_string();
    match parts.method {
        Method::GET if name.is_empty() => respond(StatusCode::OK, list(all, parts.uri.query()).await.into()),
        Method::GET => match all.read(vec![name]).await.expect("memory").remove(0) {
            Some(value) => respond(StatusCode::OK, Bytes::copy_from_slice(&value)),
            None => respond(StatusCode::NOT_FOUND, Bytes::new()),
        },
        Method::PUT => {
            let value = body.collect().await.expect("a body").to_bytes();
            all.write(vec![(name, value.into())]).await.expect("memory");
            respond(StatusCode::OK, Bytes::new())
        }
        Method::DELETE => {
            all.remove(vec![name]).await.expect("memory");
            respond(StatusCode::NO_CONTENT, Bytes::new())
        }
        other => panic!("nobody asks for {other}"),
    }
}

async fn list(all: &Memory, query: Option<&str>) -> String {
    let get = |name: &str| {
        let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| decoded(value).expect("text"))
    };
    let most = get("max-keys").map_or(1000, |most| most.parse().expect("a number"));
    let after = get("start-after").unwrap_or_default();
    let names = all.list(get("prefix").unwrap_or_default(), after, most).await.expect("memory");
    let mut text = String::from("<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
    text += "<EncodingType>url</EncodingType>";
    for name in names {
        text += "<Contents><Key>";
        for byte in name.bytes() {
            let plain = byte.is_ascii_alphanumeric();
            let _ = if plain { write!(text, "{}", byte as char) } else { write!(text, "%{byte:02X}") };
        }
        text += "</Key></Contents>";
    }
    text + "</ListBucketResult>"
}
