//! `scale`, and what `rewrite` and `bench` share with it: the search, workload files and deployment settings.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A store whose requests are expensive, because of a function that is private to its module.
const STORE: &str = r#"
fn digest(n: u64) -> u64 {
    (0..3000).fold(n, |sum, i| sum.wrapping_mul(31).wrapping_add(i))
}

anabranch::protocol! {
    protocol store;
    use super::digest;
    role server;
    request put(k: u64, v: u64) -> (sum: u64) at server;
    request get(k: u64) -> (sum: Option<u64>) at server;
    at server {
        table sums(k: u64 => sum: Max<u64>);
        on put(req, k, v), let sum = digest(v) { sums(k, sum) <+; reply put(req, sum) <~; }
        reply get(req, sums[k]) <~ get(req, k);
    }
}
"#;

struct Dir(PathBuf);

struct Said {
    code: Option<i32>,
    text: String,
}

impl Said {
    fn of(output: Output) -> Said {
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Said { code: output.status.code(), text }
    }

    #[track_caller]
    fn is(self, code: i32, words: &str) -> Said {
        assert!(self.code == Some(code) && self.text.contains(words), "{:?}\n{}", self.code, self.text);
        self
    }
}

impl Dir {
    fn new(name: &str) -> Dir {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("scale").join(name);
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(path.join("src")).unwrap();
        Dir(path)
    }

    /// A crate with [`STORE`]. It is built without optimisation.
    fn with_crate(name: &str) -> Dir {
        let dir = Dir::new(name);
        let manifest = format!(
            "[package]\nname = \"store\"\nversion = \"0.1.0\"\nedition = \"2024\"\n[workspace]\n\
             [dependencies]\nanabranch = {{ path = \"{ROOT}/runtime\" }}\n\
             [profile.tools]\ninherits = \"dev\"\ndebug = false\n"
        );
        dir.write("Cargo.toml", &manifest);
        dir.write("src/lib.rs", STORE);
        std::fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.0.join("Cargo.lock")).unwrap();
        dir
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.0.join(file), text).unwrap();
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.join(file)).unwrap()
    }

    fn command(&self, program: &str, words: &str) -> Command {
        let mut command = Command::new(program);
        command.args(words.split(' ')).current_dir(&self.0).env("CARGO_NET_OFFLINE", "true");
        command.env("CARGO_TARGET_DIR", self.0.with_file_name("target"));
        command
    }

    fn run(&self, words: &str) -> Said {
        Said::of(self.command(env!("CARGO_BIN_EXE_anabranch"), words).output().unwrap())
    }
}

#[test]
fn the_written_deployment_keeps_the_settings_of_the_original() {
    let dir = Dir::with_crate("settings");
    dir.write(
        "deployment.toml",
        "protocol = \"store\"\ndurability = \"speculative\"\ndata_dir = \"data\"\ntls = \"keys\"\n\
         storage = \"log://log.toml\"\n[limits]\nbatch_bytes = 77000\n[roles.server]\ninstances = 2\n",
    );
    dir.run("rewrite src/lib.rs --auto --nodes 8 --check none --out out").is(0, "certify");
    let written: toml::Table = dir.read("out/store_scaled.toml").parse().unwrap();
    assert_eq!(written["durability"].as_str(), Some("speculative"));
    assert_eq!(written["tls"].as_str(), Some("../keys"));
    assert_eq!(written["storage"].as_str(), Some("log://../log.toml"));
    assert_eq!(written["limits"]["batch_bytes"].as_integer(), Some(77000));
    assert_eq!(written["roles"]["server"]["instances"].as_integer(), Some(2));
    assert_eq!(written["roles"]["server"]["partitions"].as_integer(), Some(4));
}

#[test]
fn without_a_number_of_nodes_there_are_three_partitions() {
    let dir = Dir::with_crate("three");
    dir.run("rewrite src/lib.rs --auto --check none --out out").is(0, "partitions = 3");
}

