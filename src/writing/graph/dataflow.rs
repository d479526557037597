//! Dataflow graphs of a protocol: roles are clusters, relations and rules are nodes, and messages connect roles.
//!
//! [`Graph`] is the model, and [`dot`](Graph::dot), [`mermaid`](Graph::mermaid) and [`svg`](Graph::svg) render it. The
//! first two leave the layout to other programs. The SVG is laid out here ([`layered`]), and needs only a browser.
//!
//! An `on` block is one node, since its rules fire together. The static relations of instances (`participant(p)`) are
//! omitted, because they occur in every broadcast and add no information.

mod build;
mod lanes;
mod layered;
mod svg;
#[cfg(test)]
mod tests;
mod text;

/// The dataflow graph of a protocol.
#[derive(Clone, Debug)]
pub struct Graph {
    /// The protocol's name.
    pub name: String,
    /// The first line of its documentation.
    pub about: String,
    /// The source file that line numbers refer to.
    pub file: String,
    /// One cluster per role.
    pub roles: Vec<Cluster>,
    /// The messages between roles, and the requests and responses between roles and clients.
    pub wires: Vec<Wire>,
}

/// A role with its relations and rules.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The role's name.
    pub name: String,
    /// The role that it is a part of: position in [`Graph::roles`].
    pub whole: Option<usize>,
    /// Relations and rules.
    pub nodes: Vec<Node>,
    /// The edges between `nodes`.
    pub edges: Vec<Edge>,
}

/// A relation or rule.
#[derive(Clone, Debug)]
pub struct Node {
    /// The kind of node.
    pub kind: NodeKind,
    /// The label: a relation with its columns, or a rule's operator or `on`.
    pub title: String,
    /// Line in the file; 0 if unknown.
    pub line: usize,
    /// The tooltip: the declaration's documentation, or the text of the rules.
    pub full: String,
}

/// The kind of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeKind {
    /// A message that arrives.
    Message,
    /// A request by a client.
    Request,
    /// A timer.
    Timer,
    /// A derived event.
    Event,
    /// A table or variable; whether it is durable.
    Table(bool),
    /// A view.
    View,
    /// A relation of a state machine.
    Machine,
    /// An outgoing message or response.
    Output,
    /// A rule or `on` block.
    Rule,
}

/// From a relation to a rule that reads it, or from a rule to a relation that it changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Edge {
    /// The position of its source in [`Cluster::nodes`].
    pub from: usize,
    /// The position of its target.
    pub to: usize,
    /// The kind of edge.
    pub kind: EdgeKind,
}

/// The kind of an edge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EdgeKind {
    /// The rule runs when this happens: an event, or `new` of a state.
    Trigger,
    /// The rule reads this state.
    Read,
    /// The rule requires that there is no such row.
    Negated,
    /// `<=`, and sending.
    Now,
    /// `<+`.
    Next,
    /// `<-`.
    Delete,
    /// From an input of a state machine or call to its output.
    Inner,
}

/// A message between roles, or a request or response between a client and a role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wire {
    /// The sending role; `None` is a client.
    pub from: Option<usize>,
    /// The receiving role; `None` is a client.
    pub to: Option<usize>,
    /// The label: the message or request with its columns, or the response.
    pub title: String,
    /// Lines of the rules that send it.
    pub sent: Vec<usize>,
    /// Lines of the rules that take it.
    pub received: Vec<usize>,
    /// Whether this is a request or response, rather than a message.
    pub client: bool,
}

impl Graph {
    /// The roles in drawing order, grouped as each role followed by its parts.
    pub(super) fn families(&self) -> Vec<Vec<usize>> {
        let parts = |whole: usize| (0..self.roles.len()).filter(move |&r| self.roles[r].whole == Some(whole));
        let wholes = (0..self.roles.len()).filter(|&r| self.roles[r].whole.is_none());
        wholes.map(|whole| std::iter::once(whole).chain(parts(whole)).collect()).collect()
    }
    /// The title of a role. A part's title also names the role that it was split from.
    pub(super) fn role_title(&self, role: usize) -> String {
        match self.roles[role].whole {
            Some(whole) => format!("{} of {}", self.roles[role].name, self.roles[whole].name),
            None => self.roles[role].name.clone(),
        }
    }
    /// `file:line`.
    pub fn place(&self, line: usize) -> String {
        format!("{}:{line}", self.file)
    }
}
