//! The frames between a node and a Python process. All numbers are little-endian.

use std::io;

use bytes::Buf;
use mobula_resources::store::{OBJECT_TIMEOUT_DEFAULT, SMALL_BYTES_MAX, Store};
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;

use crate::error::TaskError;
use crate::value::Data;

/// The version of these frames, which a process states in its `Hello`.
const VERSION: u64 = 5;
/// A node with channels has this as the id of `Setup`, and as the value in its answer to `Hello`.
pub(super) const HAS_CHANNELS: u8 = 1;
/// Kind, id, argument, number of inputs, number of references, length of the data.
const HEADER_BYTES: usize = 1 + 8 + 8 + 4 + 4 + 8;

/// What a Python process sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The argument is the version; the data of a driver is the setup of its workers.
    Hello,
    /// Defines options, given as JSON, under the id.
    Plan,
    /// Stores the data under the id.
    Put,
    /// Starts a task with the plan in the argument, and reports its end.
    Submit,
    /// Starts a supervisor with actors, as the data describes in JSON. With a plan as its input, it declares the
    /// demand of that plan for the running actor that the data names.
    Spawn,
    /// Like `Submit`, for a call to the actor that is the first input.
    Call,
    /// Forgets the inputs.
    Release,
    /// Cancels the task or kills the actor with the id. The argument is the mode.
    Cancel,
    /// Reports when the result with the id exists.
    Watch,
    /// Returns the value of the first input.
    Fetch,
    /// Publishes the first input under the name in the data, while one of the others, actors, lives.
    Name,
    /// Returns the value with the name in the data.
    Lookup,
    /// Returns nodes, tasks and store as JSON.
    Status,
    /// Text for the driver's terminal.
    Output,
    /// The result of an attempt; the argument is its run time in microseconds.
    Result,
    /// Like `Result`, for an exception.
    Raised,
    /// An attempt was not started.
    Returned,
    /// An attempt or an actor waits for other work. With the argument 1, the actor no longer does.
    Waiting,
    /// Precedes `Raised`, with the task, the error and the traceback as texts between zero bytes.
    Failure,
    /// Defines the environment that the data describes as JSON under the id, and reports when it is
    /// packed. With the argument 1, it becomes the default of this process.
    Environment,
    /// A request to another feature: its name, a zero byte and JSON. The inputs are pickled code, and
    /// the argument is an environment or 0. Releasing the id cancels it.
    Feature,
    /// From a worker, a question to its driver. From a driver, the answer.
    Ask,
    /// An attempt has begun. The data is the name of its task, and of the following ones until the next
    /// such frame.
    Began,
    /// The state of the actor. An id other than 0 names an attempt whose result waits until it is stored.
    State,
    /// The state of a key after the attempt with the id. If the lowest bit of the argument is set, its result waits
    /// likewise. The other bits are the milliseconds after which the key expires, or 0.
    KeyState,
    /// The actor has sent its last state, after `Leave`. A worker for tasks ends after its present one.
    Left,
    /// The actor has ended itself.
    Exit,
    /// Refers, under the id, to the detached actor that the data describes as JSON.
    Attach,
    /// Kills the detached actor that the data describes.
    KillDetached,
    /// Ends the present run of the actor that is the first input, as a crash.
    Crash,
    /// Refers, under the id, to all keyed actors. Their calls have the environment of the plan in the
    /// argument.
    Keys,
    /// Reports when the first input, an actor, is monitored. The result under the argument is its `Down`.
    Monitor,
    /// Refers, under the id, to the result with the index in the argument, of the task in the first input.
    Part,
    /// An operation on a topic, which `client/topics.rs` describes.
    Topic,
    /// Answers when the node drains, with the seconds that are left. The drain waits until the id is released.
    Drain,
    /// Refers, under the id, to the attached actor in this process, without keeping it alive.
    OwnActor,
    /// Offers a channel in a call to the first input, and reports when the channel must be closed. The
    /// second input is its term in milliseconds.
    Offer,
    /// Like `Call` or `Submit`, for the unanswered call of the channel that is the first input. The second input is 1
    /// if the call was sent there.
    HandOver,
    /// The channel is closed. The data has its answers, and the inputs are their plans.
    Closed,
    /// The attempt was an offer, and now stands for its channel.
    Accepted,
    /// As many calls as the id says, with the name in the data, were answered on a channel. The inputs are
    /// the microseconds since the first began and since the last ended.
    Ran,
    /// Like `Offer`, to the worker that gets the next task of the plan. The first input is the function.
    OfferForTasks,
}

