//! The summary that `anabranch explain` prints first: a table of possible rewrites, followed by the obstacles.

use super::{CUTS_EXAMINED, HeadList, Obstacle, Outlook, RewriteOption};
use crate::plan::{Rewrite, auto};
use crate::{Decoupling, carry};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The number of splits that the table shows per role, best first.
pub(super) const SPLITS: usize = 3;
/// The number of prevented splits that an obstacle lists by name.
const NAMED: usize = 3;

/// Renders the possible rewrites of these roles, their gains, and the edits that would allow more. `file` is the prefix
/// of source locations.
pub fn table(protocol: &str, file: &str, roles: &[Outlook]) -> String {
    let mut rows = vec![["ROLE", "WHAT CAN BE DONE", "SHARE OF ITS WORK"].map(String::from)];
    let mut reasons: Vec<String> = Vec::new();
    for role in roles {
        let first = reasons.len() + 1;
        let reported = grouped(role, worth_reporting(role));
        reasons.extend(reported.iter().map(|group| reason(file, role, group)));
        // Obstacles to all partitioning come first. The later ones concern alternatives.
        let whole = reported.iter().filter(|group| group[0].whole).count();
        let why = match (whole, reported.len() - whole) {
            (0, 0) => String::new(),
            (0, _) | (1, 0) => format!("see {first}"),
            (_, 0) => format!("see {first} to {}", reasons.len()),
            (1, _) => format!("see {first}; for an alternative, see {}", first + 1),
            _ => format!("see {first} to {}; for an alternative, see {}", first + whole - 1, first + whole),
        };
        let mut name = role.role.clone();
        let mut row = |what: String, moves: String| rows.push([std::mem::take(&mut name), what, moves]);
        let can: Vec<&RewriteOption> =
            role.options.iter().filter(|option| option.verdict.is_ok() && option.relieves()).collect();
        let key = can.iter().find(|option| option.partitions());
        match (key, &role.nearly) {
            (Some(option), nearly) => {
                row(what(option), gain(option));
                if role.share_fate {
                    row(
                        String::new(),
                        "but an instance's partitions restart together: see `fate` in the details".into(),
                    );
                }
                for column in &role.spread {
                    row(
                        String::new(),
                        format!("but ids generated for the same `{column}` go to one partition"),
                    );
                }
                if let Some(key) = nearly.as_ref().or(role.tried.as_ref()).filter(|_| !why.is_empty()) {
                    row(format!("after a change: by `{key}`, without a sequencer"), why);
                }
            }
            (None, Some(key)) => row(format!("almost: partition by `{key}`"), why),
            (None, None) if role.partitioned => row("already partitioned".into(), String::new()),
            (None, None) if role.obstacles.is_empty() => {
                row("nothing".into(), "no rule to split off, no column to partition by".into())
            }
            (None, None) => match &role.tried {
                Some(key) => row(format!("no partitioning by `{key}` yet"), why),
                None => row("no partitioning yet".into(), why),
            },
        }
        // A stream of ticks would confine a part to one node.
        let split = |option: &&&RewriteOption| {
            !option.partitions()
                && (key.is_none() || !matches!(option.rewrite, Rewrite::Split(Decoupling::StateMachine, _)))
        };
        let mut seen = BTreeSet::new();
        let splits = can.iter().filter(split).filter(|option| seen.insert(what(option)));
        for option in splits.take(SPLITS) {
            row(what(option), gain(option));
            for (half, key) in role.then.get(&option.title).into_iter().flatten() {
                row(format!("  then partition {half} by `{key}`"), String::new());
            }
        }
        if can.is_empty() && role.nearly.is_none() && role.options.iter().any(|option| option.verdict.is_ok())
        {
            row(
                "splits that gain nothing".into(),
                "the role's cost per request would not fall; see the details".into(),
            );
        }
        if role.options.iter().filter(|option| !option.partitions()).count() == CUTS_EXAMINED {
            row("incomplete".into(), format!("only the {CUTS_EXAMINED} most promising splits were examined"));
        }
    }
    let mut out = format!("{protocol}\n\n");
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let (role, can) = (width(0), width(1));
    for row in &rows {
        let line = format!("  {:role$}  {:can$}  {}", row[0], row[1], row[2]);
        let _ = writeln!(out, "{}", line.trim_end());
    }
    if !reasons.is_empty() {
        out += "\nObstacles, and what to change:\n";
    }
    for (n, reason) in reasons.iter().enumerate() {
        let _ = write!(out, "\n{:>3}  {reason}", n + 1);
    }
    out
}

