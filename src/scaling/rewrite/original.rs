//! The protocol that is to be scaled, with the Rust around it and its deployment.

use super::deployment::{OriginalDeployment, relative};
use crate::exit::{Exit, OrUsage, Result, usage};
use crate::source;
use crate::writing::check::{render_diagnostic, styled};
use anabranch_lang::ir::{Protocol, Relation, Routing, Tokens};
use anabranch_lang::names::imported;
use anabranch_rewriter::plan::profile::Profile;
use anabranch_rewriter::plan::search::{Sizes, Subject};
use anabranch_rewriter::plan::{self, Derivation, Plan};
use anabranch_rewriter::shard::ShardKey;
use anabranch_verifier::eval::Items;
use anabranch_verifier::workload::{Call, parse_requests};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub struct Original {
    pub file: PathBuf,
    pub text: String,
    pub base: Protocol,
    pub items: Items,
    /// The original's deployment file, so that a replicated role stays replicated when it is scaled.
    pub deployment: Option<OriginalDeployment>,
    /// The texts of `--ask`, and their requests.
    pub asks: (Vec<String>, Vec<Call>),
}

impl Original {
    /// Without a `deployment`, the crate's own is used if it deploys this protocol.
    pub fn read(file: &Path, protocol: Option<&str>, deployment: Option<&Path>) -> Result<Original> {
        let text = source::read(file)?;
        let base = source::one(file, &text, protocol)?;
        let mut items = Items::default();
        source::add_items(&mut items, file, &text, &base);
        let deployment = OriginalDeployment::find(file, &base.name, deployment)?;
        Ok(Original { file: file.into(), text, base, items, deployment, asks: Default::default() })
    }

    /// Adds requests that the comparison must send.
    pub fn asking(self, texts: &[String]) -> Result<Original> {
        let calls = parse_requests(&self.base, &self.items.requests(&self.base), texts, 1).or_usage()?;
        Ok(Original { asks: (texts.to_vec(), calls), ..self })
    }

    /// The deployment's numbers of nodes, with defaults for the roles that it lacks. `instances` take precedence.
    pub fn sizes(&self, mut instances: BTreeMap<String, u32>) -> Sizes {
        let mut partitions = BTreeMap::new();
        for (role, file) in self.base.roles.iter().filter_map(|role| Some((role, self.deployment.as_ref()?)))
        {
            partitions.extend(file.number(&role.name, "partitions").map(|n| (role.name.clone(), n)));
            match file.number(&role.name, "instances") {
                _ if role.part_of.is_some() => {}
                Some(n) => drop(instances.entry(role.name.clone()).or_insert(n)),
                None => eprintln!(
                    "note: the crate's deployment.toml has no role `{}`, so it does not set that role's number of instances",
                    role.name
                ),
            }
        }
        let instances = plan::auto::instances(&self.as_deployed(), &instances);
        let replicas = self.deployment.as_ref().map(OriginalDeployment::replicas).unwrap_or_default();
        Sizes { instances, partitions, replicas, hosts: None }
    }

    /// The protocol with the deployment's numbers as the defaults of its params. A key may fix a param to its default.
    pub fn as_deployed(&self) -> Protocol {
        let mut p = self.base.clone();
        for param in &mut p.params {
            let value = self.deployment.as_ref().and_then(|file| file.param(&param.name));
            let number = value
                .filter(|value| value.is_integer())
                .and_then(|n| source::constant(&self.base, param, &n));
            param.default = number.or(param.default.take());
        }
        p
    }

    /// The type of a state machine that takes the requests' commands, if the source shows that it has no `Machine::key`.
    pub fn machine_without_key(&self) -> Option<String> {
        let keys = anabranch_rewriter::shard::candidates(&self.base);
        let takers = self
            .base
            .machines
            .iter()
            .filter(|machine| keys.contains(&ShardKey::Machine(machine.name.clone())));
        let written = takers.map(|machine| machine.implementation.stream().to_string());
        let mut types =
            written.filter_map(|text| Some(text.trim_end_matches(['>', ' ']).rsplit(' ').next()?.to_owned()));
        types.find(|ty| self.items.has_method(ty, "key") == Some(false))
    }

    /// The protocol as deployed, with costs that are estimated from its rules.
    pub fn estimated(&self, sizes: Sizes) -> Subject {
        let base = self.as_deployed();
        let mut profile = Profile::estimate(&base, &sizes.instances);
        if self.machine_without_key().is_some() {
            profile.hottest_command_key = 1.0;
        }
        Subject::new(&base, profile, sizes)
    }

    /// A scaled protocol as a Rust file in the directory `out`.
    pub fn scaled_file(&self, derivation: &Derivation, checked: &str, out: &Path) -> String {
        let rust = plan::emit::rust(derivation, Some(checked));
        crate::generated::with_original(&rust, &self.base, &relative(out, &self.file))
    }

