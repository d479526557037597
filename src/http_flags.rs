//! The flags for tokens and TLS that the HTTP services share.

use crate::exit::{CommandError, Result};
use anabranch_http::{Access, Token};
use clap::{Arg, ArgMatches, value_parser};
use std::path::{Path, PathBuf};

/// A flag that names a file.
pub fn file_flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf)).help(help)
}

/// The value of a flag created by [`file_flag`].
pub fn file<'a>(flags: &'a ArgMatches, name: &str) -> Option<&'a Path> {
    flags.get_one::<PathBuf>(name).map(PathBuf::as_path)
}

/// The flags that protect an HTTP API.
pub fn front() -> [Arg; 3] {
    [
        file_flag(
            "token-file",
            "File with the token that the HTTP API requires; the default is the value of ANABRANCH_TOKEN",
        ),
        file_flag("tls-cert", "Serve HTTPS with this PEM certificate chain").requires("tls-key"),
        file_flag("tls-key", "The PEM private key for --tls-cert").requires("tls-cert"),
    ]
}

/// The token in the file that a flag names, or else in an environment variable. No flag takes the token itself,
/// because other users can read a command line.
pub fn token(flags: &ArgMatches, name: &str, variable: &str) -> Result<Option<Token>> {
    let token = match file(flags, name) {
        Some(path) => Token::from_file(path).map(Some),
        None => Token::from_env(variable),
    };
    token.map_err(CommandError::usage)
}

/// The token of the HTTP API.
pub fn front_token(flags: &ArgMatches) -> Result<Option<Token>> {
    token(flags, "token-file", "ANABRANCH_TOKEN")
}

/// The access settings that the flags of [`front`] specify.
#[cfg(feature = "protocols")]
pub fn access(flags: &ArgMatches) -> Result<Access> {
    access_or(flags, Default::default())
}

/// Like `access`, with default files for the token, the certificate and its key.
pub fn access_or(flags: &ArgMatches, [token, certificate, key]: [Option<PathBuf>; 3]) -> Result<Access> {
    let token = match token.filter(|_| file(flags, "token-file").is_none()) {
        Some(path) => Some(Token::from_file(&path).map_err(CommandError::usage)?),
        None => front_token(flags)?,
    };
    let access = token.into_iter().fold(Access::default(), Access::with_token);
    match (file(flags, "tls-cert").or(certificate.as_deref()), file(flags, "tls-key").or(key.as_deref())) {
        (Some(certificate), Some(key)) => access.with_tls(certificate, key).map_err(CommandError::usage),
        _ => Ok(access),
    }
}
