//! What tests can lack, as arguments of [`skip`](fn@crate::skip).
//!
//! The summary of a run groups skips by these texts, so tests in Python use the same ones.

/// Python's client for Kafka.
pub const CONFLUENT_KAFKA: &str = "confluent-kafka (pip install confluent-kafka)";
/// The program that decodes sound and video.
pub const FFMPEG: &str = "ffmpeg (apt install ffmpeg)";
/// The name of a model for sentence embeddings.
pub const MODEL: &str = "an embedding model (export MOBULA_TEST_MODEL=all-MiniLM-L6-v2)";
/// A server that imitates S3.
pub const MOTO: &str = "moto (pip install flask flask-cors 'moto[s3]')";
/// The programs `unshare` and `ip`, and a kernel that lets this user create namespaces.
pub const NAMESPACES: &str = "namespaces (apt install iproute2, and permit unshare)";
/// The server of NATS.
pub const NATS: &str = "nats-server (apt install nats-server)";
/// The Python package that runs models.
pub const ONNXRUNTIME: &str = "onnxruntime (pip install onnxruntime)";
/// A hard limit that allows thousands of sockets.
pub const OPEN_FILES: &str = "4096 open files (ulimit -Hn 4096)";
/// A pooler of connections to PostgreSQL.
pub const PGBOUNCER: &str = "PgBouncer (apt install pgbouncer)";
/// The programs of a PostgreSQL server.
pub const POSTGRES: &str = "PostgreSQL (apt install postgresql)";
/// Arrow for Python.
pub const PYARROW: &str = "pyarrow (pip install pyarrow)";
/// The program `python3`, with its module `venv`.
pub const PYTHON: &str = "Python (apt install python3-venv)";