    /// Applies a plan. A refusal is printed with its source locations.
    pub fn derive(&self, plan: &Plan) -> Result<Derivation> {
        let mut derivation = plan::apply(&self.as_deployed(), plan).map_err(|stuck| {
            let (path, source) = match &stuck.text {
                None => (self.file.clone(), self.text.as_str()),
                Some(after) => {
                    (format!("{} after step {}", self.base.name, stuck.step).into(), after.as_str())
                }
            };
            eprintln!("{}\n", render_diagnostic(&path, source, &stuck.refusal.diagnostic, styled()));
            stuck.refusal.caution().inspect(|caution| eprintln!("note: {caution}"));
            let message = format!(
                "step {} of the plan ({}) is refused: the precondition {} does not hold",
                stuck.step + 1,
                plan.steps[stuck.step].rewrite.name(),
                stuck.refusal.item
            );
            Exit::Violation.error(message)
        })?;
        let fixed = derivation.fixed_params();
        for (param, written) in derivation.protocol.params.iter_mut().zip(&self.base.params) {
            if !fixed.contains(&param.name) {
                param.default.clone_from(&written.default);
            }
        }
        routings_have_types(&self.base, &derivation.protocol, &self.items)?;
        import_from_base(&self.file, &self.text, &self.base, &self.items, &mut derivation.protocol);
        check_sizes(plan, &derivation)?;
        let by_command = |step: &plan::Step| step.rewrite.shards_by_command();
        if let Some(machine) = self.machine_without_key().filter(|_| plan.steps.iter().any(by_command)) {
            let message = format!(
                "`{machine}` gives its commands no key, so no shard would take them\n  help: implement `Machine::key` for it"
            );
            return Err(Exit::Violation.error(message));
        }
        Ok(derivation)
    }
}

/// Reads a plan file.
pub fn read_plan(path: &Path) -> Result<Plan> {
    let text = source::read_normalized(path)?;
    plan::parse(&text).map_err(|e| {
        let place = e.line_column(&text).map_or(String::new(), |(line, column)| format!(":{line}:{column}"));
        let at = e
            .place
            .as_ref()
            .map(|place| anabranch::core::saved::syntax_error(&text, place.start, &e.message));
        usage(format!("{}{place}: {}", path.display(), at.unwrap_or(e.message)))
    })
}

fn check_sizes(plan: &Plan, derivation: &Derivation) -> Result<()> {
    let (p, permitted) = (&derivation.protocol, plan::emit::instances(derivation, plan));
    for (name, size) in &plan.roles {
        let wrong = |what: &str| usage(format!("`[roles.{name}]` of the plan: {what}"));
        let role =
            p.roles.iter().find(|role| role.name == *name).ok_or_else(|| wrong("there is no such role"))?;
        if size.partitions.is_some() && !role.partitioned {
            return Err(wrong("no step partitions it"));
        }
        if size.partitions.is_some_and(|n| n != plan::emit::partitions(p, plan, role)) {
            return Err(wrong(
                "its `partitions` differ from another role's, but they are the number of shards",
            ));
        }
        let whole = &role.part_of.map_or(role, |whole| p.role(whole)).name;
        let Some((requested, n)) =
            size.instances.zip(permitted.get(whole)).filter(|(requested, n)| requested != *n)
        else {
            continue;
        };
        let why = match role.part_of {
            Some(_) => format!("a part has the instances of its role, `{whole}`"),
            None => {
                "a `require` demands that, given the other roles in the plan and the default params".into()
            }
        };
        eprintln!("warning: the deployment gets {n} instances of `{name}`, not {requested}: {why}");
    }
    Ok(())
}

/// Refuses routing by a generic function, which the rewriter cannot detect because it sees no Rust declarations. In a
/// rule, such a function gets its type from a column, but after `routed by` there is no column.
fn routings_have_types(base: &Protocol, derived: &Protocol, items: &Items) -> Result<()> {
    let is_new =
        |r: &&Relation| !base.relations.iter().any(|old| old.name == r.name && old.routing.is_some());
    for relation in derived.relations.iter().filter(is_new) {
        let Some(Routing::By(e)) = &relation.routing else { continue };
        let text = format!(" {}", e.tokens.stream()).replace('(', "( ").replace(". ", ".");
        if let Some(function) = items.generic.iter().find(|name| text.contains(&format!(" {name} ("))) {
            let message = format!(
                "`{}` would be routed by the generic function `{function}`, whose type may be inferred differently there than in the rules\n  help: write the type in the rules: `{function}::<u64>(..)`",
                relation.name
            );
            return Err(Exit::Violation.error(message));
        }
    }
    Ok(())
}

/// Fixes the imports of `derived`. It is in its own module, where `super` means something else. It must also import the
/// original's address types instead of declaring its own, because the user's types and functions refer to those.
fn import_from_base(file: &Path, text: &str, base: &Protocol, items: &Items, derived: &mut Protocol) {
    // A result with the same name replaces the original.
    if derived.name == base.name {
        return;
    }
    let module = source::module_path(file, text, &base.name);
    for import in &mut derived.uses {
        if let Some(rest) = import.stream().to_string().strip_prefix("use super ::")
            && let Some(path) = seen_from(&module, rest)
            && let Ok(absolute) = format!("use {path}").parse()
        {
            *import = Tokens::new(absolute);
        }
    }
    let named = items.named_in_rust(base);
    for role in base.roles.iter().filter(|role| named.contains(&role.name)) {
        let whole = role.part_of.map_or(role, |whole| base.role(whole));
        if !derived.uses.iter().any(|import| imported(import.stream()).contains(&whole.name)) {
            let import = format!("use {module}::{}::{}", base.name, whole.name);
            derived.uses.extend(import.parse().map(Tokens::new));
        }
    }
}

/// Resolves `path` relative to `module`. Returns `None` if it leads out of the crate.
fn seen_from(module: &str, path: &str) -> Option<String> {
    match path.strip_prefix(" super ::") {
        Some(rest) => seen_from(module.rsplit_once("::")?.0, rest),
        None => Some(format!("{module}::{path}")),
    }
}
