//! Failed preconditions, not yet attributed to a rewrite.

use crate::verdict::{Item, Refusal};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::Place;

/// Why an item of a precondition fails, with source locations and a suggested fix.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The item's name: `one-atom`.
    pub item: &'static str,
    /// The message, in one sentence.
    pub message: String,
    /// The location of the offending rule or atom.
    pub place: Place,
    /// The label for that location.
    pub here: String,
    /// Other locations involved, with their labels.
    pub labels: Vec<(Place, String)>,
    /// A suggested fix.
    pub help: Option<String>,
}

impl Violation {
    /// Creates a failure at a source location.
    pub fn new(item: &'static str, place: Place, message: impl Into<String>) -> Violation {
        Violation {
            item,
            message: message.into(),
            place,
            here: String::new(),
            labels: Vec::new(),
            help: None,
        }
    }
    /// Sets the label of the primary location.
    pub fn here(mut self, text: impl Into<String>) -> Violation {
        self.here = text.into();
        self
    }
    /// Adds another labelled location.
    pub fn label(mut self, place: Place, text: impl Into<String>) -> Violation {
        self.labels.push((place, text.into()));
        self
    }
    /// Sets the suggested fix.
    pub fn help(mut self, text: impl Into<String>) -> Violation {
        self.help = Some(text.into());
        self
    }
    /// Attributes the failure to another item.
    pub(crate) fn under(mut self, item: &'static str) -> Violation {
        self.item = item;
        self
    }
    /// Converts the failure into a refusal by the named rewrite.
    pub fn refuse(self, rewrite: &'static str) -> Box<Refusal> {
        let mut diagnostic = Diagnostic::error(self.item, self.place.0, self.message).here(self.here);
        for (place, text) in self.labels {
            diagnostic = diagnostic.label(place.0, text);
        }
        if let Some(help) = self.help {
            diagnostic = diagnostic.help(help);
        }
        Box::new(Refusal::new(Item { rewrite, name: self.item }, diagnostic))
    }
}
