//! `anabranch explain`: shows how roles can be split and partitioned, how much load that spreads, and which single
//! change would allow more.

use crate::args::{Explain, Format};
use crate::exit::{Exit, Result, usage};
use crate::source;
use crate::writing::check::{diagnostic_json, render_diagnostic};
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_rewriter::cohash::find_keys;
use anabranch_rewriter::explain::{
    Gain, Obstacle, Outlook, RewriteOption, alternatives, alternatives_text, outlook_by, table,
};
use anabranch_rewriter::plan::auto;
use serde_json::{Value, json};
use std::path::Path;

/// Runs the subcommand.
pub fn run(args: &Explain) -> Result {
    let text = source::read(&args.file)?;
    let p = source::one(&args.file, &text, args.protocol.as_deref())?;
    let roles = roles(&p, args.role.as_deref())?;
    let roles: Vec<Outlook> =
        roles.into_iter().map(|role| outlook_by(&p, role, args.key.as_deref())).collect();
    if let Some(key) = &args.key {
        let unknown =
            |option: &RewriteOption| option.verdict.as_ref().is_err_and(|refusal| refusal.item.name == "key");
        if roles.iter().all(|role| role.options.iter().any(unknown)) {
            let of =
                |role: &Outlook| p.roles.iter().position(|r| r.name == role.role).map(|n| RoleId(n as u32));
            let keys = roles.iter().filter_map(of).flat_map(|role| find_keys(&p, role));
            let keys: Vec<String> = keys.flat_map(|c| [c.key].into_iter().chain(c.also)).collect();
            let help =
                if keys.is_empty() { String::new() } else { format!("\n  help: try {}", keys.join(", ")) };
            return Err(usage(format!(
                "`{key}` is not a column that can serve as a partition key here{help}"
            )));
        }
    }
    let others = alternatives(&p, &roles);
    match args.format {
        Format::Text => {
            let file = args.file.display();
            print!("{}{}", table(&p.name, &file.to_string(), &roles), alternatives_text(&others));
            if args.details || args.role.is_some() {
                roles
                    .iter()
                    .for_each(|role| details(&args.file, &text, role, args.details || args.key.is_some()));
            } else {
                println!(
                    "\nFor the reasons and the plan steps: anabranch explain {file} ROLE [--key COLUMN]"
                );
                if roles
                    .iter()
                    .flat_map(|role| &role.options)
                    .any(|option| option.verdict.as_ref().is_ok_and(auto::accepts) && option.relieves())
                {
                    println!("To apply the rewrites: anabranch rewrite {file} --auto --out DIR");
                }
            }
        }
        Format::Json => {
            let all: Vec<Value> = roles.iter().map(|role| to_json(&args.file, &text, &p, role)).collect();
            let others = others
                .iter()
                .map(|a| json!({ "title": a.title, "how": a.how, "caution": a.caution, "step": a.step }));
            let document =
                json!({ "protocol": p.name, "roles": all, "alternatives": Vec::from_iter(others) });
            println!("{}", serde_json::to_string_pretty(&document)?);
        }
    }
    Ok(Exit::Ok)
}

fn roles(p: &Protocol, name: Option<&str>) -> Result<Vec<RoleId>> {
    let all: Vec<RoleId> = (0..p.roles.len()).map(|n| RoleId(n as u32)).collect();
    let Some(name) = name else { return Ok(all) };
    let found: Vec<RoleId> = all.into_iter().filter(|r| p.role(*r).name == name).collect();
    match found.is_empty() {
        false => Ok(found),
        true => {
            let names: Vec<&str> = p.roles.iter().map(|r| r.name.as_str()).collect();
            let message =
                format!("`{}` has no role `{name}`\n  help: the roles are {}", p.name, names.join(", "));
            Err(usage(message))
        }
    }
}

