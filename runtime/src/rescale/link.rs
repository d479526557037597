//! Runs agents in another process, over its standard input and output.
//!
//! A message is a line of JSON, followed by the bytes of its pieces. Both ends are the same program. The process exits
//! when its input ends, after the step that it is in.

use super::agent::{Agent, Report, Step};
use super::error::{RescaleError, Result};
use super::transfer::Piece;
use crate::deploy::Deployment;
use anabranch_core::node::Protocol;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

/// The first line of an agent's output. A login shell may print other lines before it.
const BANNER: &str = "anabranch rescale agent";

/// The result of a step. An error has its text, and says whether it is a refusal.
type Outcome = std::result::Result<Report, (bool, String)>;

/// The connection to a process that runs [`serve`].
pub struct Link {
    name: String,
    command: Command,
    child: Child,
    output: BufReader<ChildStdout>,
    has_banner: bool,
    is_broken: bool,
}

impl Link {
    /// Starts the process. `name` is for messages.
    pub fn spawn(name: &str, mut command: Command) -> Result<Link> {
        let (child, output) = Link::start(name, &mut command)?;
        Ok(Link { name: name.into(), command, child, output, has_banner: false, is_broken: false })
    }

    fn start(name: &str, command: &mut Command) -> Result<(Child, BufReader<ChildStdout>)> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|source| RescaleError::Spawn {
            host: format!("{name}: {:?}", command.get_program()),
            source,
        })?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok((child, output))
    }

    /// Has the agent of a `data_dir` carry out a step. `None` is the `data_dir` of its deployment file.
    pub(super) fn run(
        &mut self,
        data_dir: &Option<PathBuf>,
        step: Step,
        pieces: Vec<Piece>,
    ) -> Result<(Report, Vec<Piece>)> {
        // An undo begins with this step, and needs nothing that a dead process had in memory.
        if self.is_broken && matches!(step, Step::State) {
            _ = (self.child.kill(), self.child.wait());
            (self.child, self.output) = Link::start(&self.name, &mut self.command)?;
            (self.has_banner, self.is_broken) = (false, false);
        }
        let exchange = || {
            let mut line = String::new();
            while !self.has_banner {
                line.clear();
                if self.output.read_line(&mut line)? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                self.has_banner = line.trim_end().ends_with(BANNER);
            }
            send(self.child.stdin.as_mut().expect("it is piped"), &(data_dir, step), pieces)?;
            receive::<Outcome>(&mut self.output)?.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))
        };
        match exchange() {
            Ok((Ok(report), pieces)) => Ok((report, pieces)),
            Ok((Err((true, why)), _)) => Err(RescaleError::Impossible(vec![format!("{}: {why}", self.name)])),
            Ok((Err((false, message)), _)) => Err(RescaleError::Remote { host: self.name.clone(), message }),
            Err(error) => {
                self.is_broken = true;
                Err(RescaleError::Disconnected { host: self.name.clone(), source: error })
            }
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // Closes the input, and waits until the agents have released their locks.
        let _ = self.child.wait();
    }
}

/// Carries out the steps on standard input, until that ends.
pub fn serve(protocol: &dyn Protocol, deployment: &Deployment) -> io::Result<()> {
    let (mut input, mut output) = (io::stdin().lock(), io::stdout().lock());
    writeln!(output, "{BANNER}")?;
    let mut agents = BTreeMap::new();
    while let Some(((data_dir, step), pieces)) = receive::<(Option<PathBuf>, Step)>(&mut input)? {
        let data_dir = data_dir.unwrap_or_else(|| deployment.data_dir.clone());
        let agent =
            agents.entry(data_dir.clone()).or_insert_with(|| Agent::new(protocol, deployment, &data_dir));
        let (outcome, pieces): (Outcome, _) = match agent.run(step, pieces) {
            Ok((report, pieces)) => (Ok(report), pieces),
            Err(error) => {
                (Err((matches!(error, RescaleError::Impossible(_)), error.to_string())), Vec::new())
            }
        };
        send(&mut output, &outcome, pieces)?;
    }
    Ok(())
}

fn send(to: &mut impl Write, value: &impl Serialize, pieces: Vec<Piece>) -> io::Result<()> {
    let described = Vec::from_iter(pieces.iter().map(|piece| (piece, piece.bytes.len())));
    let mut line = serde_json::to_vec(&(value, described))?;
    line.push(b'\n');
    to.write_all(&line)?;
    pieces.into_iter().try_for_each(|piece| to.write_all(&piece.bytes))?;
    to.flush()
}

/// The next message, or `None` at the end of the input.
fn receive<T: DeserializeOwned>(from: &mut impl BufRead) -> io::Result<Option<(T, Vec<Piece>)>> {
    let mut line = String::new();
    if from.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let (value, described): (T, Vec<(Piece, usize)>) = serde_json::from_str(&line)?;
    let mut pieces = Vec::new();
    for (mut piece, length) in described {
        piece.bytes = vec![0; length];
        from.read_exact(&mut piece.bytes)?;
        pieces.push(piece);
    }
    Ok(Some((value, pieces)))
}
