//! TCP connections for Hydro's channels: length-delimited frames, and one write for all that a tick sends.

use std::cell::RefCell;
use std::io::Result;
use std::rc::Rc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tokio_util::codec::{Decoder, FramedRead};

const READ_BUFFER: usize = 256 << 10;

/// The sending half of a connection.
#[derive(Default)]
pub struct Outbox {
    queued: RefCell<Vec<u8>>,
    ready: Notify,
}

impl Outbox {
    /// Queues bytes as they are.
    pub fn push(&self, bytes: &[u8]) {
        let mut queued = self.queued.borrow_mut();
        if queued.is_empty() {
            self.ready.notify_one();
        }
        queued.extend_from_slice(bytes);
    }

    /// Queues a frame for a `LengthDelimitedCodec`.
    pub fn push_frame(&self, frame: &[u8]) {
        self.push(&(frame.len() as u32).to_be_bytes());
        self.push(frame);
    }

    async fn write_to(self: Rc<Self>, mut socket: OwnedWriteHalf) -> Result<()> {
        let mut batch = Vec::new();
        loop {
            self.ready.notified().await;
            batch = self.queued.replace(batch);
            socket.write_all(&batch).await?;
            batch.clear();
        }
    }
}

/// Splits a connection, and starts the task that writes to it.
pub fn open<D: Decoder>(socket: TcpStream, decoder: D) -> Result<(FramedRead<OwnedReadHalf, D>, Rc<Outbox>)> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    let outbox = Rc::new(Outbox::default());
    tokio::task::spawn_local(outbox.clone().write_to(writer));
    Ok((FramedRead::with_capacity(reader, decoder, READ_BUFFER), outbox))
}
