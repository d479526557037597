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

impl TableSource {
    /// As text, for another process.
    pub fn words(&self) -> Vec<String> {
        let how = match &self.how {
            Reconstruction::Impossible(why) => why.clone(),
            how => format!("{how:?}"),
        };
        [vec![self.role.clone(), self.table.clone(), how], self.holders.clone()].concat()
    }

    /// The inverse of [`TableSource::words`].
    pub fn from_words(words: &[String]) -> Option<TableSource> {
        use Combination::{Max, Min, SaturatingSum, Sum, WrappingSum};
        let [role, table, how, holders @ ..] = words else { return None };
        let shares = [Sum, WrappingSum, SaturatingSum, Max, Min].map(Reconstruction::Shares);
        let mut known = shares.into_iter().chain([Reconstruction::Union, Reconstruction::Copy]);
        let how = known
            .find(|known| format!("{known:?}") == *how)
            .unwrap_or(Reconstruction::Impossible(how.clone()));
        Some(TableSource { role: role.clone(), table: table.clone(), holders: holders.to_vec(), how })
    }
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
