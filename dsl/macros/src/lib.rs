//! The `protocol!` macro of Anabranch. All work is done by `anabranch-codegen`.

mod spacing;

use proc_macro::{Span, TokenStream};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::sync::{Mutex, PoisonError};

/// A distributed protocol as dataflow rules, compiled to a module of its name. See the language reference.
#[proc_macro]
pub fn protocol(input: TokenStream) -> TokenStream {
    // Editors expand macros in parallel, and finding lines in module files switches `proc_macro2` for all threads.
    static EXPANDING: Mutex<()> = Mutex::new(());
    let _alone = EXPANDING.lock().unwrap_or_else(PoisonError::into_inner);
    let named = RefCell::new(BTreeSet::new());
    let files = |path: &str| -> std::io::Result<String> {
        let here = Span::call_site()
            .local_file()
            .ok_or_else(|| std::io::Error::other("the compiler does not say which file this is"))?;
        let found = here.with_file_name(path);
        let text = read_to_string(&found).map_err(|error| {
            std::io::Error::new(error.kind(), format!("{} cannot be read: {error}", found.display()))
        })?;
        named.borrow_mut().insert(path.to_owned());
        Ok(text)
    };
    let mut out: TokenStream =
        anabranch_codegen::protocol(spacing::restore(&input).unwrap_or(input).into(), &files).into();
    // Make rustc rebuild the crate when a module file changes.
    for path in named.into_inner() {
        let text = format!("const _: &[u8] = ::core::include_bytes!({path:?});");
        out.extend(text.parse::<TokenStream>());
    }
    out
}
