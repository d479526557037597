//! The report of `verify --exhaustive`, as text and as JSON.

use crate::exit::Exit;
use anabranch_lang::ir::{RelationKind, RoleId};
use anabranch_verifier::equivalence::scopes::{counted, timers};
use anabranch_verifier::explore::{
    Bound, Exploration, Found, Outcome, Report, Searched, Searches, Settings, Verdict, WiderScope,
};
use anabranch_verifier::model::flow::observes_generated_ids;
use anabranch_verifier::model::retries::resends;
use serde_json::json;

/// What the user is shown of a model-checking session.
pub(super) struct Summary {
    pub text: String,
    pub json: serde_json::Value,
    pub exit: Exit,
}

impl Summary {
    /// Describes an outcome. `unchecked` lists what this kind of subject, compiled or from source, cannot check.
    pub fn new(outcome: &Outcome, settings: &Settings, unchecked: &[&str]) -> Summary {
        match outcome {
            Outcome::Explored(exploration) => Summary::of_searches(exploration, settings, unchecked),
            Outcome::Panic(message) => Summary {
                text: format!(
                    "VIOLATION: a rule or a property panics: {message}\n  help: simulate the compiled protocol to get a trace\n"
                ),
                json: json!({ "verdict": "violation", "violations": ["panic"] }),
                exit: Exit::Violation,
            },
        }
    }

    fn of_searches(exploration: &Exploration, settings: &Settings, unchecked: &[&str]) -> Summary {
        let Exploration { system, searches, wider, unfired_rules } = exploration;
        let roles = system.protocol.roles.iter().map(|role| role.name.as_str());
        let mut text = counted(roles, &system.layout) + "\n";
        let report = match searches.find(Verdict::Violation).or(searches.find(Verdict::Incomplete)) {
            Some(Searched { description, notes, report, traces, .. }) => {
                text += &format!("{description}\n{notes}{report}{traces}");
                report.clone()
            }
            None => {
                let report = searches.merged();
                text += &describe_all(searches, &report);
                report
            }
        };
        let verdict = report.verdict();
        let wider = Vec::from_iter(wider.iter().map(describe_wider));
        text.extend(wider.iter().map(|scope| format!("{scope}\n")));
        let unbounded = Vec::from_iter(
            timers(&system.protocol).into_iter().filter(|name| !settings.limits.contains_key(name)),
        );
        if report.stopped == Some(Bound::States) && !unbounded.is_empty() {
            text += &format!("timers without `--firings`: {}\n", unbounded.join(", "));
        }
        let (mut untried, unmodelled) = (untried(exploration, settings), system.unmodelled());
        untried.extend(unchecked.iter().map(ToString::to_string));
        if verdict != Verdict::Violation {
            if !untried.is_empty() {
                text += &format!("not tried: {}\n", untried.join(", "));
            }
            if !unmodelled.is_empty() {
                text += &format!("covered only by simulation: {}\n", unmodelled.join("; "));
            }
            if !unfired_rules.is_empty() {
                text += &format!("rules that never fired: {}, such as\n", unfired_rules.len());
                text.extend(unfired_rules.iter().take(3).map(|rule| format!("  {rule}\n")));
            }
        }
        if let Some(next) = &searches.skipped {
            text += &format!(
                "not tried: further request sequences (raise --max-states, or use --ask); the next is: {next}\n"
            );
        }
        let mut json = to_json(searches.find(verdict).unwrap_or(&searches.all[0]), &report);
        json["searches"] = searches.all.iter().map(|searched| to_json(searched, &searched.report)).collect();
        json["left_to_random_runs"] = unmodelled.into();
        json["silent_rules"] = unfired_rules.clone().into();
        json["not_tried"] = untried.into();
        json["wider"] = wider.into();
        json["all_choices"] =
            (searches.skipped.is_none() && verdict != Verdict::Violation && !searches.is_stopped()).into();
        let exit = match verdict {
            Verdict::Passed => Exit::Ok,
            Verdict::Violation => Exit::Violation,
            Verdict::Vacuous => Exit::Vacuous,
            Verdict::Incomplete => Exit::Incomplete,
        };
        Summary { text, json, exit }
    }
}

