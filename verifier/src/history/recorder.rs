//! Records a history while a run proceeds.

use super::{Event, History, Kind, Process};
use anabranch_core::value::Value;

/// Records the history of clients numbered from 0, and assigns process numbers. A client's first process has the
/// client's number. After each unknown outcome, the process number grows by the number of clients.
#[derive(Clone, Debug)]
pub struct Recorder {
    processes: Vec<Process>,
    open: Vec<Option<(String, Value)>>,
    history: History,
}

impl Recorder {
    /// Creates a recorder for `clients` clients.
    pub fn new(clients: usize) -> Recorder {
        Recorder {
            processes: (0..clients as u64).map(Process).collect(),
            open: vec![None; clients],
            history: History::default(),
        }
    }

    /// Records that a client sends a request.
    ///
    /// # Panics
    /// If the client's previous operation is still open.
    pub fn invoke(&mut self, client: usize, time_us: u64, f: &str, args: Value) {
        assert!(self.open[client].is_none(), "client {client} asks before its last operation is closed");
        self.open[client] = Some((f.to_owned(), args.clone()));
        self.push(client, time_us, Kind::Invoke, f.to_owned(), args, None);
    }

    /// Records that a client gets a response.
    pub fn ok(&mut self, client: usize, time_us: u64, reply: Value) {
        let (f, _) = self.close(client);
        self.push(client, time_us, Kind::Ok, f, reply, None);
    }

    /// Records that a client's operation did not happen and never will.
    pub fn fail(&mut self, client: usize, time_us: u64, error: &str) {
        let (f, args) = self.close(client);
        self.push(client, time_us, Kind::Fail, f, args, Some(error.to_owned()));
    }

    /// Records that the protocol refused a client's request with the value `error`, which `text` describes.
    pub fn refuse(&mut self, client: usize, time_us: u64, text: &str, error: Value) {
        let index = self.history.events.len();
        self.fail(client, time_us, text);
        self.history.events[index].refusal = Some(error);
    }

    /// Records an unknown outcome, such as a timeout. The client continues as a new process.
    pub fn info(&mut self, client: usize, time_us: u64, error: &str) {
        let (f, args) = self.close(client);
        self.push(client, time_us, Kind::Info, f, args, Some(error.to_owned()));
        self.processes[client].0 += self.processes.len() as u64;
    }

    /// Whether the client has an open operation.
    pub fn is_open(&self, client: usize) -> bool {
        self.open[client].is_some()
    }

    /// The history recorded so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the history. Open operations stay open, which means that their outcome is unknown.
    pub fn finish(self) -> History {
        self.history
    }

    fn close(&mut self, client: usize) -> (String, Value) {
        self.open[client].take().expect("an operation is open when it is closed")
    }

    fn push(
        &mut self,
        client: usize,
        time_us: u64,
        kind: Kind,
        f: String,
        value: Value,
        error: Option<String>,
    ) {
        let (index, process) = (self.history.events.len(), self.processes[client]);
        self.history.events.push(Event { index, time_us, process, kind, f, value, error, refusal: None });
    }
}
