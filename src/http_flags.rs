//! The flags for tokens and TLS that the HTTP services share.

use crate::exit::{CommandError, Result};
use anabranch_http::{Access, Token};
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use std::net::SocketAddr;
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
pub fn front() -> [Arg; 4] {
    [
        file_flag(
            "token-file",
            "File with the token that the HTTP API requires; the default is the value of ANABRANCH_TOKEN",
        ),
        file_flag("tls-cert", "Serve HTTPS with this PEM certificate chain").requires("tls-key"),
        file_flag("tls-key", "The PEM private key for --tls-cert").requires("tls-cert"),
        Arg::new("insecure")
            .long("insecure")
            .action(ArgAction::SetTrue)
            .help("Listen outside loopback without a token; everyone who can connect has full access"),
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

/// What applies where no flag is given.
#[derive(Default)]
pub struct Defaults {
    pub token_file: Option<PathBuf>,
    /// The token's file if there is no other token, not even in the environment.
    pub last_token_file: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub insecure: bool,
}

/// The access settings for a server at `address`, from the flags of [`front`].
pub fn access(flags: &ArgMatches, address: SocketAddr, defaults: Defaults) -> Result<Access> {
    let from_file = |path: PathBuf| Token::from_file(&path).map_err(CommandError::usage);
    let token = match defaults.token_file.filter(|_| file(flags, "token-file").is_none()) {
        Some(path) => Some(from_file(path)?),
        None => {
            front_token(flags)?.map(Ok).or_else(|| defaults.last_token_file.map(from_file)).transpose()?
        }
    };
    let mut access = token.into_iter().fold(Access::default(), Access::with_token);
    if flags.get_flag("insecure") || defaults.insecure {
        access = access.insecure();
    }
    access.check(address).map_err(|why| {
        CommandError::usage(format!(
            "{why}\n  help: pass `--token-file`, or set ANABRANCH_TOKEN; or pass `--insecure`, if everyone who can \
             connect may read and change everything"
        ))
    })?;
    let (certificate, key) = (defaults.tls_cert.as_deref(), defaults.tls_key.as_deref());
    match (file(flags, "tls-cert").or(certificate), file(flags, "tls-key").or(key)) {
        (Some(certificate), Some(key)) => access.with_tls(certificate, key).map_err(CommandError::usage),
        _ => Ok(access),
    }
}