/// What a node sends: kind, id, and the length of the values that follow.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Notice {
    /// The answer to a request, or a small result.
    Value,
    /// A result exists and can be fetched.
    Ready,
    /// The name of an exception class, and a message.
    Error,
    /// A pickled exception.
    Raised,
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only drivers show output"))]
    Output,
    Setup,
    Run,
    /// Its value is one byte, the mode.
    Cancel,
    /// Asks for the return of all attempts that have not started, except the one with the id.
    Recall,
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only drivers are asked"))]
    Ask,
    /// Precedes the constructor of a later run, with the last state of the actor. That may be empty.
    Resume,
    /// Asks an actor to return the calls that have not started, and to send its state after the others.
    Leave,
    /// The id is the number of the state of an actor that has been stored.
    Stored,
    /// The same for one that could not be stored.
    NotStored,
}

#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) id: u64,
    pub(crate) argument: u64,
    pub(crate) inputs: Vec<u64>,
    /// The results and actors that the data refers to.
    pub(crate) references: Vec<u64>,
    /// An error if the store had no room.
    pub(crate) data: Result<Data, TaskError>,
}

pub(crate) struct Reader {
    socket: BufReader<Receiver>,
    store: Store,
}

impl Kind {
    const ALL: [Self; 42] = [
        Self::Hello,
        Self::Plan,
        Self::Put,
        Self::Submit,
        Self::Spawn,
        Self::Call,
        Self::Release,
        Self::Cancel,
        Self::Watch,
        Self::Fetch,
        Self::Name,
        Self::Lookup,
        Self::Status,
        Self::Output,
        Self::Result,
        Self::Raised,
        Self::Returned,
        Self::Waiting,
        Self::Failure,
        Self::Environment,
        Self::Feature,
        Self::Ask,
        Self::Began,
        Self::State,
        Self::KeyState,
        Self::Left,
        Self::Exit,
        Self::Attach,
        Self::KillDetached,
        Self::Crash,
        Self::Keys,
        Self::Monitor,
        Self::Part,
        Self::Topic,
        Self::Drain,
        Self::OwnActor,
        Self::Offer,
        Self::HandOver,
        Self::Closed,
        Self::Accepted,
        Self::Ran,
        Self::OfferForTasks,
    ];
}

impl Frame {
    /// The data of a frame that is always small.
    pub(crate) fn inline(&self) -> Result<&bytes::Bytes, TaskError> {
        match &self.data {
            Ok(Data::Inline(bytes)) => Ok(bytes),
            _ => Err(TaskError::Encoding(format!("a text exceeds {SMALL_BYTES_MAX} bytes"))),
        }
    }
}

impl Reader {
    pub(crate) fn new(socket: Receiver, store: Store) -> Self {
        Self { socket: BufReader::with_capacity(SMALL_BYTES_MAX, socket), store }
    }

    /// Reads the first frame, and checks its version.
    pub(crate) async fn hello(&mut self) -> io::Result<Frame> {
        let hello = self.next().await?;
        if (hello.kind, hello.argument) != (Kind::Hello, VERSION) {
            return Err(invalid(format!(
                "the Python package uses protocol {} and the node {VERSION}: \
                 install both from the same release",
                hello.argument
            )));
        }
        Ok(hello)
    }

    /// Not cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Frame> {
        let mut header = [0; HEADER_BYTES];
        self.socket.read_exact(&mut header).await?;
        let mut header = &header[..];
        let kind = Kind::ALL.get(usize::from(header.get_u8()));
        Ok(Frame {
            kind: *kind.ok_or_else(|| invalid("a frame of an unknown kind".into()))?,
            id: header.get_u64_le(),
            argument: header.get_u64_le(),
            inputs: self.ids(header.get_u32_le()).await?,
            references: self.ids(header.get_u32_le()).await?,
            data: self.data(header.get_u64_le()).await?,
        })
    }

    async fn ids(&mut self, count: u32) -> io::Result<Vec<u64>> {
        let mut ids = Vec::new();
        for _ in 0..count {
            ids.push(self.socket.read_u64_le().await?);
        }
        Ok(ids)
    }

    /// Large data goes from the socket straight into the store.
    async fn data(&mut self, length: u64) -> io::Result<Result<Data, TaskError>> {
        if length <= SMALL_BYTES_MAX as u64 {
            let mut bytes = vec![0; length as usize];
            self.socket.read_exact(&mut bytes).await?;
            return Ok(Ok(Data::Inline(bytes.into())));
        }
        match self.store.allocate(length, OBJECT_TIMEOUT_DEFAULT).await {
            Ok(mut buffer) => {
                self.socket.read_exact(buffer.bytes_mut()).await?;
                Ok(Ok(Data::Object(self.store.enter(length, buffer.finish()))))
            }
            Err(why) => {
                let mut unwanted = (&mut self.socket).take(length);
                tokio::io::copy_buf(&mut unwanted, &mut tokio::io::sink()).await?;
                Ok(Err(why.into()))
            }
        }
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
