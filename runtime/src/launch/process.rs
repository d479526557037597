//! The supervisor's handle to one process.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::Sender;

/// A line of a process's output. `line` is `None` when the output closes, which means that the process has exited.
pub(super) struct OutputLine {
    pub process: usize,
    /// The process's incarnation, since lines from a killed process may still be in flight.
    pub incarnation: u64,
    pub line: Option<String>,
}

/// A process's progress through startup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    Started,
    Listening,
    /// The process has been sent the other nodes' addresses.
    Introduced,
}

pub(super) struct Process {
    child: Child,
    input: Option<ChildStdin>,
    pub stage: Stage,
    /// The failure reason that the process reported.
    pub reason: Option<String>,
}

impl Process {
    /// Starts a process, and sends it the line `first`. Its output goes to `heard`.
    pub fn start(
        mut command: Command,
        first: &str,
        number: usize,
        incarnation: u64,
        heard: Sender<OutputLine>,
    ) -> io::Result<Process> {
        // Use a separate process group, so that Ctrl-C reaches only the supervisor.
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let output = child.stdout.take().expect("standard output is piped");
        let mut process = Process { input: child.stdin.take(), child, stage: Stage::Started, reason: None };
        let reader = std::thread::Builder::new().name(format!("output of {number}"));
        let reader = reader.spawn(move || {
            let lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
            let lines = lines.map(|line| Some(String::from_utf8_lossy(&line).into_owned()));
            for line in lines.chain([None]) {
                // Keep reading even without a receiver: a full pipe would block the node.
                let _ = heard.send(OutputLine { process: number, incarnation, line });
            }
        });
        if let Err(error) = reader {
            process.kill();
            let _ = process.child.wait();
            return Err(error);
        }
        // If the write fails, the process has exited, and the end of its output reports that.
        let _ = process.send_line(first);
        Ok(process)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to the process's standard input.
    pub(crate) fn send_line(&mut self, line: &str) -> io::Result<()> {
        let Some(input) = &mut self.input else { return Ok(()) };
        input.write_all(format!("{line}\n").as_bytes()).and_then(|()| input.flush())
    }

    /// Requests a graceful shutdown, by closing standard input.
    pub fn stop(&mut self) {
        self.input = None;
    }

    /// Sends SIGKILL. The process may take long to exit if it is blocked in the kernel.
    pub fn kill(&mut self) {
        // Fails only if the process has exited.
        let _ = self.child.kill();
    }

    /// Waits for the process to exit. Returns whether it exited gracefully, and a description.
    pub fn end(mut self) -> (bool, String) {
        self.input = None;
        let status = match self.child.wait() {
            Ok(status) => status,
            Err(error) => return (false, error.to_string()),
        };
        let how = match (self.reason, status.signal()) {
            (Some(reason), _) => reason,
            (None, Some(signal)) => format!("killed by signal {signal}"),
            (None, None) => status.to_string(),
        };
        (status.success(), how)
    }
}
