//! `nats-server` between a publisher and one connection that holds all subscriptions.
//!
//! The subscribing side only counts bytes, so this is what the server can do at best.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rivals_harness::{Outcome, Sample};

use super::bench::{Bench, SMALL_BYTES, Scale, deliveries};

/// The byte of which messages consist, and which the protocol does not use.
const FILLING: u8 = 7;
/// The messages that may be on their way. With many more, the server would close a slow connection.
const WINDOW: u64 = 20;
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn measure(bench: Bench, scale: &Scale) -> Outcome<Vec<Sample>> {
    if bench != Bench::TopicFanOut {
        return Ok(Vec::new());
    }
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let mut command = Command::new("nats-server");
    command.args(["--addr", "127.0.0.1", "--port", &port.to_string()]).stderr(Stdio::null());
    let mut server = match command.spawn() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            eprintln!("nats-server is not installed, and is left out");
            return Ok(Vec::new());
        }
        server => server?,
    };
    let time = fan_out(port, scale);
    server.kill()?;
    server.wait()?;
    Ok(vec![deliveries(scale, time?)])
}

fn fan_out(port: u16, scale: &Scale) -> Outcome<Duration> {
    let subscriptions =
        String::from_iter((0..scale.subscribers).map(|id| format!("SUB news {id}\r\n")));
    let (mut publisher, mut subscribers) = (connect(port, "")?, connect(port, &subscriptions)?);
    let head = format!("PUB news {SMALL_BYTES}\r\n");
    let message = [head.as_bytes(), &[FILLING; SMALL_BYTES], b"\r\n"].concat();
    let mut round = |messages: u64| {
        let (clock, mut buffer) = (Instant::now(), vec![0; 256 << 10]);
        let (mut published, mut bytes) = (0, 0);
        let bytes_each = scale.subscribers * SMALL_BYTES as u64;
        while bytes < messages * bytes_each {
            while published < messages.min(bytes / bytes_each + WINDOW) {
                publisher.write_all(&message)?;
                published += 1;
            }
            match subscribers.read(&mut buffer)? {
                0 => return Err("the server has closed the connection".into()),
                read => bytes += buffer[..read].iter().filter(|it| **it == FILLING).count() as u64,
            }
        }
        Outcome::Ok(clock.elapsed())
    };
    round(scale.published / 10)?;
    round(scale.published)
}

/// Returns once the server has handled `commands`.
fn connect(port: u16, commands: &str) -> Outcome<TcpStream> {
    let began = Instant::now();
    let mut stream = loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Err(_) if began.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(10)),
            stream => break stream?,
        }
    };
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "CONNECT {{\"verbose\":false}}\r\n{commands}PING\r\n")?;
    let (mut answers, mut byte) = (Vec::new(), [0]);
    while !answers.ends_with(b"PONG\r\n") {
        stream.read_exact(&mut byte)?;
        answers.extend(byte);
    }
    Ok(stream)
}
