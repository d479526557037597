//! `anabranch log`: appends to, reads, follows, trims and seals replicated logs.

use crate::Protocols;
use crate::args::{Format, Log, LogCommand, LogName};
use crate::deployment::running;
use crate::exit::{Exit, Result, usage, with_help};
use crate::operating::deploy::runtime;
use anabranch::Bytes;
use anabranch::deploy::Deployment;
use anabranch_log::{Batch, LogError, Logs, Page, batch_bytes, protocol_named};
use anyhow::{Context, bail};
use serde_json::json;
use std::io::{BufRead, stdin};
use tokio::sync::mpsc::{Receiver, channel};

/// The maximum number of input lines per batch.
const MAX_BATCH_LINES: usize = 1000;

/// The maximum number of consecutive reads without progress. Each waits a second, and stores remind leaders of
/// undecided entries within ten seconds.
const MAX_IDLE_READS: u32 = 12;

/// Runs the subcommand.
pub fn run(args: &Log, protocols: &Protocols) -> Result {
    runtime()?.block_on(execute(&args.command, protocols))
}

async fn execute(command: &LogCommand, protocols: &Protocols) -> Result {
    match command {
        LogCommand::Append { name, records, epoch } => {
            let deployment = deployment(name, protocols)?;
            let logs = connect_to(&deployment).await?;
            if !records.is_empty() {
                let records = records.iter().map(|record| Bytes::from(record.clone())).collect();
                println!("{}", logs.append(&name.log, *epoch, records).await.map_err(failed)?);
                return Ok(Exit::Ok);
            }
            let (mut lines, mut left) = (lines(), None);
            while let Some(line) = if left.is_some() { left.take() } else { lines.recv().await } {
                let mut batch = vec![line?];
                let mut bytes = batch[0].len();
                while batch.len() < MAX_BATCH_LINES
                    && let Ok(line) = lines.try_recv()
                {
                    bytes += line.as_ref().map_or(0, |line| line.len() + 1);
                    if bytes > batch_bytes(&deployment) {
                        left = Some(line);
                        break;
                    }
                    batch.push(line?);
                }
                println!("{}", logs.append(&name.log, *epoch, batch).await.map_err(failed)?);
            }
        }
        LogCommand::Read { name, from, format } => {
            let logs = connect(name, protocols).await?;
            // Without a majority the end is unknown: print the records that one store has, then fail.
            let (mut next, mut waits, end) = (*from, 0, logs.end(&name.log).await);
            while next < *end.as_ref().unwrap_or(&u64::MAX) {
                let page = logs.read(&name.log, next, end.is_ok()).await.map_err(failed)?;
                print_page(&name.log, next, &page, *format)?;
                waits = if page.next == next { waits + 1 } else { 0 };
                if waits > if end.is_ok() { MAX_IDLE_READS } else { 0 } {
                    let why = end.map_or_else(
                        |why| why.to_string(),
                        |_| "no leader has confirmed what is committed there; see `anabranch status`".into(),
                    );
                    bail!("the log may have more records from offset {next}: {why}");
                }
                next = page.next;
            }
        }
        LogCommand::Tail { name, from, format } => {
            let (logs, mut next) = (connect(name, protocols).await?, *from);
            loop {
                match logs.read(&name.log, next, true).await {
                    Ok(mut page) => {
                        page.batches.retain(|batch| !batch.records.is_empty());
                        print_page(&name.log, next, &page, *format)?;
                        next = page.next;
                    }
                    // The stores may become reachable again.
                    Err(error) => {
                        eprintln!("{}: {error}; retrying", name.log);
                        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
                    }
                }
            }
        }
        LogCommand::Trim { name, below } => {
            let logs = connect(name, protocols).await?;
            // A mistyped offset would drop everything.
            let end = logs.end(&name.log).await.map_err(failed)?;
            if *below > end {
                return Err(usage(format!(
                    "`{}` ends at {end}, before {below}: nothing was trimmed",
                    name.log
                )));
            }
            println!("{}", logs.trim(&name.log, *below).await.map_err(failed)?);
        }
        LogCommand::Seal { name } => {
            let (epoch, first) = connect(name, protocols).await?.seal(&name.log).await.map_err(failed)?;
            println!("epoch {epoch} from offset {first}");
        }
    }
    Ok(Exit::Ok)
}

async fn connect(name: &LogName, protocols: &Protocols) -> Result<Logs> {
    connect_to(&deployment(name, protocols)?).await
}

async fn connect_to(deployment: &Deployment) -> Result<Logs> {
    Ok(Logs::connect(deployment).await?)
}

fn deployment(name: &LogName, protocols: &Protocols) -> Result<Deployment> {
    let (protocol, deployment) = running(&name.deployment, protocols)?;
    if protocol_named(protocol.name).is_none() {
        let message = format!(
            "{} is a deployment of `{}`, which has no logs\n  help: use a deployment file with `protocol = \"log\"` or `\"log_sharded\"`",
            name.deployment.display(),
            protocol.name
        );
        return Err(usage(message));
    }
    Ok(deployment)
}

fn failed(error: LogError) -> anyhow::Error {
    match &error {
        LogError::Sealed(state) => {
            let help = format!("pass `--epoch {}` to write in the current epoch", state.epoch);
            Exit::Violation.mark(with_help(error, &help))
        }
        _ => error.into(),
    }
}

/// Reads the lines of standard input on a separate thread, so that waiting for input does not stall the client.
fn lines() -> Receiver<Result<Bytes>> {
    let (sender, lines) = channel(MAX_BATCH_LINES);
    std::thread::spawn(move || {
        for line in stdin().lock().split(b'\n') {
            let line = line.map(Bytes::from).context("standard input");
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// Prints a page that was requested from the offset `from`.
fn print_page(log: &str, from: u64, page: &Page, format: Format) -> Result<()> {
    if page.first > from {
        eprintln!("warning: offsets {from} to {} of `{log}` were trimmed, and are skipped", page.first - 1);
    }
    page.batches.iter().try_for_each(|batch| print(batch, format))
}

fn print(batch: &Batch, format: Format) -> Result<()> {
    let mut out = Vec::new();
    match format {
        Format::Json => {
            let shown = |record: &Bytes| {
                str::from_utf8(record).map_or_else(|_| json!(record[..]), |text| json!(text))
            };
            let records: Vec<_> = batch.records.iter().map(shown).collect();
            let line = json!({ "offset": batch.offset, "epoch": batch.epoch, "records": records });
            out.extend(format!("{line}\n").bytes());
        }
        Format::Text => {
            for record in batch.records.iter() {
                out.extend([format!("{}\t", batch.offset).as_bytes(), &record[..], b"\n"].concat());
            }
        }
    }
    crate::exit::print(out)
}
