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
    let printed = dir.run(&format!("curl -sS -w ' %{{http_code}}' {arguments}"));
    let (body, status) = printed.trim_end().rsplit_once(' ').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_else(|_| json!(body)))
}

#[test]
fn statuses_tell_the_outcomes_apart() {
    let dir = Workdir::new();
    dir.write("d.toml", PAXOS);
    let _gateway = dir.serve("gateway", "anabranch gateway d.toml --http 127.91.0.1:8080 --timeout 3s");
    dir.until("curl -s 127.91.0.1:8080/openapi.json", "openapi");
    let post = |name: &str, body: &str| curl(&dir, &format!("127.91.0.1:8080/{name} -d '{body}'"));
    let put = r#"{"command": {"Put": ["aw==", "dg=="]}}"#;
    assert_eq!((post("submit", put).0, &post("submit", put).1["outcome"]), (503, &json!("not sent")));

    let serve = |node| dir.serve(node, &format!("anabranch node d.toml {node}"));
    let (_others, acceptor) = (["proposer.0", "replica.0"].map(serve), serve("acceptor.0"));
    dir.until(&format!("curl -s 127.91.0.1:8080/submit -d '{put}'"), "Value");
    let (status, read) = post("read", r#"{"command": {"Get": "aw=="}}"#);
    assert!(status == 200 && read["outcome"]["Value"] == "dg==", "{read}");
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
        ("submit", r#"{"command": {"Get": "key"}}"#, 400, "is not Base64"),
        ("submit", r#"{"command": {"Get": "ax=="}}"#, 400, "is not Base64"),
        ("submit", r#"{"command": {"Put": "(a, b)"}}"#, 400, "is expected"),
        ("submit", r#"{"command": {"Get": ""}, "command": {"Get": ""}}"#, 400, "given twice"),
        ("nothing", "{}", 404, "/submit"),
    ] {
        let response = post(name, body);
        assert!(
            response.0 == status && response.1["why"].as_str().unwrap().contains(why),
            "{body}: {response:?}"
        );
    }
    assert_eq!(curl(&dir, "127.91.0.1:8080/submit").0, 405);
    let saved = |command: &str| {
        dir.write("body", put);
        dir.run(&format!("({command}) <body >saved"));
        curl(&dir, "127.91.0.1:8080/submit --data-binary @saved")
    };
    assert_eq!(saved(r"printf '\357\273\277'; cat").0, 200);
    for (command, status, why) in [
        ("gzip", 415, "gzip"),
        ("iconv -t UTF-16", 415, "UTF-16"),
        ("head -c 17000000 /dev/zero", 413, "at most"),
    ] {
        let response = saved(command);
        assert!(response.0 == status && response.1["why"].as_str().unwrap().contains(why), "{response:?}");
    }
    drop(acceptor);
    let (status, unknown) = curl(&dir, &format!("--retry 3 127.91.0.1:8080/submit -d '{put}'"));
    assert_eq!((status, &unknown["outcome"]), (424, &json!("unknown")), "curl has repeated it");
}

#[test]
fn a_request_that_no_shard_takes_is_invalid() {
    let dir = Workdir::new();
    let roles = ["proposer", "acceptor", "replica"]
        .map(|role| format!("roles.{role} = {{ instances = 1, partitions = 2 }}\n"));
    dir.write("d.toml", &format!("protocol = 'multi_paxos_sharded'\n{}", roles.concat()));
    let _servers = [
        dir.serve("nodes", "anabranch deploy d.toml"),
        dir.serve("gateway", "anabranch gateway d.toml --http 127.91.0.4:8080"),
    ];
    let ask = |shard| {
        format!(
            r#"127.91.0.4:8080/membership -d '{{"acceptors": ["acceptor.0"], "replicas": [], "count": true, "shard": {shard}}}'"#
        )
    };
    dir.until(&format!("curl -so /dev/null -w '%{{http_code}}' {}", ask(1)), "200");
    assert_eq!(curl(&dir, &ask(2)).0, 400);

    let description = curl(&dir, "127.91.0.4:8080/openapi.json").1;
    let submit = &description["paths"]["/submit"]["post"];
    let command = &submit["requestBody"]["content"]["application/json"]["schema"]["properties"]["command"];
    assert_eq!(command["$ref"], "#/components/schemas/Command");
    assert!(description["components"]["schemas"]["CommandPut"].is_object(), "{description}");
    assert_ne!(description["paths"]["/membership"]["post"]["description"], "");
    assert!(
        ["400", "401", "403", "413", "424", "503"]
            .iter()
            .all(|status| submit["responses"][status].is_object())
    );
}

#[test]
fn it_follows_restarted_nodes_and_drains() {
    let dir = Workdir::new();
    dir.write("d.toml", "protocol = 'two_pc'\nparams.patience = '1min'\nroles.coordinator.instances = 1\nroles.participant.instances = 1");
    let mut gateway = dir.serve("gateway", "anabranch gateway d.toml --http 127.91.0.5:8080 --timeout 1min");
    let commit = r#"curl -s 127.91.0.5:8080/commit -m 3 -d '{"payload": ""}'"#;
    let mut nodes = dir.serve("nodes", "anabranch deploy d.toml");
    dir.until(commit, r#"{"committed":true}"#);
    dir.run(&format!("kill {}", nodes.0.id()));
    nodes.0.wait().unwrap();
    let _nodes = dir.serve("nodes", "anabranch deploy d.toml");
    dir.until(commit, r#"{"committed":true}"#);

    let status = dir.run("anabranch status d.toml --format json | grep -F participant.0 | tail -n 1");
    let participant = serde_json::from_str::<Value>(&status).unwrap()["stats"]["pid"].take();
    let printed = dir.run(&format!(
        "kill -STOP {participant}; {} & sleep 1; kill {}; sleep 1; kill -CONT {participant}; wait",
        commit.replace("-m 3", ""),
        gateway.0.id()
    ));
    assert_eq!(printed, "{\"committed\":true}\n");
    assert!(gateway.0.wait().unwrap().success());
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn large_bodies_take_a_bounded_memory() {
    let dir = Workdir::new();
    dir.write("d.toml", PAXOS);
    dir.write("body", &format!(r#"{{"command": {{"Get": [{}0]}}}}"#, "0,".repeat(8_000_000)));
    let gateway = dir.serve("gateway", "anabranch gateway d.toml --http 127.91.0.7:8080");
    dir.until("curl -s 127.91.0.7:8080/healthz", "ok");
    let statuses = dir.run(
        "for _ in $(seq 24); do curl -so /dev/null -w '%{http_code}\\n' 127.91.0.7:8080/submit --data-binary @body & done; wait",
    );
    assert!(
        statuses.contains("400") && statuses.lines().all(|it| ["400", "503"].contains(&it)),
        "{statuses}"
    );
    let peak = dir.run(&format!("awk '/VmHWM/ {{ print $2 }}' /proc/{}/status", gateway.0.id()));
    assert!(peak.trim().parse::<u32>().unwrap() < 300 << 10, "{peak} KiB");
}

#[test]
fn idle_connections_keep_no_client_out() {
    let dir = Workdir::new();
    dir.write("d.toml", PAXOS);
    let _gateway =
        dir.serve("gateway", "sh -c 'ulimit -n 128; exec anabranch gateway d.toml --http 127.91.0.6:8080'");
    dir.until("curl -s 127.91.0.6:8080/healthz", "ok");
    let _idle = Vec::from_iter((0..120).map(|_| std::net::TcpStream::connect("127.91.0.6:8080").unwrap()));
    assert_eq!(curl(&dir, "-m 60 127.91.0.6:8080/openapi.json").0, 200);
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
    dir.until(&format!("curl -s {url}"), r#"{"outcome":"invalid","why":"the token is missing"#);
    assert_eq!(curl(&dir, &format!("-H 'Authorization: Bearer secret' {url}")).0, 200);
    let served = || dir.run(&format!("curl -s -o /dev/null -w '%{{certs}}' {url} | sed -n '/BEGIN/,/END/p'"));
    let before = served();
    dir.run("anabranch certify d.toml");
    assert!(before.contains("CERTIFICATE") && served() != before, "the renewed certificate is not served");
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
    use anabranch::json::{from_json, parse, to_json};
    for text in ["18446744073709551615", "\"18446744073709551615\"", "9007199254740993"] {
        let value = from_json(&u64::schema(), &parse(text.as_bytes()).unwrap()).unwrap();
        assert_eq!(to_json(&u64::schema(), &value, &[]), json!(text.trim_matches('"')));
    }
}
