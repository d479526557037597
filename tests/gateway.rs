//! `anabranch gateway`, as `curl` sees it.

use crate::workdir::Workdir;
use serde_json::{Value, json};

const PAXOS: &str = "protocol = 'multi_paxos'
roles.proposer = { instances = 1, addresses = ['127.91.0.1:7000'] }
roles.acceptor = { instances = 1, addresses = ['127.91.0.1:7001'] }
roles.replica = { instances = 1, addresses = ['127.91.0.1:7002'] }
";

/// The status and the body of a response.
fn curl(dir: &Workdir, arguments: &str) -> (u16, Value) {
    let said = dir.run(&format!("curl -sS -w ' %{{http_code}}' {arguments}"));
    let (body, status) = said.trim_end().rsplit_once(' ').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_else(|_| json!(body)))
}

#[test]
fn statuses_tell_the_outcomes_apart() {
    let dir = Workdir::new();
    dir.write("d.toml", PAXOS);
    let _gateway = dir.serve("gateway", "anabranch gateway d.toml --http 127.91.0.1:8080 --timeout 3s");
    dir.until("curl -s 127.91.0.1:8080/openapi.json", "openapi");
    let post = |name: &str, body: &str| curl(&dir, &format!("127.91.0.1:8080/{name} -d '{body}'"));
    let put = r#"{"command": {"Put": ["k", "v"]}}"#;
    assert_eq!((post("submit", put).0, &post("submit", put).1["outcome"]), (503, &json!("not sent")));

    let serve = |node| dir.serve(node, &format!("anabranch node d.toml {node}"));
    let (_others, acceptor) = (["proposer.0", "replica.0"].map(serve), serve("acceptor.0"));
    dir.until(&format!("curl -s 127.91.0.1:8080/submit -d '{put}'"), "Value");
    let (status, read) = post("read", r#"{"command": {"Get": "k"}}"#);
    assert!(status == 200 && read["outcome"]["Value"].as_str().unwrap().contains("\"v\""), "{read}");
    let (status, refusal) = post("read", put);
    assert!(status == 422 && refusal["outcome"] == "refused" && refusal["error"].is_string(), "{refusal}");
    let members = r#"{"acceptors": ["acceptor.0"], "replicas": [], "count": true}"#;
    assert_eq!(post("membership", members).0, 200);
    for (name, body, status, why) in [
        ("membership", &*members.replace(".0", ".9"), 400, "there is no acceptor.9"),
        ("submit", "{", 400, "no JSON"),
        ("submit", "[]", 400, "a JSON object"),
        ("submit", "{}", 400, "`command` is missing"),
        ("submit", r#"{"command": "Drop"}"#, 400, "no variant `Drop`"),
        ("nothing", "{}", 404, "/submit"),
    ] {
        let response = post(name, body);
        assert!(
            response.0 == status && response.1["why"].as_str().unwrap().contains(why),
            "{body}: {response:?}"
        );
    }
    assert_eq!(curl(&dir, "127.91.0.1:8080/submit").0, 405);
    drop(acceptor);
    assert_eq!(post("submit", put).0, 504);
}

#[test]
fn every_version_has_the_same_description_of_its_requests() {
    let paths = |protocol: &str, port: u16| {
        let dir = Workdir::new();
        dir.write(
            "d.toml",
            &format!(
                "protocol = '{protocol}'\nroles.coordinator.instances = 1\nroles.participant.instances = 1"
            ),
        );
        let _gateway = dir.serve("gateway", &format!("anabranch gateway d.toml --http 127.91.0.2:{port}"));
        dir.until(&format!("curl -s 127.91.0.2:{port}/openapi.json"), "openapi");
        curl(&dir, &format!("127.91.0.2:{port}/openapi.json")).1["paths"].take()
    };
    let original = paths("two_pc", 8080);
    let reply = &original["/commit"]["post"]["responses"]["200"]["content"]["application/json"]["schema"];
    assert_eq!(reply["properties"], json!({ "committed": { "type": "boolean" } }));
    assert_eq!(original, paths("two_pc_scaled", 8081));
}

#[test]
fn the_deployment_file_gives_a_token_and_tls() {
    let dir = Workdir::new();
    let gateway = "[gateway]\nlisten = '127.91.0.3:8443'\ntoken_file = 'token'\n\
                   tls_cert = 'tls/replica.0.pem'\ntls_key = 'tls/replica.0.pem'\n";
    dir.write("d.toml", &format!("{PAXOS}{gateway}"));
    dir.write("token", "secret");
    dir.run("anabranch certify d.toml");
    let _gateway = dir.serve("gateway", "anabranch gateway d.toml");
    let url = "--cacert tls/authority.pem --connect-to localhost:8443:127.91.0.3:8443 -k https://localhost:8443/openapi.json";
    dir.until(&format!("curl -s {url}"), "token is missing");
    assert_eq!(curl(&dir, &format!("-H 'Authorization: Bearer secret' {url}")).0, 200);
    dir.write("d.toml", &format!("{PAXOS}[gateway]\nlisten = '8080'"));
    dir.fails("anabranch gateway d.toml", "d.toml:6:10: `[gateway]` has no address");
}

#[test]
fn text_is_a_literal_only_from_its_first_character() {
    use anabranch::core::data::{Bytes, Data};
    for (text, bytes) in [(" 0x41", " 0x41"), ("\n\"a\"", "\n\"a\""), ("0x41", "A"), ("a b ", "a b ")] {
        assert_eq!(
            anabranch::json::from_json(&Bytes::schema(), &json!(text)),
            Ok(Bytes::from(bytes).to_value())
        );
    }
}

#[test]
fn large_integers_stay_exact() {
    use anabranch::core::data::Data;
    use anabranch::json::{from_json_with_roles, parse, to_json};
    for text in ["18446744073709551615", "\"18446744073709551615\"", "9007199254740993"] {
        let value = from_json_with_roles(&u64::schema(), &parse(text.as_bytes()).unwrap(), &[]).unwrap();
        assert_eq!(to_json(&u64::schema(), &value, &[]), json!(text.trim_matches('"')));
    }
}
