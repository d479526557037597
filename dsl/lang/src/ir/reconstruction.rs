//! How the tables of a protocol are reconstructed from its rewritten form. The rewriter states this, and the verifier tests it.

/// Where a rewritten protocol keeps one table or variable of its original.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableSource {
    /// The role of the original.
    pub role: String,
    /// The table's name, in both protocols.
    pub table: String,
    /// The roles of the rewritten protocol whose nodes hold the rows.
    pub holders: Vec<String>,
    /// How the rows of one instance's nodes give the table.
    pub how: Reconstruction,
}

/// How the rows of several nodes give one table, while no message is in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reconstruction {
    /// The union of all rows, in which lattice columns merge.
    Union,
    /// Each node has all rows.
    Copy,
    /// Each node has a share of a variable.
    Shares(Combination),
    /// The table cannot be reconstructed, for this reason.
    Impossible(String),
}

/// The operation that combines the shares of a total.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Combination {
    /// Addition, in which the initial value counts once.
    Sum,
    /// Addition modulo the range of the type.
    WrappingSum,
    /// Addition that stops at the greatest value of the type.
    SaturatingSum,
    /// The greatest share.
    Max,
    /// The least share.
    Min,
}
