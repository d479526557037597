//! The options of `anabranch certify`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch certify`
#[derive(Debug, Args)]
pub struct Certify {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Output directory; by default the deployment file's `tls` setting, or else `tls` next to that file
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Validity of the certificates, in days
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=7300))]
    pub days: u32,
}
