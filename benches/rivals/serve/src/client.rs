//! A connection that posts JSON.

use std::net::SocketAddr;

use rivals_harness::Outcome;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub async fn open(address: SocketAddr) -> Outcome<Self> {
        Ok(Self(BufReader::new(TcpStream::connect(address).await?)))
    }

    /// Each of `headers` ends with a line break.
    pub async fn send(&mut self, path: &str, headers: &str, body: &str) -> Outcome<()> {
        let head = "HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
        let length = body.len();
        let request =
            format!("POST {path} {head}\r\n{headers}content-length: {length}\r\n\r\n{body}");
        Ok(self.0.write_all(request.as_bytes()).await?)
    }

    /// Returns the status and the body of the response.
    pub async fn post(&mut self, path: &str, headers: &str, body: &str) -> Outcome<(u16, String)> {
        self.send(path, headers, body).await?;
        match self.head().await? {
            (status, Some(length)) => Ok((status, String::from_utf8(self.read(length).await?)?)),
            (status, None) => Ok((status, self.remaining_chunks().await?)),
        }
    }

    /// Returns the first chunk of a response of events, as soon as it has come.
    pub async fn open_stream(&mut self, path: &str, body: &str) -> Outcome<String> {
        self.send(path, "", body).await?;
        match self.head().await? {
            (200, None) => Ok(String::from_utf8(self.chunk().await?)?),
            (status, _) => Err(format!("{path} answers {status} and no stream").into()),
        }
    }

    pub async fn remaining_chunks(&mut self) -> Outcome<String> {
        let mut body = Vec::new();
        while let chunk @ [_, ..] = self.chunk().await?.as_slice() {
            body.extend(chunk);
        }
        Ok(String::from_utf8(body)?)
    }

    /// Returns the status, and the length of the body unless it comes in chunks.
    async fn head(&mut self) -> Outcome<(u16, Option<usize>)> {
        let mut head = String::new();
        while self.0.read_line(&mut head).await? > 2 {}
        head.make_ascii_lowercase();
        let status = head.get(9..12).ok_or("the connection was closed")?.parse()?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        Ok((status, length.map(str::parse).transpose()?))
    }

    /// The last chunk is empty.
    async fn chunk(&mut self) -> Outcome<Vec<u8>> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let length = usize::from_str_radix(line.trim(), 16).map_err(|_| "the body broke off")?;
        let chunk = self.read(length).await?;
        self.read("\r\n".len()).await?;
        Ok(chunk)
    }

    async fn read(&mut self, length: usize) -> Outcome<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).await?;
        Ok(bytes)
    }
}