#[test]
fn check_warns_when_the_original_has_changed() {
    let dir = Dir::with_crate("stale");
    dir.run("rewrite src/lib.rs --auto --check none --out out").is(0, "wrote");
    let is_stale = || dir.run("check out/store_scaled.rs").is(0, "").text.contains("no longer matches");
    assert!(!is_stale());
    dir.write("src/lib.rs", &STORE.replace("role server;", "role server; // a comment\n"));
    assert!(!is_stale());
    dir.write("src/lib.rs", &STORE.replace("digest(v)", "digest(v / 2)"));
    assert!(is_stale());
}

#[test]
fn a_refuted_plan_is_replaced_by_the_next_best() {
    let said =
        Dir::new("hedged").run(&format!("rewrite {ROOT}/tests/cases/auto_hedged_read.anabranch --auto"));
    let said = said.is(0, "Searching for the next best plan");
    assert!(said.text.rsplit("next best plan").next().unwrap().contains("matched"), "{}", said.text);
}

#[test]
fn the_instances_of_a_part_are_not_dropped_silently() {
    let case = format!("{ROOT}/tests/cases/part_instances");
    let said = Dir::new("part").run(&format!("rewrite {case}.rs --plan {case}.toml --check none"));
    said.is(0, "the deployment gets 4 instances of `other`, not 1");
}

#[test]
fn bench_takes_a_workload() {
    let dir = Dir::new("bench");
    let bench = |protocol: &str| {
        dir.run(&format!("bench {protocol} --workload w.toml --clients 4 --duration 0.3 --format json"))
    };
    dir.write(
        "w.toml",
        "instances.participant = 2\n[[request]]\nname = \"commit\"\nweight = 3\nargs.payload = { payload = 100 }\n\
         [[request]]\nname = \"commit\"\n",
    );
    bench("two_pc").is(0, "\"throughput\"");
    dir.write("w.toml", "[[request]]\nname = \"comit\"\n");
    bench("two_pc").is(2, "w.toml:2:8");
}

#[test]
fn bad_input_is_refused_before_anything_is_built() {
    let dir = Dir::with_crate("refusals");
    dir.write("w.toml", "instances.server = 3\n");
    dir.run("scale src/lib.rs --nodes 2 --workload w.toml").is(2, "already needs 3 nodes");
    dir.write("w.toml", "[[request]]\nname = \"put\"\nargs.key = { zipf = 10 }\n");
    dir.run("scale src/lib.rs --nodes 4 --workload w.toml").is(2, "w.toml:3:");
    dir.run("scale src/lib.rs --nodes 4 --out src/scaled").is(2, "among the crate's sources");
    dir.run("scale src/lib.rs --nodes 4 --out .").is(2, "was not written by `scale`");
    dir.write("deployment.toml", "protocol = \"store\"\n[roles.server]\ninstances = 2\n");
    dir.write("w.toml", "instances.server = 1\n");
    dir.run("scale src/lib.rs --nodes 4 --workload w.toml").is(2, "instances are never removed");
    assert!(!dir.0.join("scaled").exists());
}

