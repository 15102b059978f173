//! The routes of a model server that are for administration.

use mobula::cluster::{Rights, Verb};
use mobula::serve::{Http, ServerCommand, Service};
use mobula::testing::{Cluster, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_member_with_the_right_to_start_reaches_them_through_a_listener_of_its_own() {
    if !test_support::has_python() {
        return;
    }
    let (cluster, folder) = (Cluster::new(), tempfile::tempdir().unwrap());
    let host = cluster.member().start().await.unwrap();
    let words = ["python3", "-m", "http.server", "{port}", "--bind=127.0.0.1", "--directory"];
    let server = ServerCommand::model(words.into_iter().chain(folder.path().to_str()));
    let _model = Service::new("model", server.health_path("/").spec()).start(&host).await.unwrap();

    // The server itself has no such routes, and answers 404.
    for (further, expected) in [(Verb::Locate, "403"), (Verb::Start, "404")] {
        let member = cluster.member_with_rights(Rights::of([Verb::Message, Verb::Find, further]));
        let member = member.visitor().join(host.addresses()).start().await.unwrap();
        let found = eventually(async || Service::find(&member, "model").await).await;
        let listener = Http::new().proxy("/", &found).listen("127.0.0.1:0").start().await.unwrap();
        let status = async |path: &str| {
            let mut stream = TcpStream::connect(listener.address()).await.unwrap();
            let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response.split(' ').nth(1).unwrap().to_owned()
        };
        assert_eq!(status("/v1/models").await, "404");
        assert_eq!(status("/slots/0?action=erase").await, expected);
    }
}
