//! `s3://` paths, against `moto` on loopback.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use mobula_data::Pipeline;
use mobula_node::Node;

use crate::support::{Folder, Killed, fail_on, has, inflate, numbers};

const SERVER: &str = "
import http.client, sys
from moto.server import ThreadedMotoServer
server = ThreadedMotoServer('127.0.0.1', 0, verbose=False)
server.start()
port = server.get_host_and_port()[1]
connection = http.client.HTTPConnection('127.0.0.1', port)
connection.request('PUT', '/shop')
assert connection.getresponse().status == 200
print(port, flush=True)
sys.stdin.read()
";

fn start_moto() -> (Killed, String) {
    let mut python = Command::new("python3");
    python.args(["-c", SERVER]).env("AWS_EC2_METADATA_DISABLED", "true");
    let mut server = Killed(
        python.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap(),
    );
    let port = BufReader::new(server.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (server, format!("http://127.0.0.1:{port}"))
}

#[tokio::test]
async fn a_job_writes_to_a_bucket_and_another_reads_from_it() {
    if !has(
        "python3",
        &["-c", "import flask_cors, importlib.util as it; assert it.find_spec('moto')"],
    ) {
        return;
    }
    let ((_server, endpoint), node, folder) = (start_moto(), Node::local(), Folder::new());
    let options = [
        ("aws_endpoint_url_s3", &*endpoint),
        ("endpoint", &endpoint),
        ("allow_http", "true"),
        ("access_key_id", "a"),
        ("secret_access_key", "b"),
    ];
    let in_moto = |pipeline| {
        options.iter().fold(pipeline, |it: Pipeline, (name, value)| it.s3_option(*name, *value))
    };
    // Each piece is large enough to be uploaded in parts.
    let rows =
        || in_moto(numbers(0..200).map(fail_on(|id| id == 9)).map(inflate(90_000)).piece_rows(100));
    for pieces_written in [2, 0] {
        let report = rows().write_parquet("s3://shop/May 2024/").run(&node).await.unwrap();
        assert_eq!((report.rows, report.bad_rows, report.pieces_written), (199, 1, pieces_written));
    }
    folder.assert_refused(in_moto(Pipeline::csv("s3://shop/June")), "no file matches").await;
    folder.run(in_moto(Pipeline::parquet("s3://shop/May 2024/*.parquet"))).await.unwrap();
    folder.assert_ids((0..200).filter(|id| *id != 9)).await;
    let bad = Folder::new();
    bad.run(in_moto(Pipeline::json_lines("s3://shop/**/*.jsonl"))).await.unwrap();
    assert_eq!(bad.lines().await, ["batch 1|9 is unlucky|10|1 (map)|id=9"]);
}
