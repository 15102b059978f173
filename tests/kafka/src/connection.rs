//! Answers the requests of one connection in their order.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use std::{mem, thread};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, ProduceRequest, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, decode_request_header_from_buffer};

use crate::{Shared, records, sasl, topics};

const REQUEST_BYTES_MAX: usize = 100 << 20;

/// These versions name one group or transaction at a time.
const VERSIONS: [(ApiKey, i16, i16); 22] = [
    (ApiKey::ApiVersions, 0, 3),
    (ApiKey::SaslHandshake, 0, 1),
    (ApiKey::SaslAuthenticate, 0, 1),
    (ApiKey::Metadata, 1, 12),
    (ApiKey::FindCoordinator, 0, 2),
    (ApiKey::CreateTopics, 2, 4),
    (ApiKey::DescribeConfigs, 1, 2),
    (ApiKey::Produce, 3, 10),
    (ApiKey::Fetch, 4, 16),
    (ApiKey::ListOffsets, 1, 6),
    (ApiKey::OffsetForLeaderEpoch, 2, 4),
    (ApiKey::InitProducerId, 0, 4),
    (ApiKey::AddPartitionsToTxn, 0, 3),
    (ApiKey::AddOffsetsToTxn, 0, 3),
    (ApiKey::TxnOffsetCommit, 0, 3),
    (ApiKey::EndTxn, 0, 3),
    (ApiKey::OffsetCommit, 2, 7),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::JoinGroup, 0, 5),
    (ApiKey::SyncGroup, 0, 3),
    (ApiKey::Heartbeat, 0, 3),
    (ApiKey::LeaveGroup, 0, 1),
];

/// An error closes the connection.
type Closing<T> = Result<T, Box<dyn Error + Send + Sync>>;

struct Exchange {
    version: i16,
    request: Bytes,
    /// It begins with room for its size, and is empty if the client expects none.
    response: Vec<u8>,
}

pub(crate) fn accept(socket: TcpStream, shared: &Shared) -> Closing<()> {
    let (client, mut state) = (socket.peer_addr()?, shared.state.lock());
    if let Some(left) = state.hardships.refusals_left.checked_sub(1) {
        state.hardships.refusals_left = left;
        return Err("the broker is starting".into());
    }
    state.connections.insert(client, socket.try_clone()?);
    drop(state);
    let result = serve(socket, shared);
    shared.state.lock().connections.remove(&client);
    result
}

fn serve(mut socket: TcpStream, shared: &Shared) -> Closing<()> {
    socket.set_nodelay(true)?;
    loop {
        let mut request = read_frame(&mut socket)?;
        let request_bytes = request.len();
        let header = decode_request_header_from_buffer(&mut request)?;
        let key = ApiKey::try_from(header.request_api_key).map_err(|()| "unknown request")?;
        let version = header.request_api_version;
        let mut exchange = Exchange { version, request, response: vec![0; 4] };
        ResponseHeader::default()
            .with_correlation_id(header.correlation_id)
            .encode(&mut exchange.response, key.response_header_version(version))?;
        exchange.handle(key, shared)?;
        if matches!(key, ApiKey::Produce | ApiKey::EndTxn | ApiKey::InitProducerId) {
            shared.changed.notify_all();
        }
        if matches!(key, ApiKey::Produce | ApiKey::Fetch) {
            throttle(request_bytes + exchange.response.len(), shared);
        }
        if let Some((size, body)) = exchange.response.split_first_chunk_mut() {
            *size = (body.len() as u32).to_be_bytes();
            socket.write_all(&exchange.response)?;
        }
    }
}

/// Delays an answer until its bytes fit the quota.
fn throttle(bytes: usize, shared: &Shared) {
    let quota = shared.state.lock().hardships.quota;
    if let Some(bytes_per_second) = quota {
        thread::sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64));
    }
}

fn read_frame(socket: &mut TcpStream) -> Closing<Bytes> {
    let mut size = [0; 4];
    socket.read_exact(&mut size)?;
    let size @ 8..=REQUEST_BYTES_MAX = u32::from_be_bytes(size) as usize else {
        return Err("this is no request".into());
    };
    let mut frame = vec![0; size];
    socket.read_exact(&mut frame)?;
    Ok(frame.into())
}

impl Exchange {
    fn handle(&mut self, key: ApiKey, shared: &Shared) -> Closing<()> {
        let mut state = shared.state.lock();
        shared.changed.wait_while(&mut state, |state| state.hardships.is_hung);
        state.end_overdue_transactions();
        match key {
            _ if state.has_ended => Err("the broker has ended".into()),
            ApiKey::ApiVersions => self.versions(),
            ApiKey::SaslHandshake => self.answer(sasl::handshake),
            ApiKey::SaslAuthenticate => self.answer(|it| state.authenticate(it)),
            ApiKey::Metadata => self.answer(|it| state.metadata(it, shared.address)),
            ApiKey::FindCoordinator => self.answer(|it| state.coordinator(it, shared.address)),
            ApiKey::CreateTopics => self.answer(|it| state.create_topics(it)),
            ApiKey::DescribeConfigs => self.answer(topics::configs),
            ApiKey::Produce => {
                let request = ProduceRequest::decode(&mut self.request, self.version)?;
                state.produce(&request).encode(&mut self.response, self.version)?;
                if request.acks == 0 {
                    self.response.clear();
                }
                Ok(())
            }
            ApiKey::Fetch => self.answer(|it| records::fetch(it, state, &shared.changed)),
            ApiKey::ListOffsets => self.answer(|it| state.list_offsets(it)),
            ApiKey::OffsetForLeaderEpoch => self.answer(|it| state.epoch_ends(it)),
            ApiKey::InitProducerId => self.answer(|it| state.init_producer(it)),
            ApiKey::AddPartitionsToTxn => self.answer(|it| state.add_partitions(it)),
            ApiKey::AddOffsetsToTxn => self.answer(|it| state.add_group(it)),
            ApiKey::TxnOffsetCommit => self.answer(|it| state.add_offsets(it)),
            ApiKey::EndTxn => {
                self.answer(|it| state.end_transaction(it))?;
                if mem::take(&mut state.hardships.loses_commit_answer) {
                    return Err("the answer is lost".into());
                }
                Ok(())
            }
            ApiKey::OffsetCommit => self.answer(|it| state.commit_offsets(it)),
            ApiKey::OffsetFetch => self.answer(|it| state.fetch_offsets(it)),
            ApiKey::JoinGroup => self.answer(|it| state.join(it)),
            ApiKey::SyncGroup => self.answer(|it| state.sync(it)),
            ApiKey::Heartbeat => self.answer(|it| state.heartbeat(it)),
            ApiKey::LeaveGroup => self.answer(|it| state.leave(it)),
            _ => Err("the request is not supported".into()),
        }
    }

    fn answer<Q: Decodable, A: Encodable>(&mut self, handle: impl FnOnce(&Q) -> A) -> Closing<()> {
        let request = Q::decode(&mut self.request, self.version)?;
        Ok(handle(&request).encode(&mut self.response, self.version)?)
    }

    fn versions(&mut self) -> Closing<()> {
        let keys = VERSIONS.map(|(key, min, max)| {
            ApiVersion::default()
                .with_api_key(key as i16)
                .with_min_version(min)
                .with_max_version(max)
        });
        let mut response = ApiVersionsResponse::default().with_api_keys(keys.into());
        if self.version > 3 {
            (response.error_code, self.version) = (ResponseError::UnsupportedVersion.code(), 0);
        }
        Ok(response.encode(&mut self.response, self.version)?)
    }
}
