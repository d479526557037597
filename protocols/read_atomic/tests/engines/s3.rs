//! Tests the S3 engine against a mock, for what MinIO cannot show: Amazon's names, clock skew, and credentials for
//! roles.

use super::{bytes, check_storage, runtime};
use anabranch_read_atomic::http::percent_decode;
use anabranch_read_atomic::storage::{Memory, OWN, S3, Storage};
use anabranch_read_atomic::versions::Versions;
use anabranch_test_support::TempDir;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use std::convert::Infallible;
use std::fmt::Write;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// Opens a bucket at `url`, with only these variables in the environment. Credentials are never sought outside the test.
pub fn open(url: &str, place: &str, variables: &[(&str, &str)]) -> io::Result<S3> {
    let own = [
        ("AWS_ENDPOINT_URL", url),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    S3::with(place, |name| {
        variables.iter().chain(&own).find(|(key, _)| *key == name).map(|(_, value)| value.to_string())
    })
}

/// Valid keys that a URL, a listing or a store might change or refuse.
pub fn awkward_keys() -> Vec<String> {
    let short = [
        "a b+c",
        "a?b#c%2F",
        "tab\there",
        "trail/",
        "trail__XLDIR__",
        "d/xl.meta",
        "d",
        "/lead",
        "//lead",
        "/other/x",
        "/anabranch/name",
        "x//y",
        "x/y",
        "dots/ ../b",
    ];
    let long = ["k".repeat(256), "é".repeat(128), vec!["s".repeat(179); 5].join("/")];
    short.into_iter().map(String::from).chain(long).collect()
}

/// Commits each awkward key with itself as its value, and reads it back. Returns the stored names, without their version.
pub async fn commit_awkward_keys(versions: &Versions, storage: &dyn Storage) -> Vec<String> {
    let (home, keys) = (versions.claim(true).await.expect("named"), awkward_keys());
    for key in &keys {
        assert_eq!(versions.fetch(key.clone(), (0, 0)).await.expect("read"), None, "{key:?}");
    }
    let pairs = keys.iter().map(|key| (key.clone(), anabranch::Bytes::from(key.clone()))).collect();
    versions.write((1, 1), home, pairs).await.expect("written");
    versions.record((1, 1), home, keys.clone()).await.expect("recorded");
    for key in &keys {
        assert_eq!(versions.fetch(key.clone(), (1, 1)).await.expect("read"), bytes(key), "{key:?}");
    }
    let stored = storage.list(format!("{OWN}data/"), String::new(), 100).await.expect("listed");
    assert_eq!(stored.len(), keys.len(), "{stored:?}");
    stored.iter().map(|name| name.splitn(4, '/').nth(3).expect("a key").to_string()).collect()
}

#[test]
fn transactions_work() {
    let (url, _) = start(Store::default());
    check_storage(Arc::new(open(&url, "bucket/some/folder", &KEYS).expect("opened")));
}

#[test]
fn a_store_that_takes_any_name_gets_no_aliases() {
    let (url, _) = start(Store::default());
    let storage = Arc::new(open(&url, "bucket", &KEYS).expect("opened"));
    let stored = runtime().block_on(commit_awkward_keys(&Versions::new(storage.clone(), 0), &*storage));
    let mut keys = awkward_keys();
    keys.sort();
    assert_eq!(stored, keys);
}

#[test]
fn a_store_that_drops_empty_segments_keeps_keys_apart() {
    let (url, store) = start(Store { drops_empty_segments: true, ..Store::default() });
    let storage = Arc::new(open(&url, "bucket", &KEYS).expect("opened"));
    runtime().block_on(commit_awkward_keys(&Versions::new(storage.clone(), 0), &*storage));
    // A version without an alias stays readable.
    store.objects.all().insert(format!("{OWN}data/7/a/b"), "old".into());
    assert_eq!(
        runtime().block_on(storage.read(vec![format!("{OWN}data/7/a//b")])).expect("read"),
        [bytes("old")]
    );
}

#[test]
fn a_wrong_clock_does_not_matter() {
    for ahead in [-7200, -11, 11, 7200] {
        let (url, store) = start(Store { ahead, ..Store::default() });
        let storage = open(&url, "bucket", &KEYS).expect("opened");
        runtime().block_on(storage.write(vec![("k".into(), "1".into())])).expect("written");
        assert!(store.objects.all().contains_key("k"));
    }
}

#[test]
fn credentials_of_roles_are_found_and_renewed() {
    let directory = TempDir::create("web-identity");
    let token = directory.path().join("token");
    std::fs::write(&token, "signed").expect("written");
    for source in ["instance", "container", "web"] {
        let (url, store) = start(Store::default());
        let container = format!("{url}/container");
        let variables = match source {
            "instance" => vec![("AWS_EC2_METADATA_DISABLED", "false")],
            "container" => vec![("AWS_CONTAINER_CREDENTIALS_FULL_URI", container.as_str())],
            _ => vec![
                ("AWS_WEB_IDENTITY_TOKEN_FILE", token.to_str().expect("text")),
                ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/shop"),
            ],
        };
        let storage = open(&url, "bucket", &variables).expect(source);
        assert_eq!(runtime().block_on(storage.read(vec!["k".into()])).expect("read"), [None]);
        // The first credentials expire within a minute, and are never used.
        assert_eq!(*store.last_signer.lock().expect("no panic"), format!("{source}-1 token-1"));
    }
}

#[test]
fn bad_settings_are_refused_at_the_start() {
    let (url, _) = start(Store::default());
    for (place, variables, why) in [
        ("bucket", &KEYS[..0], "S3 needs credentials"),
        ("bucket", &KEYS[..1], "S3 needs AWS_SECRET_ACCESS_KEY"),
        ("bucket/../other", &KEYS[..], "invalid S3 location"),
        ("", &KEYS[..], "invalid S3 location"),
    ] {
        assert!(open(&url, place, variables).is_err_and(|error| error.to_string().contains(why)), "{why}");
    }
}

/// Writes a shared configuration file, and returns its path.
fn config(directory: &TempDir, text: &str) -> String {
    let path = directory.path().join("config");
    std::fs::write(&path, text).expect("written");
    path.display().to_string()
}

#[test]
fn no_role_takes_the_place_of_a_profile_that_fails() {
    let (directory, (url, store)) = (TempDir::create("profiles"), start(Store::default()));
    let file = config(
        &directory,
        "[profile broken]\ncredential_process = /bin/false\n[profile regional]\nregion = eu-west-1\n",
    );
    let role = format!("{url}/container");
    let with = |profile| {
        let variables = [
            ("AWS_CONFIG_FILE", &*file),
            ("AWS_PROFILE", profile),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &role),
        ];
        open(&url, "bucket", &variables).map(drop).map_err(|error| error.to_string())
    };
    assert!(with("misspelt").is_err_and(|why| why.contains("names `misspelt`")));
    assert!(with("broken").is_err_and(|why| why.contains("S3 needs credentials")));
    assert_eq!(store.issued.load(Ordering::Relaxed), 0);
    assert_eq!(with("regional"), Ok(()));
}

