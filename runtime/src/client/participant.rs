//! Speculative clients with their own state, which is rolled back when a write that it depends on is lost.
//!
//! A program implements [`State`], which stores versions of itself, and changes it in [actions](Participant::act). Each
//! action ends by persisting a version with its dependencies. If a dependency is lost, the state returns to the last
//! valid version.
//!
//! Nodes do not wait for this program's disk: it is a client, and its requests are not rolled back if it crashes. So an
//! action's requests may depend on persisted versions, but not on changes made in the same action.

use super::{Client, ConnectError, RolledBack, SpeculativeSession, Uncommitted};
use anabranch_core::link::points::Points;
use anabranch_core::wire::Reader;
use std::fmt;

/// State that can store versions of itself, such as a database with savepoints.
pub trait State {
    /// The error of a failed operation.
    type Error;
    /// Stores the current state as `version`, with its encoded dependencies `rests_on`. Both must be durable on return.
    fn persist(&mut self, version: u64, rests_on: &[u8]) -> Result<(), Self::Error>;
    /// Rolls the state back to `version`, and discards later versions.
    fn restore(&mut self, version: u64) -> Result<(), Self::Error>;
    /// Discards the versions before `before`, which will never be restored.
    fn prune(&mut self, before: u64) -> Result<(), Self::Error>;
    /// All stored versions in ascending order, each with its encoded dependencies.
    fn versions(&self) -> Result<Vec<(u64, Vec<u8>)>, Self::Error>;
}

/// A client's own [`State`], with the speculative session whose responses the state depends on.
///
/// - Pass the result of [`Participant::act`] to [`Participant::settle`]. A plain `barrier` does not roll the state
///   back, and `settle` returns [`RolledBack`] for any other value.
/// - Requests may depend on persisted versions, but not on changes of the same action.
/// - `open` and `settle` wait as a barrier does. A version that they confirm survives any later failure of the nodes.
/// - After [`RolledBack`], read the state before you retry. Earlier actions may have committed.
/// - Settle all actions before a rescale, or an upgrade that reorders roles. Unsettled actions are rolled back.
/// - Restore the state from a backup together with the deployment. Otherwise `open` may hang, or keep a lost version.
pub struct Participant<S> {
    client: Client,
    thread: SpeculativeSession,
    state: S,
    version: u64,
}

/// Why a participant cannot continue.
#[derive(Debug)]
pub enum ParticipantError<E> {
    /// The connection to the deployment failed.
    Client(ConnectError),
    /// The state cannot be persisted or restored.
    State(E),
    /// No version is valid, although the oldest always has no dependencies: [`State::versions`] does not return what
    /// was persisted.
    Nothing,
}

impl<E: fmt::Display> fmt::Display for ParticipantError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ParticipantError::Client(error) => write!(f, "{error}"),
            ParticipantError::State(error) => write!(f, "the state cannot be persisted or restored: {error}"),
            ParticipantError::Nothing => f.write_str(
                "no version of the state is valid: check that `versions` returns every version that was \
                 persisted and not pruned, with its bytes",
            ),
        }
    }
}
impl<E: fmt::Debug + fmt::Display> std::error::Error for ParticipantError<E> {
    /// The state's error is no source, because its type need not be an `Error`.
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ParticipantError::Client(error) => Some(error),
            _ => None,
        }
    }
}

impl<E> From<ConnectError> for ParticipantError<E> {
    fn from(error: ConnectError) -> ParticipantError<E> {
        ParticipantError::Client(error)
    }
}

impl<S: State> Participant<S> {
    /// Restores the last valid version of `state`, and waits until the nodes have confirmed it. A state without
    /// versions is persisted as the first version.
    pub async fn open(client: &Client, mut state: S) -> Result<Participant<S>, ParticipantError<S::Error>> {
        if state.versions().map_err(ParticipantError::State)?.is_empty() {
            state.persist(1, &encode(&Points::default(), [0; 2])).map_err(ParticipantError::State)?;
        }
        let (thread, version) = roll_back(client, &mut state).await?;
        Ok(Participant { client: client.clone(), thread, state, version })
    }

