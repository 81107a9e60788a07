//! Frames of bincode over TCP. Appends are pipelined on a persistent connection; any other call has one of its own.

use std::io;

use bincode::config::legacy;
use bincode::serde::{decode_from_slice, encode_into_std_write};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::{BasicNode, RaftNetworkFactory, Snapshot};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::{Raft, Types};

/// The first frame of a connection.
#[derive(Serialize, Deserialize)]
enum Call {
    Appends,
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, u64),
}

/// The answer to an append.
#[derive(Serialize, Deserialize)]
enum Answer {
    Accepted(Option<LogIdOf<Types>>),
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

impl Answer {
    fn of(result: AppendResult<Types>) -> Self {
        match result {
            Ok(last) => Self::Accepted(last),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    fn result(self) -> AppendResult<Types> {
        match self {
            Self::Accepted(last) => Ok(last),
            Self::Conflict(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

struct Reader(BufReader<OwnedReadHalf>, Vec<u8>);
struct Writer(OwnedWriteHalf, Vec<u8>);

impl Reader {
    async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let size = self.0.read_u32_le().await? as usize;
        self.1.resize(size.max(self.1.len()), 0);
        self.0.read_exact(&mut self.1[..size]).await?;
        let (message, _) = decode_from_slice(&self.1[..size], legacy()).map_err(io::Error::other)?;
        Ok(message)
    }
}

impl Writer {
    async fn send(&mut self, message: impl Serialize) -> io::Result<()> {
        self.1.resize(4, 0);
        encode_into_std_write(&message, &mut self.1, legacy()).map_err(io::Error::other)?;
        let size = self.1.len() as u32 - 4;
        self.1[..4].copy_from_slice(&size.to_le_bytes());
        self.0.write_all(&self.1).await
    }
}

fn halves(socket: TcpStream) -> io::Result<(Reader, Writer)> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    Ok((Reader(BufReader::with_capacity(1 << 16, reader), Vec::new()), Writer(writer, Vec::new())))
}

pub async fn listen(address: &str, raft: Raft) {
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket, raft.clone()));
        }
    });
}

async fn serve(socket: TcpStream, raft: Raft) -> io::Result<()> {
    let (mut reader, mut writer) = halves(socket)?;
    match reader.receive().await? {
        Call::Vote(request) => writer.send(raft.vote(request).await.unwrap()).await,
        Call::PreVote(request) => writer.send(raft.pre_vote(request).await.unwrap()).await,
        Call::Snapshot(vote, meta, snapshot) => {
            writer.send(raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.unwrap()).await
        }
        Call::Appends => {
            let requests = stream::unfold(reader, |mut reader| async { Some((reader.receive().await.ok()?, reader)) });
            let mut results = Box::pin(raft.stream_append(requests));
            while let Some(Ok(result)) = results.next().await {
                writer.send(Answer::of(result)).await?;
            }
            Ok(())
        }
    }
}

pub struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Peer {
        Peer { address: node.addr.clone(), idle: None }
    }
}

struct Pipe {
    requests: mpsc::UnboundedSender<AppendEntriesRequest<Types>>,
    results: mpsc::UnboundedReceiver<AppendResult<Types>>,
}

pub struct Peer {
    address: String,
    idle: Option<Pipe>,
}

fn unreachable(error: io::Error) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl Peer {
    async fn open(&self, call: Call) -> io::Result<(Reader, Writer)> {
        let (reader, mut writer) = halves(TcpStream::connect(&self.address).await?)?;
        writer.send(call).await?;
        Ok((reader, writer))
    }

    async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T, Unreachable<Types>> {
        let (mut reader, _writer) = self.open(call).await.map_err(unreachable)?;
        reader.receive().await.map_err(unreachable)
    }

    async fn pipe(&mut self) -> io::Result<Pipe> {
        if let Some(pipe) = self.idle.take() {
            return Ok(pipe);
        }
        let (mut reader, mut writer) = self.open(Call::Appends).await?;
        let (requests, mut to_send) = mpsc::unbounded_channel();
        let (received, results) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(request) = to_send.recv().await
                && writer.send(request).await.is_ok()
            {}
        });
        tokio::spawn(async move {
            while let Ok(answer) = reader.receive::<Answer>().await
                && received.send(answer.result()).is_ok()
            {}
        });
        Ok(Pipe { requests, results })
    }
}

type Appended = Result<AppendResult<Types>, RPCError<Types>>;

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn append_entries(&mut self, request: AppendEntriesRequest<Types>, option: RPCOption) -> Appended {
        self.stream_append(stream::iter([request]), option).await?.next().await.unwrap()
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            self.idle = Some(self.pipe().await.map_err(unreachable)?);
            // The pipe is back in `idle` whenever nothing is in flight, so that a later stream can use it.
            let results = stream::unfold(Some((self, input.fuse(), None, 0)), |state| async {
                let (peer, mut input, busy, mut in_flight) = state?;
                let mut busy: Option<Pipe> = busy;
                loop {
                    let Some(pipe) = &mut busy else {
                        let request = input.next().await?;
                        let pipe = peer.idle.take()?;
                        pipe.requests.send(request).ok();
                        (busy, in_flight) = (Some(pipe), 1);
                        continue;
                    };
                    let result = tokio::select! {
                        biased;
                        result = pipe.results.recv() => result,
                        Some(request) = input.next() => {
                            pipe.requests.send(request).ok();
                            in_flight += 1;
                            continue;
                        }
                    };
                    return Some(match result {
                        None => (Err(unreachable(io::ErrorKind::ConnectionReset.into()).into()), None),
                        Some(Err(refusal)) => (Ok(Err(refusal)), None),
                        Some(accepted) => {
                            if in_flight == 1 {
                                peer.idle = busy.take();
                            }
                            (Ok(accepted), Some((peer, input, busy, in_flight - 1)))
                        }
                    });
                }
            });
            Ok(Box::pin(results) as BoxStream<'s, Appended>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Call::Vote(request)).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Call::PreVote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, u64>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(Call::Snapshot(vote, snapshot.meta, snapshot.snapshot)).await?)
    }
}