/// Describes searches that all finished without a violation, given their `merged` report.
fn describe_all(searches: &Searches, merged: &Report) -> String {
    let (shown, others) = searches.all.split_at(searches.first);
    let mut text = String::from_iter(shown.iter().map(|searched| format!("{}\n", searched.description)));
    if !others.is_empty() {
        let which = if searches.skipped.is_some() { "some other choices" } else { "every other choice" };
        text += &format!(
            "and {} more request sequences, with other arguments and {which} of requests\n",
            others.len()
        );
    }
    text += &format!("{}{merged}", shown[0].notes);
    if !merged.is_vacuous() {
        for request in searches.unanswered() {
            text += &format!("never answered, except by a refusal: {request}\n");
        }
    }
    text
}

fn describe_wider(scope: &WiderScope) -> String {
    let options = format!("`--crashes {} --together {}`", scope.crashes, scope.together);
    let rest = if scope.is_complete { "" } else { "; incomplete: pass these options to search further" };
    match scope.states {
        Some(states) => format!("also with {options}: no violation in {states} states{rest}"),
        None => format!("found with {options}"),
    }
}

/// The behaviours that no searched scope has, each with the option that adds it.
fn untried(Exploration { system, wider, .. }: &Exploration, settings: &Settings) -> Vec<String> {
    let p = &*system.protocol;
    let is_covered =
        |is_in: fn(&WiderScope) -> bool| wider.iter().any(|scope| scope.is_complete && is_in(scope));
    let candidates = [
        (settings.crashes == 0 && !is_covered(|scope| scope.crashes > 0), "crashes (--crashes 1)"),
        (
            p.relations
                .iter()
                .any(|r| r.kind == RelationKind::Message && r.call.is_none() && r.key.is_some()),
            "violations of message keys (simulation checks them)",
        ),
        (
            settings.repeats < 2 && resends(p),
            "a retry that arrives with its request, or after the response (--repeats 2)",
        ),
        (observes_generated_ids(p), "other orderings and placements of ids (simulation covers them)"),
        (
            settings.together < 2 && !is_covered(|scope| scope.together > 1),
            "two inputs in one tick (--together 2)",
        ),
        (
            settings.timers == 0 && !timers(p).is_empty(),
            "timers that fire while requests or messages are in flight (--timers 1)",
        ),
    ];
    let mut all =
        Vec::from_iter(candidates.iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_string()));
    for ((role, size), id) in p.roles.iter().zip(&system.layout.roles).zip(0..) {
        let (name, several) = (&role.name, p.several_instances(&role.name));
        let is_named = role.part_of.is_none() && p.is_named_to_others(RoleId(id));
        if is_named && size.instances < several && !settings.instances.contains_key(name) {
            all.push(format!("several instances of `{name}` (--nodes {name}={several})"));
        }
    }
    all
}

/// The request lists of a search, with its own `report` or the merged one.
fn to_json(searched: &Searched, report: &Report) -> serde_json::Value {
    let names = |all: &[Found]| Vec::from_iter(all.iter().map(|found| found.name.clone()));
    let verdict = match report.verdict() {
        Verdict::Passed => "passed",
        Verdict::Violation => "violation",
        Verdict::Vacuous => "vacuous",
        Verdict::Incomplete => "incomplete",
    };
    json!({
        "verdict": verdict,
        "asks": searched.lists,
        "pause_ms": searched.pause,
        "states": report.states,
        "transitions": report.transitions,
        "depth": report.depth,
        "divided": report.divided,
        "stopped_by": report.stopped.map(|b| b.to_string()),
        "never_asked": report.unasked,
        "violations": names(&report.violations),
        "not_reached": names(&report.not_reached),
        "cut_short": names(&report.cut_short),
        "never_held": report.never_held,
        "crashes": report.kinds[2],
    })
}
