//! Finds a cluster of `mobula manifest`: from inside one of its pods, or through a forwarded port.

use std::io::Read;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula_node::NodeConfig;

/// The variable with the address of a forwarded port, for scripts and in place of `--via`.
pub(crate) const VIA_VARIABLE: &str = "MOBULA_VIA";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the invitation for the commands of this pod, which lies beside the key of its node.
pub(crate) fn invitation_file() -> Option<PathBuf> {
    NodeConfig::variable("MOBULA_SOCKET")?;
    let file = Path::new(&NodeConfig::variable("MOBULA_KEY")?).with_extension("commands");
    file.exists().then_some(file)
}

/// Asks the node of this pod where it listens.
pub(crate) fn own_node() -> Result<String, String> {
    let name = NodeConfig::variable("MOBULA_SOCKET").unwrap_or_default() + ".address";
    let ask = || {
        let mut socket = mobula_platform::sockets::connect_for_packets(name.as_bytes())?;
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let mut packet = [0; 512];
        let length = socket.read(&mut packet)?;
        Ok(String::from_utf8_lossy(&packet[..length]).into_owned())
    };
    ask().map_err(|error: std::io::Error| {
        format!(
            "the node of this pod does not answer ({error}): its log says whether it has started"
        )
    })
}

/// Returns the address of a forwarded port, once it has accepted a connection. `pod` is for the remedy.
pub(crate) fn forwarded(address: &str, pod: &str) -> Result<SocketAddr, String> {
    let whole = if address.contains(':') { address.into() } else { format!("127.0.0.1:{address}") };
    let mut found = whole.to_socket_addrs().map_err(|error| {
        format!("{address} is no forwarded port ({error}): give PORT or HOST:PORT")
    })?;
    found.find(|it| TcpStream::connect_timeout(it, ANSWER_TIMEOUT).is_ok()).ok_or_else(|| {
        format!(
            "nothing listens at {whole}: run `kubectl port-forward {pod} 7000`, or name another \
             forwarded port with --via"
        )
    })
}
