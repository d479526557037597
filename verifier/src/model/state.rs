//! The global states of the model.

use super::{Message, Move, World};

/// A message in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Flight {
    pub(crate) message: u32,
    /// Whether the message may never arrive, because a crash may have lost it or because it is an extra copy.
    pub(crate) risk: bool,
}

/// The state of a client.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ClientState {
    /// The index of the current operation. Equals the number of operations once the client has finished.
    pub(crate) op: u32,
    /// Bit set of the nodes that have received the request in their current incarnation.
    pub(crate) taken: u64,
    /// Whether a node that may have received the request has crashed.
    pub(crate) doubt: bool,
    /// How often the request was retried while nothing else was in flight.
    pub(crate) repeats: u32,
    /// The current request, as an interned fact. Meaningless once the client has finished.
    pub(crate) fact: u32,
    /// The earlier responses that later requests use, as pairs of operation and interned response.
    pub(crate) responses: Vec<(u32, u32)>,
}

/// A global state of the model: nodes, network and clients.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    /// The interned state of each node.
    pub(crate) locals: Vec<u32>,
    /// The messages in flight, sorted.
    pub(crate) net: Vec<Flight>,
    pub(crate) clients: Vec<ClientState>,
    pub(crate) crashes: u32,
    pub(crate) firings: u32,
    /// How often the clock has advanced.
    pub(crate) pauses: u32,
    /// The number of rows that fired, for each limited timer.
    pub(crate) spent: Vec<u32>,
    /// The interned history. Always 0 unless the scope records histories.
    pub(crate) history: u32,
    /// A number for the calls and durable events so far. Only a search that compares them sets it.
    pub(crate) effects: u32,
}

impl State {
    pub(crate) fn send(&mut self, flight: Flight) {
        let place = self.net.binary_search(&flight).unwrap_or_else(|place| place);
        self.net.insert(place, flight);
    }

    /// Whether the move that led to this state gave a client a response.
    pub(crate) fn answers(&self, before: &State, chosen: &Move) -> bool {
        let mut clients = self.clients.iter().zip(&before.clients);
        matches!(chosen, Move::Tick { .. }) && clients.any(|(now, then)| now.op != then.op)
    }

    /// Removes a message from the network. Returns false if it is not in flight.
    pub(crate) fn take(&mut self, flight: Flight) -> bool {
        match self.net.binary_search(&flight) {
            Ok(place) => {
                self.net.remove(place);
                true
            }
            Err(_) => false,
        }
    }

    /// Encodes the state as 32-bit words. Two states are equal if and only if their encodings are.
    pub(crate) fn words(&self, out: &mut Vec<u32>) {
        out.clear();
        out.extend(&self.locals);
        out.push(self.net.len() as u32);
        out.extend(self.net.iter().map(|f| f.message << 1 | u32::from(f.risk)));
        for client in &self.clients {
            out.push(client.op << 1 | u32::from(client.doubt));
            out.push(client.taken as u32);
            out.push((client.taken >> 32) as u32);
            out.push(client.repeats);
            out.push(client.fact);
            out.extend(client.responses.iter().flat_map(|(op, answer)| [*op, *answer]));
        }
        out.extend(&self.spent);
        out.extend([self.crashes, self.firings, self.pauses, self.history, self.effects]);
    }

    /// How many messages are in flight.
    pub fn in_flight(&self) -> usize {
        self.net.len()
    }
}

impl World {
    /// The initial state: no node has run, and each client's first request is in flight.
    pub fn first(&mut self) -> State {
        let locals = (0..self.positions.len()).map(|node| self.fresh(node)).collect();
        let spent = vec![0; self.scope.limits.len()];
        let waiting =
            ClientState { op: 0, taken: 0, doubt: false, repeats: 0, fact: 0, responses: Vec::new() };
        let clients = vec![waiting; self.calls.len()];
        let mut state = State {
            locals,
            net: Vec::new(),
            clients,
            crashes: 0,
            firings: 0,
            pauses: 0,
            spent,
            history: 0,
            effects: 0,
        };
        for client in 0..self.calls.len() {
            self.ask(&mut state, client);
        }
        state
    }

    /// Sends a client's current request, if there is one.
    pub(crate) fn ask(&mut self, state: &mut State, client: usize) {
        if let Some((to, fact)) = self.asked(client, &state.clients[client]) {
            state.clients[client].fact = fact;
            self.ask_at(state, client, to, fact);
        }
    }

    pub(crate) fn ask_at(&mut self, state: &mut State, client: usize, to: u32, fact: u32) {
        let message = self.messages.number(Message { from: self.client(client), to, fact });
        state.send(Flight { message, risk: false });
    }
}
