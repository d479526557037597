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

struct CommandOutput {
    code: Option<i32>,
    text: String,
}

impl CommandOutput {
    fn of(output: Output) -> CommandOutput {
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        CommandOutput { code: output.status.code(), text }
    }

    #[track_caller]
    fn is(self, code: i32, words: &str) -> CommandOutput {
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
             [profile.release]\nopt-level = 0\ndebug-assertions = true\nincremental = true\n"
        );
        dir.write("Cargo.toml", &manifest);
        dir.write("src/lib.rs", STORE);
        std::fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.0.join("Cargo.lock")).unwrap();
        dir
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::create_dir_all(self.0.join(file).parent().unwrap()).unwrap();
        std::fs::write(self.0.join(file), text).unwrap();
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.join(file)).unwrap()
    }

    /// Outlives the test, so that dependencies stay built. Tests cannot share it: their programs have the same name.
    fn target(&self) -> PathBuf {
        self.0.with_added_extension("target")
    }

    fn command(&self, program: &str, words: &str) -> Command {
        let mut command = Command::new(program);
        command.args(words.split(' ')).current_dir(&self.0).env("CARGO_NET_OFFLINE", "true");
        command.env("CARGO_TARGET_DIR", self.target());
        command
    }

    fn run(&self, words: &str) -> CommandOutput {
        CommandOutput::of(self.command(env!("CARGO_BIN_EXE_anabranch"), words).output().unwrap())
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
fn new_nodes_join_the_workers_of_the_original() {
    let dir = Dir::with_crate("workers");
    dir.write(
        "deployment.toml",
        "protocol = 'store'\nworkers = 2\n[roles.server]\ninstances = 1\naddresses = ['127.0.0.1:7000']\n",
    );
    dir.run("rewrite src/lib.rs --auto --nodes 4 --check none --out out").is(0, "`place`");
    let written: toml::Table = dir.read("out/store_scaled.toml").parse().unwrap();
    assert_eq!(written["workers"].as_integer(), Some(2));
    let addresses = toml::Value::from(["127.0.0.1:7000", "127.0.0.1:7001"].repeat(2));
    assert_eq!(written["roles"]["server"]["addresses"], addresses);
}

#[test]
fn nodes_avoid_the_ports_of_servers() {
    let dir = Dir::with_crate("servers");
    dir.write("log.toml", "protocol = 'log'\nroles.store.addresses = ['a:7006']");
    dir.write(
        "deployment.toml",
        "protocol = 'store'\nstorage = 'log://log.toml'\nmonitor.listen = 'a:7000'\ngateway.listen = 'a:7004'\n\
         [roles.server]\ninstances = 1\naddresses = ['a:7001']\n",
    );
    dir.run("rewrite src/lib.rs --auto --nodes 4 --check none --out out").is(0, "`place`");
    let written: toml::Table = dir.read("out/store_scaled.toml").parse().unwrap();
    let addresses = toml::Value::from(vec!["a:7005", "a:7007", "a:7008", "a:7009"]);
    assert_eq!(written["roles"]["server"]["addresses"], addresses);
}

#[test]
fn replicas_are_kept_and_count_as_nodes() {
    let dir = Dir::with_crate("replicas");
    let role = "instances = 1\nreplicas = 3\naddresses = [['a:70', '-', 'b:70', 'c:70']]";
    dir.write("deployment.toml", &format!("protocol = 'store'\n[roles.server]\n{role}\n"));
    dir.run("rewrite src/lib.rs --auto --nodes 2 --check none").is(2, "already needs 3 nodes");
    dir.run("rewrite src/lib.rs --auto --nodes 8 --check none --out out").is(0, "plan for 6 nodes");
    let written: toml::Table = dir.read("out/store_scaled.toml").parse().unwrap();
    assert_eq!(written["roles"]["server"]["replicas"].as_integer(), Some(3));
    let addresses = vec![vec!["a:70", "-", "b:70", "c:70"], vec!["a:71", "-", "b:72", "c:73"]];
    assert_eq!(written["roles"]["server"]["addresses"], toml::Value::from(addresses));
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
    let printed =
        Dir::new("hedged").run(&format!("rewrite {ROOT}/tests/cases/auto_hedged_read.anabranch --auto"));
    let printed = printed.is(0, "Searching for the next best plan");
    assert!(printed.text.rsplit("next best plan").next().unwrap().contains("matched"), "{}", printed.text);
}

#[test]
fn the_instances_of_a_part_are_not_dropped_silently() {
    let case = format!("{ROOT}/tests/cases/part_instances");
    let printed = Dir::new("part").run(&format!("rewrite {case}.rs --plan {case}.toml --check none"));
    printed.is(0, "the deployment gets 4 instances of `other`, not 1");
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
fn setup_requests_must_succeed() {
    let dir = Dir::new("setup");
    let bench = |second: &str| {
        let put = "args.command = { variant = 'Put', fields = [{ uniform = 100 }] }";
        let setup = format!("[[setup]]\nname = 'submit'\n{put}\n[[setup]]\nname = '{second}'\n{put}\n");
        // The default requests include random commands as reads, so a short run may have mostly refusals.
        dir.write("w.toml", &format!("{setup}[[request]]\nname = 'submit'\n"));
        dir.run("bench multi_paxos --workload w.toml --clients 4 --duration 1")
    };
    bench("submit").is(0, "op/s");
    bench("read").is(3, "of `read` to `multi_paxos` was refused: \"this command may");
}

#[test]
fn bad_input_is_refused_before_anything_is_built() {
    let dir = Dir::with_crate("refusals");
    dir.write("w.toml", "instances.server = 3\n");
    dir.run("scale src/lib.rs --nodes 2 --workload w.toml").is(2, "already needs 3 nodes");
    dir.write("w.toml", "[[request]]\nname = \"put\"\nargs.key = { zipf = 10 }\n");
    dir.run("scale src/lib.rs --nodes 4 --workload w.toml").is(2, "w.toml:3:");
    dir.run("scale src/lib.rs --nodes 4 --out src/scaled").is(2, "among the crate's sources");
    dir.run("scale src/lib.rs --nodes 4 --features fast").is(2, "has no feature `fast`");
    dir.run("scale src/lib.rs").is(2, "--nodes");
    dir.run("scale src/lib.rs --nodes 4 --hosts 1").is(2, "cannot be used with");
    dir.run("scale src/lib.rs --cores 4").is(2, "--hosts");
    dir.run("scale src/lib.rs --hosts 3").is(2, "add `--cores`");
    dir.run("scale src/lib.rs --hosts 3 --cores 4000000000").is(2, "too many to measure");
    dir.run("scale src/lib.rs --nodes 1").is(1, "uses all nodes already");
    dir.run("scale src/lib.rs --nodes 4 --out .").is(2, "was not written by `scale`");
    dir.write("deployment.toml", "protocol = \"store\"\n[roles.server]\ninstances = 2\n");
    dir.write("w.toml", "instances.server = 1\n");
    dir.run("scale src/lib.rs --nodes 4 --workload w.toml").is(2, "instances are never removed");
    assert!(!dir.0.join("scaled").exists());
}

#[test]
#[ignore = "compiles a crate; `.ci/campaigns` runs it"]
fn a_crate_is_scaled_and_its_plan_is_kept() {
    let dir = Dir::with_crate("whole");
    dir.write("src/lib.rs", "mod rules;\n");
    dir.write("src/rules.rs", STORE);
    dir.write("build.rs", "fn main() { std::fs::read(\"src/lib.rs\").unwrap(); }\n");
    let own = || ["Cargo.toml", "Cargo.lock", "src/lib.rs", "src/rules.rs"].map(|file| dir.read(file));
    let before = own();
    let first = dir.run("scale src/rules.rs --nodes 4").is(0, "To run it").text;
    let (before_the_build, _) = first.split_once("Building and profiling").unwrap();
    for words in ["1. cohash", "× on 4 nodes", "will take about"] {
        assert!(before_the_build.contains(words), "{first}");
    }
    assert!(first.contains("median ms") && first.contains("Best gain"), "{first}");
    assert_eq!(own(), before);
    let plan = dir.read("scaled/store_scaled.plan.toml");
    assert!(plan.contains("cohash") && plan.contains("partitions = 4"), "{plan}");
    let report = dir.read("scaled/report.html");
    assert!(report.contains("<svg") && !report.contains("<script"), "{report}");
    assert!(
        report.contains("Single hosts that stop it") && report.contains("This is an estimate"),
        "{report}"
    );

    CommandOutput::of(dir.command("cp", "-a scaled before").output().unwrap()).is(0, "");
    let config = dir.read("scaled/.cargo/config.toml") + "jobs = 2\n";
    dir.write("scaled/.cargo/config.toml", &config);
    dir.write("scaled/.gitignore", "/mine\n");

    // After an edit, and on other machines, the plan stays: stored data depends on it.
    dir.write("src/rules.rs", &STORE.replace("digest(v)", "digest(v / 2)"));
    dir.run("check scaled/store_scaled.rs").is(0, "no longer matches");
    let second =
        dir.run("scale src/rules.rs --hosts 2 --cores 3 --clients 200").is(0, "Keeping the plan").text;
    assert!(
        second.contains("The busiest worker") && second.contains("place store_scaled.toml HOST1 HOST2"),
        "{second}"
    );
    let deployment = dir.read("scaled/store_scaled.toml");
    assert!(deployment.contains("workers = 3") && deployment.contains("weight = 100"), "{deployment}");
    assert!(second.contains("Your gain with 200 open requests"), "{second}");
    assert!(second.contains("from the profile in") && !second.contains("and profiling"), "{second}");
    assert_eq!(dir.read("scaled/store_scaled.plan.toml"), plan);
    assert!(dir.read("scaled/store_scaled.rs").contains("v / 2"));
    assert_eq!((dir.read("scaled/.cargo/config.toml"), &*dir.read("scaled/.gitignore")), (config, "/mine\n"));

    // The written crate runs the written deployment.
    let build = "build --quiet --locked --release --manifest-path scaled/Cargo.toml";
    CommandOutput::of(dir.command(env!("CARGO"), build).output().unwrap()).is(0, "");
    let program = dir.target().join("release/store_scaled");
    let [put, get] = deploy_and_call(&dir, &program, ["put 1 2", "get 1"]);
    get.is(0, "Some(");

    // A copy of the earlier result shares the target directory, but not the later program.
    CommandOutput::of(dir.command(env!("CARGO"), &build.replace("scaled/", "before/")).output().unwrap())
        .is(0, "");
    let [earlier] = deploy_and_call(&dir, &program, ["put 1 1"]);
    assert_eq!(earlier.is(0, "").text, put.is(0, "").text, "`digest(1)` is the later `digest(2 / 2)`");

    dir.write("src/rules.rs", &STORE.replace("reply put(req, sum) <~;", ""));
    dir.write("w.toml", "[[request]]\nname = \"put\"\n");
    dir.run("scale src/rules.rs --nodes 4 --workload w.toml --out other")
        .is(3, "most requests to `store` fail");
    assert!(!dir.0.join("other").exists());
}

#[test]
fn nothing_is_built_if_no_rewrite_applies() {
    let dir = Dir::with_crate("counter");
    dir.write(
        "src/lib.rs",
        "compile_error!(\"not to be built\");
         anabranch::protocol! {
             protocol counter; role server; request next() -> (n: u64) at server;
             at server {
                 durable var last(n: u64) = 0;
                 last(n + 1) <+ next(_), last(n);
                 reply next(req, n) <~ next(req), last(n);
             }
         }",
    );
    dir.run("scale src/lib.rs --nodes 4").is(1, "no rewrite's preconditions hold, so nothing is built");
    assert!(!dir.0.join("scaled").exists());
}

/// The member inherits its dependencies, and finds files in every way that a Cargo build can.
#[test]
#[ignore = "compiles a crate; `.ci/campaigns` runs it"]
fn a_member_of_a_workspace_is_scaled() {
    let dir = Dir::new("member");
    let root = format!(
        "[workspace]\nmembers = ['services/store', 'hashing', 'other']\nresolver = '3'\n\
         package = {{ version = '0.3.0', edition = '2024' }}\n\
         [workspace.dependencies]\nanabranch = {{ path = '{ROOT}/runtime' }}\nhashing = {{ path = 'hashing' }}\n\
         anabranch-cli = {{ path = '{ROOT}', default-features = false }}\n\
         [profile.release]\nopt-level = 0\noverflow-checks = true\npanic = 'abort'\n\
         package.'*'.overflow-checks = false\npackage.other.opt-level = 1\n"
    );
    let package = |name: &str| {
        format!("[package]\nname = '{name}'\nversion.workspace = true\nedition.workspace = true\n")
    };
    let member = package("member")
        + "build = 'build/main.rs'\n[features]\nrules = []\n\
           [dependencies]\nanabranch.workspace = true\nanabranch-cli.workspace = true\nhashing.workspace = true\n";
    let script = r#"fn main() {
        let read = |path| std::fs::read_to_string(path).unwrap();
        let code = format!("const BUILT: u64 = {} + {};", read("schema.sql"), read("../proto/number"));
        std::fs::write(std::env::var("OUT_DIR").unwrap() + "/built.rs", code).unwrap();
    }"#;
    let rules = r#"
        #![doc = include_str!("../../../README.md")]
        #[cfg(not(feature = "rules"))]
        compile_error!("needs the feature");
        include!(concat!(env!("OUT_DIR"), "/built.rs"));
        const NAMED: u64 = include!(concat!(env!("CARGO_MANIFEST_DIR"), "/root.txt"));
    "#;
    // The response is 1234 if all files are found. The value 255 000 000 makes the path dependency overflow.
    let store = STORE.replace("fn digest(n: u64)", "fn work(n: u64)")
        + "fn digest(n: u64) -> u64 {
               std::hint::black_box((work(n), hashing::next((n / 1_000_000) as u8)));
               BUILT + NAMED
           }";
    for (file, text) in [
        ("Cargo.toml", root.as_str()),
        ("README.md", "A store."),
        ("hashing/Cargo.toml", &package("hashing")),
        ("hashing/src/lib.rs", "pub fn next(n: u8) -> u8 { n + 1 }"),
        ("other/Cargo.toml", &package("other")),
        ("other/src/lib.rs", "compile_error!(\"not a dependency\");"),
        ("services/proto/number", "200"),
        ("services/store/Cargo.toml", &member),
        ("services/store/build/main.rs", script),
        ("services/store/schema.sql", "1000"),
        ("services/store/root.txt", "34"),
        ("services/store/src/lib.rs", &(rules.to_owned() + &store)),
        (
            "services/store/src/main.rs",
            "#[cfg(any())] anabranch_cli::main!();\nanabranch_cli::main!(member::store::protocol());",
        ),
    ] {
        dir.write(file, text);
    }
    std::fs::copy(Path::new(ROOT).join("Cargo.lock"), dir.0.join("Cargo.lock")).unwrap();
    dir.run("scale services/store/src/lib.rs --nodes 3 --features rules --check none")
        .is(0, "cargo run --release");
    dir.run("scale services/store/src/lib.rs --nodes 2").is(2, "Keeping `--features rules`");

    // The result needs no flag, has no override for an absent package, and shares the dependencies that were built.
    let cargo = |words: &str| CommandOutput::of(dir.command(env!("CARGO"), words).output().unwrap());
    let built = cargo("build --locked --release --verbose --manifest-path scaled/Cargo.toml")
        .is(0, "Fresh anabranch v")
        .text;
    assert!(built.contains("Fresh hashing") && !built.contains("did not match"), "{built}");
    let program = dir.target().join("release/store_scaled");
    let [fine, overflowing] = deploy_and_call(&dir, &program, ["put 1 2", "put 1 255000000 --timeout 2s"]);
    fine.is(0, "1234");
    assert!(overflowing.code != Some(0), "{}", overflowing.text);
}

/// Runs `scaled/store_scaled.toml` for these calls.
fn deploy_and_call<const N: usize>(dir: &Dir, program: &Path, calls: [&str; N]) -> [CommandOutput; N] {
    let program = |words: &str| dir.command(program.to_str().unwrap(), words);
    let mut deploy =
        program("deploy scaled/store_scaled.toml --format json").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(deploy.stdout.take().unwrap()).lines().map_while(Result::ok);
    let is_up = lines.any(|line| line.contains("\"running\""));
    let call = |words| {
        CommandOutput::of(program(&format!("call scaled/store_scaled.toml {words}")).output().unwrap())
    };
    let responses = calls.map(call);
    Command::new("kill").arg(deploy.id().to_string()).status().unwrap();
    deploy.wait().unwrap();
    assert!(is_up);
    responses
}
