//! Random programs for testing speculative durability. A request passes from role to role, and reads and writes state
//! at each hop. Its response is a number that depends on everything it has read.

use super::Rng;
use std::fmt::Write;

const ROLES: [&str; 3] = ["a", "b", "c"];

/// Generates the program text for `seed`. Each role has one instance.
pub fn program(seed: u64) -> String {
    let rng = &mut Rng::part(seed, 30);
    let mut text = String::from("protocol relay;\n");
    let mut blocks = ROLES.map(|role| {
        let _ = writeln!(text, "role {role};");
        let mut durable = || if rng.percent(80) { "durable " } else { "" };
        format!(
            "{}var visits(n: u64) = 0;\n{}table marks(x: u64);\nview marked(=> count(x)) <= marks(x);\n\
             event visit(req: Req);\nvisits(n + count(req)) <+ visit(req), visits(n);\n",
            durable(),
            durable()
        )
    });
    for request in 0..rng.within(2, 3) {
        let route: Vec<usize> = (0..rng.within(2, 4)).map(|_| rng.below(ROLES.len())).collect();
        // The hop that responds. The request takes any remaining hops after the response.
        let answers = if rng.percent(70) { route.len() - 1 } else { rng.below(route.len()) };
        let _ = writeln!(text, "request q{request}() -> (n: u64) at {};", ROLES[route[0]]);
        for (hop, &role) in route.iter().enumerate() {
            let (block, name) = (&mut blocks[role], format!("{request}_{hop}"));
            let mut comes = match hop {
                0 => format!("q{request}(req), let x = 1u64"),
                _ => format!("m{name}(req, x)"),
            };
            if hop > 0 && rng.percent(20) {
                let _ = writeln!(
                    block,
                    "table waits{name}(req: Req, x: u64);\nwaits{name}(req, x) <= {comes};\n\
                     timer due{name}(req: Req, x: u64) after 2ms while waits{name}(req, x);\nwaits{name}(req, x) <- due{name}(req, x);"
                );
                comes = format!("due{name}(req, x)");
            }
            let _ =
                writeln!(block, "on {comes}, visits(n), let y = 16 * x + 4 * marked[].unwrap_or(0) + n {{");
            let _ = match rng.below(5) {
                0 | 1 => writeln!(block, "visit(req) <=;"),
                2 => writeln!(block, "marks(y) <+;"),
                3 => writeln!(block, "visit(req) <=;\nmarks(_) <-;"),
                _ => Ok(()),
            };
            if hop == answers {
                let _ = writeln!(block, "reply q{request}(req, y) <~;");
            }
            if let Some(&next) = route.get(hop + 1) {
                let (message, next) = (format!("m{request}_{}", hop + 1), ROLES[next]);
                let _ = writeln!(text, "message {message}(req: Req, x: u64) to {next};");
                let _ = writeln!(block, "{message}(req, y) @ {next}.at(0) <~;");
            }
            block.push_str("}\n");
        }
    }
    for (role, block) in ROLES.iter().zip(blocks) {
        let _ = writeln!(text, "at {role} {{\n{block}}}");
    }
    text
}
