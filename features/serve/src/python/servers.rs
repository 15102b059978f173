//! The commands of the replicas that are servers: uvicorn, and the servers of models.

use std::ops::RangeInclusive;

use mobula_actors::Fault;

use super::settings::{Interface, Settings};
use crate::sidecar::ServerCommand;
use crate::sidecar::process::ASGI_HEALTH_PATH;

/// The flags with which llama.cpp, vLLM and SGLang are told how many requests to run at a time.
const SLOT_FLAGS: [&str; 4] = ["-np", "--parallel", "--max-num-seqs", "--max-running-requests"];
/// The slots of `llama-server` without such a flag.
const LLAMA_SLOTS: u16 = 4;
/// vLLM's own default on GPUs such as the H100, and on smaller ones.
const VLLM_LARGE_SLOTS: u16 = 1_024;
const VLLM_SMALL_SLOTS: u16 = 256;
/// Other servers batch as many requests as their memory allows.
const BATCHING_SLOTS: u16 = 64;
const SLOTS_MAX: u16 = 1_024;

/// Returns the arguments and the settings of the Python process that serves an ASGI application.
pub(crate) fn asgi(settings: &Settings) -> ServerCommand {
    let scheme = if settings.has_tls() { "https" } else { "http" };
    let command = ServerCommand::new(["{socket}", scheme]);
    command.health_path(ASGI_HEALTH_PATH).health_timeout(settings.health_timeout(Interface::Asgi))
}

pub(crate) fn model(words: &[String], settings: &Settings) -> Result<ServerCommand, Fault> {
    let command =
        ServerCommand::model(words).health_timeout(settings.health_timeout(Interface::Model));
    let command = settings.health_path.iter().fold(command, ServerCommand::health_path);
    command.check().map(|()| command)
}

/// Returns how many requests a model server runs at a time. Further requests should wait in our queue, from
/// which they can go to another replica.
///
/// The GPU of vLLM is not known yet. A pool that scales gets the smaller number, since it grows only when its
/// slots fill up.
pub(crate) fn slots(words: &[String], replicas: &RangeInclusive<usize>) -> u16 {
    let words = Vec::from_iter(words.iter().flat_map(|word| word.splitn(2, '=')));
    let flagged =
        words.windows(2).rfind(|pair| SLOT_FLAGS.contains(&pair[0].replace('_', "-").as_str()));
    let is_llama = words.first().is_some_and(|program| program.ends_with("llama-server"));
    let given = flagged.and_then(|pair| pair[1].parse().ok()).filter(|&slots| slots > 0);
    let is_vllm = words.iter().any(|word| word.ends_with("vllm") || word.starts_with("vllm."));
    let default = match (is_llama, is_vllm) {
        (true, _) => LLAMA_SLOTS,
        (_, true) if replicas.start().max(&1) < replicas.end() => VLLM_SMALL_SLOTS,
        (_, true) => VLLM_LARGE_SLOTS,
        _ => BATCHING_SLOTS,
    };
    given.unwrap_or(default).min(SLOTS_MAX)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_slots_of_a_server_are_read_from_its_command() {
        let slots = |command: &str| {
            super::slots(&Vec::from_iter(command.split(' ').map(String::from)), &(1..=1))
        };
        assert_eq!(slots("llama-server -np 2 -m smol.gguf"), 2);
        assert_eq!(slots("bin/llama-server --parallel -1"), 4);
        assert_eq!(slots("vllm serve smol --max_num_seqs=128"), 128);
        assert_eq!(slots("vllm serve smol"), 1_024);
        assert_eq!(super::slots(&["vllm".into()], &(1..=4)), 256);
        assert_eq!(slots("python -m sglang.launch_server"), 64);
    }
}
