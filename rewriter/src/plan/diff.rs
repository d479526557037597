//! A derivation as diffs of canonical text, one for each rewrite.

use super::{Applied, Rewrite};
use similar::TextDiff;

/// A unified diff of what a step changed, with the step as its heading.
pub fn unified(step: &Applied) -> String {
    let diff = TextDiff::from_lines(&step.before, &step.after);
    let body = diff.unified_diff().context_radius(4).header("before", "after").to_string();
    format!("{}\n\n{body}", step.justification.title)
}

/// A name for a step's file: `01-functional-requester.diff`.
pub fn file_name(n: usize, step: &Applied) -> String {
    let subject = match &step.rewrite {
        Rewrite::Naming(naming) => naming.event.clone(),
        Rewrite::Hoist(_) => String::new(),
        Rewrite::SplitMessage(split) => split.into.clone(),
        Rewrite::Split(_, cut) => cut.part.clone(),
        Rewrite::Cohash { role, .. } | Rewrite::Carry { role, .. } | Rewrite::Partial { role, .. } => {
            role.clone()
        }
        Rewrite::Shard(shard) => shard.key.to_string(),
    };
    format!("{:02}-{}-{subject}.diff", n + 1, step.rewrite.name())
}
