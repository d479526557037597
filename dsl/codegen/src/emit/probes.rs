//! Probes for `anabranch scale`: they count firings, time pipelines and sample inputs.
//!
//! They are generated only if the macro's input begins with `@profile`, which `scale` inserts into its own copy of a crate.

use super::context::Cx;
use anabranch_lang::ir::{self, RuleId};
use anabranch_lang::plan::{Pipeline, Step, Tail};
use proc_macro2::{TokenStream, TokenTree};
use quote::quote;

/// For each expanded rule, the rule of the source that it came from.
pub(crate) type Written = [Option<RuleId>];

/// The input of the macro without a leading `@profile`, if it has one.
pub fn requested(input: &TokenStream) -> Option<TokenStream> {
    let mut trees = input.clone().into_iter();
    let (TokenTree::Punct(at), TokenTree::Ident(word)) = (trees.next()?, trees.next()?) else { return None };
    (at.as_char() == '@' && word == "profile").then(|| trees.collect())
}

impl Cx<'_> {
    /// Generates code that records that a rule fired. Traces need only a flag, which is nearly free.
    pub fn fired(&self, tail: &Tail) -> Option<TokenStream> {
        let rule = tail.rule?.index();
        let written = self.probes.and_then(|written| written[rule]).map(RuleId::index).into_iter();
        Some(quote!(self.__fired[#rule] = true; #(::anabranch_measure::worker::probe::fired(#written);)*))
    }

    /// Times a pipeline.
    pub(crate) fn timed_pipeline(&self, p: &Pipeline, code: TokenStream) -> TokenStream {
        self.timed(p.tails.iter().filter_map(|tail| tail.rule.or(p.rule)), code)
    }

    /// Times an aggregate or a state machine, for the rules that feed it.
    pub(crate) fn timed_step(&self, step: &Step, code: TokenStream) -> TokenStream {
        let fed = match step {
            Step::Finish(rel) => self.rel(*rel).source,
            Step::Machine(m) => Some(self.protocol.machines[m.index()].feed),
            Step::Answers(m) => Some(self.protocol.machines[m.index()].ask),
            _ => None,
        };
        let feeds = |(_, rule): &(RuleId, &ir::Rule)| fed.is_some() && rule.head.relation() == fed;
        self.timed(self.protocol.rules_of(self.plan.role).filter(feeds).map(|(id, _)| id), code)
    }

    fn timed(&self, rules: impl Iterator<Item = RuleId>, code: TokenStream) -> TokenStream {
        let Some(written) = self.probes else { return code };
        let rules: Vec<usize> = rules.filter_map(|rule| written[rule.index()]).map(RuleId::index).collect();
        if rules.is_empty() {
            return code;
        }
        quote!({ let __timed = ::anabranch_measure::worker::probe::Timed::start(&[#(#rules),*]); #code })
    }

    /// Passes the events of a tick to the probe that samples inputs.
    pub(crate) fn sampled(&self) -> Option<TokenStream> {
        self.probes.map(|_| {
            quote!(::anabranch_measure::worker::probe::sample(|| __core::tables::erased::facts(
                &Self::__NAMES[Self::__STATES..],
                &|__r, __p| self.__scan(__r + Self::__STATES, __p),
            ));)
        })
    }
}
