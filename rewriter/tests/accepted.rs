//! The rewriter's entry points, wrapped to record every program and plan that a test gets accepted.
//!
//! The pairs go to `target/tmp/accepted`, where `soundness mutants` finds them.

use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_lang::print::print;
use anabranch_rewriter::cohash::Assume;
use anabranch_rewriter::plan::{self, Derivation, Plan, RefusedStep, Rewrite, Step};
use anabranch_rewriter::{Cut, Decoupling, Naming, Outcome, cohash};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

pub(crate) fn record(program: &Protocol, steps: impl IntoIterator<Item = Rewrite>) {
    let steps = steps.into_iter().map(|rewrite| Step { rewrite, place: 0..0 }).collect();
    let plan = Plan { name: format!("{}_scaled", program.name), steps, ..Plan::default() };
    if plan.steps.is_empty() {
        return;
    }
    let texts = [("anabranch", print(program)), ("toml", plan::file::write(&plan))];
    let mut hasher = DefaultHasher::new();
    texts.hash(&mut hasher);
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("accepted");
    std::fs::create_dir_all(&directory).unwrap();
    for (extension, text) in texts {
        let name = format!("{}-{:016x}.{extension}", program.name, hasher.finish());
        std::fs::write(directory.join(name), text).unwrap();
    }
}

fn recorded(program: &Protocol, step: Rewrite, outcome: Outcome) -> Outcome {
    outcome.inspect(|_| record(program, [step]))
}

pub(crate) fn apply(original: &Protocol, plan: &Plan) -> Result<Derivation, RefusedStep> {
    plan::apply(original, plan)
        .inspect(|_| record(original, plan.steps.iter().map(|step| step.rewrite.clone())))
}

macro_rules! splits {
    ($($name:ident)*) => {$(
        pub(crate) fn $name(p: &Protocol, cut: &Cut) -> Outcome {
            let outcome = anabranch_rewriter::$name(p, cut);
            match cut.force {
                true => outcome,
                false => recorded(p, Rewrite::Split(Decoupling::named(stringify!($name)).unwrap(), cut.clone()), outcome),
            }
        }
    )*};
}
splits!(asymmetric echo functional independent monotone state_machine);

pub(crate) fn naming(p: &Protocol, step: &Naming) -> Outcome {
    recorded(p, Rewrite::Naming(step.clone()), anabranch_rewriter::naming(p, step))
}

pub(crate) fn cohash_by(p: &Protocol, role: RoleId, key: &str) -> Outcome {
    recorded(p, Rewrite::cohash(&p.role(role).name, key), cohash::cohash_by(p, role, key))
}

pub(crate) fn assuming(p: &Protocol, role: RoleId, key: &str, assume: Assume) -> Outcome {
    let step = Rewrite::Cohash { role: p.role(role).name.clone(), key: key.into(), assume };
    recorded(p, step, cohash::assuming(p, role, key, assume))
}

pub(crate) fn partial(p: &Protocol, role: RoleId, key: &str, sequencer: &str) -> Outcome {
    let step =
        Rewrite::Partial { role: p.role(role).name.clone(), key: key.into(), sequencer: sequencer.into() };
    recorded(p, step, anabranch_rewriter::partial::partial(p, role, key, sequencer))
}
