//! Texts that differ only in case or in surrounding spaces. They tell whether rules normalise a text before they use it.

use crate::random::Rng;
use anabranch_core::data::Schema;

/// Whether values of a schema may contain a text.
pub(crate) fn has_text(schema: &Schema) -> bool {
    match schema {
        Schema::Str => true,
        Schema::Option(inner) | Schema::List(inner) => has_text(inner),
        Schema::Tuple(items) => items.iter().any(has_text),
        Schema::Struct(_, fields) => fields.iter().any(|(_, field)| has_text(field)),
        Schema::Enum(_, variants) => {
            variants.iter().flat_map(|(_, fields)| fields).any(|(_, field)| has_text(field))
        }
        _ => false,
    }
}

/// A text as it is, in the other case, or with a space before or after it.
pub(crate) fn respelled(text: &str, rng: &mut Rng) -> String {
    match rng.below(5) {
        0 => format!(" {text}"),
        1 => format!("{text} "),
        2 if text.chars().any(char::is_lowercase) => text.to_uppercase(),
        2 => text.to_lowercase(),
        _ => text.to_string(),
    }
}
