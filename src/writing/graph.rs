//! `anabranch graph`: draws a protocol's dataflow graph.

pub(crate) mod dataflow;

use crate::args::{Graph, GraphFormat};
use crate::exit::{Exit, Result, print, usage};
use crate::source;

/// Runs the subcommand.
pub fn run(args: &Graph) -> Result {
    let text = source::read(&args.file)?;
    let protocol = &source::one(&args.file, &text, args.protocol.as_deref())?;
    let name = args.file.file_name().unwrap_or_default().to_string_lossy();
    let graph = dataflow::Graph::new(protocol, &name);
    let format = match (args.format, args.output.as_ref().and_then(|path| path.extension()?.to_str())) {
        (Some(format), _) => format,
        (None, None | Some("svg")) => GraphFormat::Svg,
        (None, Some("dot" | "gv")) => GraphFormat::Dot,
        (None, Some("mmd" | "mermaid")) => GraphFormat::Mermaid,
        (None, Some(other)) => {
            return Err(usage(format!(
                "unknown image format `.{other}`\n  help: use `.svg`, `.dot` or `.mmd`, or pass `--format`"
            )));
        }
    };
    let picture = match format {
        GraphFormat::Svg => graph.svg(),
        GraphFormat::Dot => graph.dot(),
        GraphFormat::Mermaid => graph.mermaid(),
    };
    match &args.output {
        Some(path) => source::write_output(&args.file, path, &picture)?,
        None => print(&picture)?,
    }
    Ok(Exit::Ok)
}
