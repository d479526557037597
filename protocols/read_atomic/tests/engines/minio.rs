//! The S3 engine against a real MinIO.

use super::s3::{self, awkward_keys, commit_awkward_keys};
use super::servers::Minio;
use super::{assert_warnings, bytes, check_storage, runtime};
use anabranch::Bytes;
use anabranch_read_atomic::storage::{OWN, S3, Storage};
use anabranch_read_atomic::versions::Versions;
use anabranch_test_support::TempDir;
use std::sync::Arc;

fn open(server: &Minio, place: &str) -> Arc<S3> {
    let keys = [("AWS_ACCESS_KEY_ID", Minio::USER), ("AWS_SECRET_ACCESS_KEY", Minio::PASSWORD)];
    Arc::new(s3::open(&server.url(), place, &keys).expect("opened"))
}

#[test]
fn transactions_work_under_a_prefix_with_spaces() {
    let Some(server) = Minio::start("minio-all") else { return };
    check_storage(open(&server, "bucket/a b+c/d"));
}

#[test]
fn every_key_is_kept_and_addresses_no_other_object() {
    let Some(server) = Minio::start("minio-keys") else { return };
    let other = open(&server, "other");
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    runtime().block_on(async {
        other.write(vec![("x".into(), Bytes::from("theirs"))]).await.expect("written");
        // With this prefix, the longest key exceeds the limit of 1024 bytes.
        for place in ["bucket".to_string(), format!("bucket/{}", "p".repeat(100))] {
            let storage = open(&server, &place);
            storage.write(vec![("lead".into(), Bytes::from("plain"))]).await.expect("written");
            let versions = Versions::new(storage.clone(), 0);
            let stored = commit_awkward_keys(&versions, &*storage).await;
            for kept in ["a b+c", "a?b#c%2F", "tab\there", "trail/"] {
                assert!(stored.contains(&kept.to_string()), "{kept:?} is not among {stored:?}");
            }

            assert_eq!(versions.export().await.expect("exported"), awkward_keys().len() as u64);
            assert_eq!(storage.list(OWN.into(), String::new(), 100).await.expect("listed"), names(&[]));
            for key in awkward_keys() {
                assert_eq!(versions.fetch(key.clone(), (0, 0)).await.expect("read"), bytes(&key), "{key:?}");
            }
            assert_eq!(
                storage.read(names(&["lead", "../other/x"])).await.expect("read"),
                [bytes("plain"), None]
            );
        }
        assert_eq!(other.read(names(&["x"])).await.expect("read"), [bytes("theirs")]);
        let missing = open(&server, "missing").read(names(&["x"])).await;
        assert!(missing.is_err_and(|error| error.to_string().contains("NoSuchBucket")));
    });
}

#[test]
fn session_tokens_profiles_and_processes_give_credentials() {
    let Some(server) = Minio::start("minio-credentials") else { return };
    let issued = server.curl("sts", "/", &["-d", "Action=AssumeRole&Version=2011-06-15"]);
    let [key, secret, token] = ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| {
        let (_, rest) = issued.split_once(&format!("<{name}>")).expect(&issued);
        rest.split_once('<').expect("an end tag").0
    });
    let reads =
        |storage: &S3| runtime().block_on(storage.read(vec!["k".into()])).map_err(|error| error.to_string());
    let with = |variables: &[(&str, &str)]| s3::open(&server.url(), "bucket", variables).expect("opened");
    let variables =
        [("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_SESSION_TOKEN", token)];
    assert_eq!(reads(&with(&variables)), Ok(vec![None]));
    assert!(reads(&with(&variables[..2])).is_err_and(|why| why.contains("InvalidTokenId")));

    let home = TempDir::create("minio-home");
    let write = |file: &str, text: String| std::fs::write(home.path().join(file), text).expect("written");
    let path = home.path().to_str().expect("text");
    std::fs::create_dir(home.path().join(".aws")).expect("created");
    write(
        ".aws/credentials",
        format!("[default]\naws_access_key_id = revoked\naws_secret_access_key = {secret}\n"),
    );
    let rotated = with(&[("HOME", path)]);
    assert!(reads(&rotated).is_err_and(|why| why.contains("InvalidAccessKeyId")));
    write(
        ".aws/credentials",
        format!(
            "[default]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\naws_session_token = {token}\n"
        ),
    );
    assert_eq!(reads(&rotated), Ok(vec![None]));

    write(
        "issued.json",
        format!(
            r#"{{"Version":1,"AccessKeyId":"{key}","SecretAccessKey":"{secret}","SessionToken":"{token}"}}"#
        ),
    );
    write(".aws/config", format!("[profile tool]\ncredential_process = cat {path}/issued.json\n"));
    assert_eq!(reads(&with(&[("HOME", path), ("AWS_PROFILE", "tool")])), Ok(vec![None]));
}

#[test]
fn lifecycle_rules_that_delete_commits_are_reported() {
    let Some(server) = Minio::start("minio-lifecycle") else { return };
    let warnings = |place: &str| runtime().block_on(open(&server, place).warnings());
    assert_warnings(&warnings("bucket/logs"), &[]);
    let rules = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix>logs/</Prefix></Filter>\
                 <Expiration><Days>3</Days></Expiration></Rule></LifecycleConfiguration>";
    let put = [
        "-X",
        "PUT",
        "-H",
        "Content-MD5: WVeqoT717Guioy1vyWgeXA==",
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "-d",
        rules,
    ];
    // On a busy machine, MinIO does not always report new rules at once.
    for _ in 0..20 {
        assert_eq!(server.curl("s3", "/bucket?lifecycle=", &put), "");
        std::thread::sleep(std::time::Duration::from_millis(200));
        if !warnings("bucket/logs").is_empty() {
            break;
        }
    }
    assert_warnings(&warnings("bucket/logs"), &["lifecycle rule \"a\""]);
    assert_warnings(&warnings("bucket"), &[]);
    assert_warnings(&warnings("missing"), &["cannot read the lifecycle rules"]);
}
