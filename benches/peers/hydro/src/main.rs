//! A node of two-phase commit in Hydro. `cargo bench -- hydro` builds and runs it.
//!
//! A node prints the address that it listens at, and exits when its standard input closes. The coordinator serves one
//! client connection, and has two connections to each participant, one for each phase.

mod client;
mod link;

#[allow(warnings, clippy::all)]
mod nodes {
    include!(concat!(env!("OUT_DIR"), "/nodes.rs"));
}

use futures::{Stream, StreamExt, TryStreamExt};
use hydro_lang::location::TaglessMemberId;
use std::io::{Error, Result};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::bytes::{Bytes, BytesMut};
use tokio_util::codec::LengthDelimitedCodec;

const USAGE: &str = "usage: hydro-two-pc participant NUMBER | coordinator ADDRESS ADDRESS ADDRESS";

fn main() -> Result<()> {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, node(std::env::args().skip(1).collect()))
}

async fn node(args: Vec<String>) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    match &args[..] {
        [role, number] if role == "participant" => {
            participant(listener, number.parse().map_err(Error::other)?).await
        }
        [role, addresses @ ..] if role == "coordinator" && addresses.len() == 3 => {
            coordinator(listener, addresses).await
        }
        _ => Err(Error::other(USAGE)),
    }
}

async fn coordinator(listener: TcpListener, participants: &[String]) -> Result<()> {
    let (prepare, vote) = connect(participants).await?;
    let (decide, ack) = connect(participants).await?;
    let (requests, responses) = link::open(listener.accept().await?.0, client::Requests)?;
    let requests = requests.map(|request| request.expect("the client's connection failed"));
    let mut outputs = nodes::coordinator::EmbeddedOutputs {
        responses: |request: u64| responses.push(&client::committed(request)),
        ended: |_: (usize, u64)| {},
    };
    let incoming = nodes::coordinator::EmbeddedNetworkIn { vote, ack };
    let mut outgoing = nodes::coordinator::EmbeddedNetworkOut { prepare, decide };
    let mut flow = nodes::coordinator(requests, &mut outputs, incoming, &mut outgoing);
    match flow.run().await {}
}

/// Opens the channels of one phase, to and from all participants.
async fn connect(
    participants: &[String],
) -> Result<(
    impl FnMut((TaglessMemberId, Bytes)),
    impl Stream<Item = Result<(TaglessMemberId, BytesMut)>> + Unpin,
)> {
    let (mut outboxes, mut streams) = (Vec::new(), Vec::new());
    for (number, address) in (0u32..).zip(participants) {
        let (frames, outbox) = link::open(TcpStream::connect(address).await?, LengthDelimitedCodec::new())?;
        outboxes.push(outbox);
        streams.push(frames.map_ok(move |frame| (TaglessMemberId::from_raw_id(number), frame)));
    }
    let send =
        move |(to, frame): (TaglessMemberId, Bytes)| outboxes[to.get_raw_id() as usize].push_frame(&frame);
    // Unlike `select_all`, this allocates nothing for each message. A tick drains all streams, so none starves.
    let receive = futures::stream::poll_fn(move |context| {
        let mut polls = streams.iter_mut().map(|stream| stream.poll_next_unpin(context));
        polls.find(|poll| poll.is_ready()).unwrap_or(std::task::Poll::Pending)
    });
    Ok((send, receive))
}

async fn participant(listener: TcpListener, number: u32) -> Result<()> {
    let (prepare, votes) = link::open(listener.accept().await?.0, LengthDelimitedCodec::new())?;
    let (decide, acks) = link::open(listener.accept().await?.0, LengthDelimitedCodec::new())?;
    let me = TaglessMemberId::from_raw_id(number);
    let incoming = nodes::participant::EmbeddedNetworkIn { prepare, decide };
    let mut outgoing = nodes::participant::EmbeddedNetworkOut {
        vote: |frame: Bytes| votes.push_frame(&frame),
        ack: |frame: Bytes| acks.push_frame(&frame),
    };
    let mut flow = nodes::participant(&me, incoming, &mut outgoing);
    match flow.run().await {}
}