    /// The current state, which may still be rolled back.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// Runs an action: `work` sends requests, gets speculative responses and changes the state, which is then
    /// persisted. Pass the result to [`Participant::settle`].
    ///
    /// If this call fails or is cancelled, the state is undefined until it is opened again.
    pub async fn act<T>(
        &mut self,
        work: impl AsyncFnOnce(Client, &mut S) -> T,
    ) -> Result<Uncommitted<T>, ParticipantError<S::Error>> {
        let value = self.thread.0.lend(|client| work(client, &mut self.state)).await;
        let on = self.thread.0.add_dependencies(Points::default()).await?;
        self.version += 1;
        self.state
            .persist(self.version, &encode(&on, self.client.numbering))
            .map_err(ParticipantError::State)?;
        Ok(Uncommitted { value, thread: self.thread.clone() })
    }

    /// Waits until an action's result is committed or rolled back. After a rollback, restores the last valid version of
    /// the state, and returns [`RolledBack`].
    pub async fn settle<T>(
        &mut self,
        unsure: Uncommitted<T>,
    ) -> Result<Result<T, RolledBack>, ParticipantError<S::Error>> {
        if unsure.thread.0.session() != self.thread.0.session() {
            return Ok(Err(RolledBack)); // the state was rolled back since
        }
        if self.thread.0.barrier().await? {
            self.version = make_certain(&mut self.state, self.version).map_err(ParticipantError::State)?;
            return Ok(Ok(unsure.value));
        }
        (self.thread, self.version) = roll_back(&self.client, &mut self.state).await?;
        Ok(Err(RolledBack))
    }
}

/// Restores the last valid version, and starts a speculative session from it.
async fn roll_back<S: State>(
    client: &Client,
    state: &mut S,
) -> Result<(SpeculativeSession, u64), ParticipantError<S::Error>> {
    let versions = state.versions().map_err(ParticipantError::State)?;
    for (version, on) in versions.into_iter().rev() {
        let Some(on) = decode(&on, client.numbering) else { continue };
        let thread = SpeculativeSession(client.quick().await?);
        thread.0.add_dependencies(on).await?;
        if thread.0.barrier().await? {
            return Ok((thread, make_certain(state, version).map_err(ParticipantError::State)?));
        }
    }
    Err(ParticipantError::Nothing)
}

/// Persists a committed version again as a new version without dependencies, and returns its number. After a lost disk
/// or a change of durability, the nodes may be unable to confirm the dependencies again.
fn make_certain<S: State>(state: &mut S, version: u64) -> Result<u64, S::Error> {
    // A cancelled action may have changed the state since.
    state.restore(version)?;
    state.persist(version + 1, &encode(&Points::default(), [0; 2]))?;
    state.prune(version + 1)?;
    Ok(version + 1)
}

/// Decodes a version's dependencies, unless they use another node numbering. After `rescale` or a reordering of roles,
/// the same numbers name other nodes.
fn decode(bytes: &[u8], numbering: [u64; 2]) -> Option<Points> {
    let mut input = Reader::new(bytes);
    let on = Points::decode(&mut input).ok()?;
    // Older encodings have only a prefix of the numbering.
    (on.is_empty() || numbering.map(u64::to_le_bytes).as_flattened().starts_with(input.rest())).then_some(on)
}

fn encode(points: &Points, numbering: [u64; 2]) -> Vec<u8> {
    let mut bytes = Vec::new();
    points.encode(&mut bytes);
    bytes.extend(numbering.map(u64::to_le_bytes).as_flattened());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_core::link::points::Point;

    #[test]
    fn points_of_another_numbering_are_not_judged() {
        let on = Points::from(Point { node: 2, incarnation: 1, record: 7 });
        let bytes = encode(&on, [5, 1]);
        for less in [0, 8, 16] {
            assert_eq!(decode(&bytes[..bytes.len() - less], [5, 1]), Some(on.clone()));
        }
        assert_eq!([[6, 1], [5, 2]].map(|other| decode(&bytes, other)), [None, None]);
        assert_eq!(decode(&encode(&Points::default(), [5, 1]), [6, 2]), Some(Points::default()));
    }
}
