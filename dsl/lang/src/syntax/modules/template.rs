//! Uses of the templates: the modules with which the compiler and the rewriter add rules.

use std::fmt::Display;

/// A use of a template with named arguments, as `with_modules` takes it.
///
/// The module and the name of the use come first. An argument without `=` has the value of the variable with its name.
///
/// ```
/// let row = "(k: u64)";
/// let text = anabranch_lang::use_module!("wait", "put_now"; shard = "server", row);
/// assert_eq!(text, "wait(shard = server, row = (k: u64)) as put_now");
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! use_module {
    (@argument $param:ident) => {
        $crate::use_module!(@argument $param = $param)
    };
    (@argument $param:ident = $value:expr) => {
        $crate::syntax::modules::template::argument(stringify!($param), &$value)
    };
    ($module:expr, $name:expr; $($param:ident $(= $value:expr)?),* $(,)?) => {
        $crate::syntax::modules::template::module_use(
            $module,
            &$name,
            &[$($crate::use_module!(@argument $param $(= $value)?)),*],
        )
    };
}

/// The text of one named argument.
pub fn argument(param: &str, value: &dyn Display) -> String {
    format!("{param} = {value}")
}

/// The text that follows `use module`.
pub fn module_use(module: &str, name: &dyn Display, arguments: &[String]) -> String {
    format!("{module}({}) as {name}", arguments.join(", "))
}