/// Prints what prevents partitioning, then each applicable rewrite with its justification and plan steps. Prints each
/// remaining obstacle once if `all` is set or no rewrite applies.
fn details(file: &Path, text: &str, role: &Outlook, all: bool) {
    println!("\n== {}", role.role);
    let print = |obstacle: &Obstacle| {
        println!("\nno   {}", obstacle.refusal.item);
        let report = render_diagnostic(file, text, &obstacle.refusal.diagnostic, false);
        report.lines().for_each(|line| println!("     {line}"));
        for (line, column) in obstacle.places.iter().skip(1) {
            println!("     also at {}:{line}:{column}", file.display());
        }
        obstacle.refusal.caution().iter().for_each(|caution| println!("     caution: {caution}"));
        println!("     prevents");
        obstacle.prevents(role, usize::MAX).iter().for_each(|what| println!("       {what}"));
    };
    role.obstacles.iter().filter(|o| o.whole).for_each(print);
    for option in &role.options {
        let Ok(justification) = &option.verdict else { continue };
        let trust =
            if auto::accepts(justification) { "" } else { ", but only if the assumptions below hold" };
        println!("\nyes  {}{trust}", option.title);
        if let Some(gain) = option.gain {
            println!("     {:<12} {gain}", "moves");
        }
        for evidence in &justification.established {
            println!("     {:<12} {}", evidence.item.name, evidence.because);
        }
        for assumption in &justification.assumptions {
            println!("     {:<12} {assumption}", "assumes");
        }
        println!();
        option.step().lines().for_each(|line| println!("     {line}"));
    }
    if role.options.iter().any(|option| option.verdict.is_ok() && option.moves_single_rules()) {
        println!("\n`name#0` is the first rule with the head `name`, `name#1` the second.");
    }
    let others: Vec<&Obstacle> = role.obstacles.iter().filter(|o| !o.whole).collect();
    if all || role.options.iter().all(|option| option.verdict.is_err()) {
        others.into_iter().for_each(print);
    } else if !others.is_empty() {
        println!("\nOther keys and splits are refused; `--details` gives the reasons.");
    }
}

fn to_json(file: &Path, text: &str, p: &Protocol, role: &Outlook) -> Value {
    let option = |option: &RewriteOption| match &option.verdict {
        Ok(justification) => json!({
            "rewrite": option.rewrite.name(),
            "title": option.title,
            "applies": true,
            "relieves": option.relieves(),
            "gain": option.gain.map(gain),
            "step": option.step(),
            "established": justification.established.iter().map(|e| json!({
                "item": e.item.to_string(),
                "because": e.because,
                "rules": e.rules.iter().filter_map(|r| p.rules.get(r.index())).map(|rule| {
                    let start = rule.place.0.start();
                    json!({ "line": start.line, "column": start.column + 1 })
                }).collect::<Vec<_>>(),
            })).collect::<Vec<_>>(),
            "assumptions": justification.assumptions.iter().map(ToString::to_string).collect::<Vec<_>>(),
        }),
        Err(refusal) => json!({
            "rewrite": option.rewrite.name(),
            "title": option.title,
            "applies": false,
            "item": refusal.item.to_string(),
            "also": option.also.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "refusal": diagnostic_json(file, text, &refusal.diagnostic),
        }),
    };
    let obstacle = |o: &Obstacle| {
        json!({
            "item": o.refusal.item.to_string(),
            "refusal": diagnostic_json(file, text, &o.refusal.diagnostic),
            "places": o.places.iter().map(|(line, column)| json!({ "line": line, "column": column })).collect::<Vec<_>>(),
            "caution": o.refusal.caution(),
            "partitioning": o.whole,
            "keys": o.keys,
            "splits": Vec::from_iter(o.splits.iter().map(ToString::to_string)),
        })
    };
    json!({
        "role": role.role,
        "nearly": role.nearly,
        "ways": role.options.iter().map(option).collect::<Vec<_>>(),
        "obstacles": role.obstacles.iter().map(obstacle).collect::<Vec<_>>(),
    })
}

fn gain(gain: Gain) -> Value {
    match gain {
        Gain::Keys { rules, of } => json!({ "rules": rules, "of_rules": of }),
        Gain::Part { rules, of, messages, of_messages, between, .. } => json!({
            "rules": rules,
            "of_rules": of,
            "messages": messages,
            "of_messages": of_messages,
            "between": between,
        }),
    }
}
