//! Programs with state of their own that speculate: their state goes back with what it rests on.
//!
//! A program brings a [`State`], which can keep versions of itself, and changes it in [actions](Participant::act). Every action ends with a
//! version, which is kept with what it rests on. If that is lost, the state is again the last version that stands.
//!
//! Others do not wait for this program's disk: it is a client to them, and what it asks for is not undone if it dies. So what an action asks for
//! may rest on versions, and not on what the same action has changed.

use super::{Client, ConnectError, Thread, Undone, Unsure};
use anabranch_core::session::points::Points;
use anabranch_core::wire::Reader;
use std::fmt;

/// State that can keep versions of itself, such as a database with savepoints.
pub trait State {
    /// Why it cannot.
    type Error;
    /// Keeps the present state under a number, and beside it what it rests on. Both are on the disk when this returns.
    fn persist(&mut self, version: u64, rests_on: &[u8]) -> Result<(), Self::Error>;
    /// Is again what it was at a version. Later ones are forgotten.
    fn restore(&mut self, version: u64) -> Result<(), Self::Error>;
    /// Forgets versions before this one: nobody will go back to them.
    fn prune(&mut self, before: u64) -> Result<(), Self::Error>;
    /// All versions that there are, in order, with what they rest on.
    fn versions(&self) -> Result<Vec<(u64, Vec<u8>)>, Self::Error>;
}

/// A program's state, and its thread of requests.
pub struct Participant<S> {
    client: Client,
    thread: Thread,
    state: S,
    version: u64,
}

/// Why a participant cannot go on.
#[derive(Debug)]
pub enum ParticipantError<E> {
    /// It has no connection to the deployment.
    Client(ConnectError),
    /// Its state cannot be kept, or brought back.
    State(E),
    /// None of its versions stands, though the oldest that is kept rests on nothing: [`State::versions`] does not give what was persisted.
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
impl<E: fmt::Debug + fmt::Display> std::error::Error for ParticipantError<E> {}

impl<E> From<ConnectError> for ParticipantError<E> {
    fn from(error: ConnectError) -> ParticipantError<E> {
        ParticipantError::Client(error)
    }
}

impl<S: State> Participant<S> {
    /// Goes on with the last version that stands; an empty state becomes the first one. Waits until that is known.
    pub async fn open(client: &Client, mut state: S) -> Result<Participant<S>, ParticipantError<S::Error>> {
        if state.versions().map_err(ParticipantError::State)?.is_empty() {
            state.persist(1, &encode(&Points::default(), [0; 2])).map_err(ParticipantError::State)?;
        }
        let (thread, version) = go_back(client, &mut state).await?;
        Ok(Participant { client: client.clone(), thread, state, version })
    }

    /// The state. What it holds may be taken back.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// Asks what it wants, hears answers at once, and changes the state, which is then kept. If this fails, or is dropped before it ends, the
    /// state is undefined until it is opened again.
    pub async fn act<T>(
        &mut self,
        work: impl AsyncFnOnce(Client, &mut S) -> T,
    ) -> Result<Unsure<T>, ParticipantError<S::Error>> {
        let value = self.thread.0.lend(|client| work(client, &mut self.state)).await;
        let on = self.thread.0.rest_on(Points::default()).await?;
        self.version += 1;
        self.state
            .persist(self.version, &encode(&on, self.client.numbering))
            .map_err(ParticipantError::State)?;
        Ok(Unsure { value, thread: self.thread.clone() })
    }

    /// Waits until it is known whether what an action gave stands. If not, the state goes back to the last version that does.
    pub async fn settle<T>(
        &mut self,
        unsure: Unsure<T>,
    ) -> Result<Result<T, Undone>, ParticipantError<S::Error>> {
        if unsure.thread.0.session() != self.thread.0.session() {
            return Ok(Err(Undone)); // it has gone back since
        }
        if self.thread.0.barrier().await? {
            self.version = make_certain(&mut self.state, self.version).map_err(ParticipantError::State)?;
            return Ok(Ok(unsure.value));
        }
        (self.thread, self.version) = go_back(&self.client, &mut self.state).await?;
        Ok(Err(Undone))
    }
}

/// Brings the last version back that stands, and begins a thread there.
async fn go_back<S: State>(
    client: &Client,
    state: &mut S,
) -> Result<(Thread, u64), ParticipantError<S::Error>> {
    let versions = state.versions().map_err(ParticipantError::State)?;
    for (version, on) in versions.into_iter().rev() {
        let Some(on) = decode(&on, client.numbering) else { continue };
        let thread = Thread(client.quick().await?);
        thread.0.rest_on(on).await?;
        if thread.0.barrier().await? {
            return Ok((thread, make_certain(state, version).map_err(ParticipantError::State)?));
        }
    }
    Err(ParticipantError::Nothing)
}

/// Goes on from a version that stands, and keeps it as one that rests on nothing: nodes may not be able to say so again, after a lost disk or
/// a change of durability. Gives its number.
fn make_certain<S: State>(state: &mut S, version: u64) -> Result<u64, S::Error> {
    // An action that was dropped may have changed the state since.
    state.restore(version)?;
    state.persist(version + 1, &encode(&Points::default(), [0; 2]))?;
    state.prune(version + 1)?;
    Ok(version + 1)
}

/// What a version rests on, if nodes with this numbering can judge it: after `rescale`, or with roles in another order, the same numbers are those of other nodes.
fn decode(bytes: &[u8], numbering: [u64; 2]) -> Option<Points> {
    let mut input = Reader::new(bytes);
    let on = Points::decode(&mut input).ok()?;
    // Earlier versions wrote less of it.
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
    use anabranch_core::session::points::Point;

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