#[test]
#[ignore = "compiles a crate; CI runs it"]
fn a_crate_is_scaled_and_its_plan_is_kept() {
    let dir = Dir::with_crate("whole");
    dir.write("src/lib.rs", "mod rules;\n");
    dir.write("src/rules.rs", STORE);
    dir.write("build.rs", "fn main() { std::fs::read(\"src/lib.rs\").unwrap(); }\n");
    let own = || ["Cargo.toml", "Cargo.lock", "src/lib.rs", "src/rules.rs"].map(|file| dir.read(file));
    let before = own();
    dir.run("scale src/rules.rs --nodes 4").is(0, "To run it");
    assert_eq!(own(), before);
    let plan = dir.read("scaled/store_scaled.plan.toml");
    assert!(plan.contains("cohash") && plan.contains("partitions = 4"), "{plan}");
    let report = dir.read("scaled/report.html");
    assert!(report.contains("<svg") && !report.contains("<script"), "{report}");
    assert!(
        report.contains("Single hosts that stop it") && report.contains("This is an estimate"),
        "{report}"
    );

    // After an edit, and with more nodes, the plan stays: stored data depends on it.
    dir.write("src/rules.rs", &STORE.replace("digest(v)", "digest(v / 2)"));
    dir.run("check scaled/store_scaled.rs").is(0, "no longer matches");
    dir.run("scale src/rules.rs --nodes 6").is(0, "Keeping the plan");
    assert_eq!(dir.read("scaled/store_scaled.plan.toml"), plan);
    assert!(dir.read("scaled/store_scaled.rs").contains("v / 2"));

    // The written crate runs the written deployment.
    let build = "build --quiet --profile tools --manifest-path scaled/Cargo.toml";
    Said::of(dir.command(env!("CARGO"), build).output().unwrap()).is(0, "");
    let program = dir.0.with_file_name("target").join("tools/store_scaled");
    let program = |words: &str| dir.command(program.to_str().unwrap(), words);
    let mut deploy =
        program("deploy scaled/store_scaled.toml --format json").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(deploy.stdout.take().unwrap()).lines().map_while(Result::ok);
    let is_up = lines.any(|line| line.contains("\"running\""));
    let call = |words| Said::of(program(&format!("call scaled/store_scaled.toml {words}")).output().unwrap());
    let (put, get) = (call("put 1 2"), call("get 1"));
    Command::new("kill").arg(deploy.id().to_string()).status().unwrap();
    deploy.wait().unwrap();
    assert!(is_up);
    put.is(0, "");
    get.is(0, "Some(");

    dir.write("src/rules.rs", &STORE.replace("reply put(req, sum) <~;", ""));
    dir.write("w.toml", "[[request]]\nname = \"put\"\n");
    dir.run("scale src/rules.rs --nodes 4 --workload w.toml --out other")
        .is(3, "most requests to `store` fail");
    assert!(!dir.0.join("other").exists());
}

/// The runtime refuses incomplete copies only if the compiler recognises what the rewriter writes.
#[test]
fn durable_copies_of_the_rewriter_are_recognised() {
    let dir = Dir::new("copies");
    dir.write(
        "club.anabranch",
        "protocol club; role desk; request join(k: u64) -> () at desk; request enter(k: u64) -> () at desk;
         at desk {
             durable table members(k: u64);
             on join(req, k) { members(k) <=; reply join(req) <~; }
             view senior(k) <= members(k), if k < 10;
             durable table asked(req: Req, k: u64);
             asked(req, k) <= enter(req, k);
             view allowed(req, k) <= asked(req, k), members(k), senior(k);
             reply enter(req) <~ new allowed(req, k);
         }",
    );
    dir.write(
        "plan.toml",
        "name = 'split'\n[[step]]\nrewrite = 'monotone'\nrole = 'desk'\npart = 'door'\nmove = ['asked', 'allowed', 'enter']\n",
    );
    dir.run("rewrite club.anabranch --plan plan.toml --check none --out out").is(0, "wrote");
    let written = anabranch_dsl::parse_file(&dir.read("out/split.rs")).remove(0).outcome.protocol.unwrap();
    let copies =
        anabranch_dsl::expand::copies::durable_copies(&anabranch_dsl::expand::expand(&written).unwrap());
    let found = Vec::from_iter(
        copies.iter().map(|copy| (&*copy.source, copy.stored.contains("members"), copy.rules.len())),
    );
    assert_eq!(found, [("members", true, 0), ("senior", true, 1)]);
}

#[test]
fn a_benchmark_in_which_nothing_succeeds_is_an_error() {
    let command = "anabranch bench two_pc --clients 2 --duration 0.3 --payload 17000000";
    crate::workdir::Workdir::new().fails(command, "error: no request to `two_pc`");
}