/// The obstacles worth reporting: those that prevent partitioning. If no rewrite helps and no key is worth mentioning,
/// also the obstacle that prevents the most splits.
fn worth_reporting(role: &Outlook) -> Vec<&Obstacle> {
    if role.partitioned {
        return Vec::new();
    }
    let mut reported: Vec<&Obstacle> = role.obstacles.iter().filter(|o| o.whole).collect();
    // Shared state suggests a sequencer, so explain why that does not help either.
    let shares = reported.iter().any(|o| o.refusal.item.name == "needs");
    let sequenced =
        |o: &&Obstacle| !o.whole && role.tried.as_ref().is_some_and(|key| o.sequenced_keys.contains(key));
    reported.extend(
        role.obstacles
            .iter()
            .find(sequenced)
            .filter(|o| (shares || o.refusal.item.rewrite == "sealing") && role.nearly.is_none()),
    );
    let carried = |o: &&Obstacle| !o.whole && o.refusal.item.rewrite == carry::NAME;
    reported.extend(role.obstacles.iter().find(carried).filter(|_| !reported.is_empty()));
    let idle = !role.options.iter().any(|option| option.verdict.is_ok() && option.relieves());
    if idle && role.nearly.is_none() && role.tried.is_none() && reported.iter().all(|o| o.splits.is_empty()) {
        reported.extend(role.obstacles.iter().find(|o| !o.whole && !o.splits.is_empty()));
    }
    reported
}

/// Obstacles that prevent the same rewrites and have the same remedy form one entry.
fn grouped<'a>(role: &Outlook, obstacles: Vec<&'a Obstacle>) -> Vec<Vec<&'a Obstacle>> {
    let entry = |o: &Obstacle| (o.whole, o.prevents(role, NAMED), o.refusal.diagnostic.help.clone());
    let mut groups: Vec<Vec<&Obstacle>> = Vec::new();
    for obstacle in obstacles {
        match groups.iter_mut().find(|group| entry(group[0]) == entry(obstacle)) {
            Some(group) => group.push(obstacle),
            None => groups.push(vec![obstacle]),
        }
    }
    groups
}

fn what(option: &RewriteOption) -> String {
    match &option.rewrite {
        Rewrite::Cohash { key, .. } => format!("partition by `{key}`"),
        Rewrite::Carry { key, .. } => format!("partition by `{key}`, with `carry`"),
        Rewrite::Partial { key, .. } => format!("partition by `{key}`, with a sequencer"),
        Rewrite::Split(_, cut) => format!("split off {}", HeadList::of(cut)),
        Rewrite::Naming(_) | Rewrite::Hoist(_) | Rewrite::SplitMessage(_) | Rewrite::Shard(_) => {
            option.title.clone()
        }
    }
}

fn gain(option: &RewriteOption) -> String {
    let needs_no_grant = option.verdict.as_ref().is_ok_and(auto::accepts);
    let trust = if needs_no_grant { "" } else { "; only under the assumptions in the details" };
    option.gain.map_or(String::new(), |gain| format!("{gain}{trust}"))
}

fn place(file: &str, o: &Obstacle) -> String {
    let mut lines: Vec<usize> = o.places.iter().map(|(line, _)| *line).collect();
    lines.sort_unstable();
    lines.dedup();
    let mut out = lines.first().map_or(file.to_owned(), |line| format!("{file}:{line}"));
    if lines.len() > 1 {
        let others: Vec<String> = lines[1..].iter().take(4).map(ToString::to_string).collect();
        let more = if lines.len() > 5 { " …" } else { "" };
        out += &format!(" (and {}{more})", others.join(", "));
    }
    out
}

/// Renders one entry: the location, the reason, the prevented rewrites, and the advice.
fn reason(file: &str, role: &Outlook, group: &[&Obstacle]) -> String {
    let (o, diagnostic) = (group[0], &group[0].refusal.diagnostic);
    let mut out = format!("{}\n     {}\n", place(file, o), diagnostic.message);
    for other in &group[1..] {
        let _ = writeln!(out, "     also      {}: {}", place(file, other), other.refusal.diagnostic.message);
    }
    let _ = writeln!(out, "     prevents  {}", o.prevents(role, NAMED).join("; "));
    if let Some(help) = &diagnostic.help {
        let _ = writeln!(out, "     change    {help}");
    }
    if let Some(caution) = o.refusal.caution() {
        let _ = writeln!(out, "     caution   {caution}");
    }
    out
}