#[test]
fn the_endpoint_for_s3_comes_before_the_general_one() {
    let (directory, (general, _), (url, store)) =
        (TempDir::create("endpoints"), start(Store::default()), start(Store::default()));
    let file = config(
        &directory,
        &format!(
            "[default]\naws_access_key_id = key\naws_secret_access_key = secret\nendpoint_url = {general}\nservices = own\n\
             [services own]\nsts =\n  endpoint_url = {general}\ns3 =\n  # a comment\n  endpoint_url = {url}\n"
        ),
    );
    let by_variable = [KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL_S3", &url)];
    let by_profile = [("AWS_CONFIG_FILE", &*file), ("AWS_ENDPOINT_URL", "")];
    for (key, variables) in [("variable", &by_variable[..]), ("profile", &by_profile)] {
        let storage = open(&general, "bucket", variables).expect(key);
        runtime().block_on(storage.write(vec![(key.into(), "1".into())])).expect("written");
        assert!(store.objects.all().contains_key(key));
    }
}

#[test]
fn errors_do_not_echo_the_security_token() {
    let (url, _) = start(Store::default());
    let storage =
        open(&url, "bucket", &[KEYS[0], KEYS[1], ("AWS_SESSION_TOKEN", "expired-secret")]).expect("opened");
    let error = runtime().block_on(storage.read(vec!["k".into()])).expect_err("refused").to_string();
    assert_eq!(error, "S3: status 400, Code: ExpiredToken, Message: It has expired., RequestId: 7");
}

#[derive(Default)]
struct Store {
    objects: Memory,
    /// Seconds by which the store's clock is ahead.
    ahead: i64,
    drops_empty_segments: bool,
    /// The number of credentials issued so far.
    issued: AtomicUsize,
    /// The access key and session token of the last request to the bucket.
    last_signer: Mutex<String>,
}

/// Serves a store until the program ends, and returns its URL.
fn start(store: Store) -> (String, Arc<Store>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let store = Arc::new(store);
    let served = store.clone();
    std::thread::spawn(move || runtime().block_on(serve(listener, served)));
    (url, store)
}

async fn serve(listener: std::net::TcpListener, store: Arc<Store>) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
    loop {
        let (socket, _) = listener.accept().await.expect("a connection");
        let store = store.clone();
        let service = hyper::service::service_fn(move |request| {
            let store = store.clone();
            async move {
                let (status, body) = answer(&store, request).await;
                let date =
                    DateTimePrinter::new().timestamp_to_rfc9110_string(&store.time(0)).expect("a date");
                let response = Response::builder().status(status).header("date", date).body(Full::new(body));
                Ok::<_, Infallible>(response.expect("a response"))
            }
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service),
        );
    }
}

