//! Erlang's distribution: two virtual machines, in clear text or with TLS, without a daemon that maps ports.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use rivals_harness::{Outcome, Sample, name};

use super::Who;
use super::bench::Scale;
use super::process::{Role, Started, Turn};
use crate::sides::erlang::Erlang;

const COOKIE: &str = "rivals";
/// With the default buffer of its sockets, TLS moves large messages at a seventh of the speed.
const SOCKET_OPTIONS: &str = "[{buffer,1048576}]";

pub(super) fn measure(erlang: &Erlang, turn: Turn) -> Outcome<Vec<Sample>> {
    // The client looks for the server where it listens itself, if it did.
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
    let uses_tls = turn.who == Who::ErlangTls;
    if uses_tls {
        let mut prepare = Command::new("erl");
        prepare.current_dir(erlang.folder()).args(["-noshell", "-s", "wire", "prepare_tls"]);
        if !prepare.status()?.success() {
            return Err("Erlang could not make certificates: install its applications `ssl` and `public_key`".into());
        }
    }
    let erl = |node: &str| {
        let mut command = Command::new("erl");
        command.current_dir(erlang.folder()).stderr(Stdio::inherit());
        command.args(["-noshell", "-name", node, "-setcookie", COOKIE]);
        command.args(["-start_epmd", "false", "-erl_epmd_port", &port]);
        command.args(["-kernel", "inet_dist_listen_options", SOCKET_OPTIONS]);
        command.args(["-kernel", "inet_dist_connect_options", SOCKET_OPTIONS]);
        if uses_tls {
            command.args(["-proto_dist", "inet_tls", "-ssl_dist_optfile"]);
            command.arg(erlang.folder().join("tls.conf"));
        }
        command
    };
    let mut server = erl("server@127.0.0.1");
    server.args(["-kernel", "inet_dist_use_interface", "{127,0,0,1}", "-s", "wire", "serve"]);
    let mut serving = Started::start(server, Role::Serve, turn.bench)?;
    serving.said()?;
    let mut client = erl("client@127.0.0.1");
    client.args(["-dist_listen", "false", "-s", "wire", "main", "-extra", &name(turn.bench)]);
    let Scale { calls, casts, calls_each, bulk, subscribers, published, refs, .. } = turn.scale();
    let numbers = [calls, casts, calls_each, bulk, subscribers, published];
    client.args(numbers.iter().chain(refs).map(u64::to_string));
    let samples = Started::start(client, Role::Measure, turn.bench)?.samples()?;
    serving.end()?;
    Ok(samples)
}