impl Store {
    /// The store's time, offset by `seconds`.
    fn time(&self, seconds: i64) -> Timestamp {
        Timestamp::from_second(Timestamp::now().as_second() + self.ahead + seconds).expect("a time")
    }

    /// New credentials, in the format of their source.
    fn issue(&self, source: &str) -> String {
        let (n, end) = (self.issued.fetch_add(1, Ordering::Relaxed), self.time(60));
        if source != "web" {
            return format!(
                r#"{{"Code":"Success","AccessKeyId":"{source}-{n}","SecretAccessKey":"s","Token":"token-{n}","Expiration":"{end}"}}"#
            );
        }
        format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web-{n}</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>token-{n}</SessionToken><Expiration>{end}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        )
    }
}

fn parameter(query: Option<&str>, name: &str) -> Option<String> {
    let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| percent_decode(value).expect("text"))
}

async fn answer(store: &Store, request: Request<Incoming>) -> (StatusCode, Bytes) {
    let (parts, body) = request.into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    let mut path = percent_decode(parts.uri.path()).expect("text");
    while store.drops_empty_segments && path.contains("//") {
        path = path.replace("//", "/");
    }
    let Some(name) = path.strip_prefix("/bucket/").map(String::from) else {
        let text = match path.as_str() {
            "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "shop".to_string(),
            "/latest/meta-data/iam/security-credentials/shop" => store.issue("instance"),
            "/container" => store.issue("container"),
            "/" if String::from_utf8_lossy(&body).contains("WebIdentityToken=signed") => store.issue("web"),
            other => panic!("a request for {other} has left the bucket"),
        };
        return (StatusCode::OK, text.into());
    };

    let query = parts.uri.query();
    let [signed, validity, scope, token] =
        ["X-Amz-Date", "X-Amz-Expires", "X-Amz-Credential", "X-Amz-Security-Token"]
            .map(|name| parameter(query, name).unwrap_or_default());
    // MinIO accepts a signature from 15 minutes before its date until it expires.
    let [earliest, latest] = [-validity.parse::<i64>().expect("a number"), 900]
        .map(|seconds| store.time(seconds).strftime("%Y%m%dT%H%M%SZ").to_string());
    if !(earliest..=latest).contains(&signed) {
        return (StatusCode::FORBIDDEN, "<Error><Code>AccessDenied</Code></Error>".into());
    }
    if token.starts_with("expired") {
        let fields = "<Code>ExpiredToken</Code><Message>It has expired.</Message><RequestId>7</RequestId>";
        return (
            StatusCode::BAD_REQUEST,
            format!("<Error>{fields}<Token-0>{token}</Token-0></Error>").into(),
        );
    }
    *store.last_signer.lock().expect("no panic") =
        format!("{} {token}", scope.split('/').next().unwrap_or_default());

    let all = &store.objects;
    match parts.method {
        Method::GET if name.is_empty() => (StatusCode::OK, list(all, query).await.into()),
        Method::GET => match all.read(vec![name]).await.expect("memory").remove(0) {
            Some(value) => (StatusCode::OK, Bytes::copy_from_slice(&value)),
            None => (StatusCode::NOT_FOUND, Bytes::new()),
        },
        Method::PUT => {
            all.write(vec![(name, body.into())]).await.expect("memory");
            (StatusCode::OK, Bytes::new())
        }
        Method::DELETE => {
            all.remove(vec![name]).await.expect("memory");
            (StatusCode::NO_CONTENT, Bytes::new())
        }
        other => panic!("nobody asks for {other}"),
    }
}

async fn list(all: &Memory, query: Option<&str>) -> String {
    let get = |name: &str| parameter(query, name);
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
