"""A language model that answers token by token: `mobula serve examples/chat/chat.py:Chat`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

# Imported first, so that the node is told if one of the other packages is missing.
from mobula import Actor, serve
from mobula.serving import End, HttpError, Usage, stream_error

# isort: split
import torch  # type: ignore[import-not-found,unused-ignore]
import transformers  # type: ignore[import-not-found,unused-ignore]

PROMPT_TOKENS_MAX = 512
ANSWER_TOKENS_MAX = 512


class Chat:
    def __init__(self, model: str = "google/flan-t5-small", threads: int = 1) -> None:
        """`model` is a name on Hugging Face or a folder."""
        torch.set_num_threads(threads)
        torch.set_grad_enabled(False)
        transformers.logging.disable_progress_bar()
        self.has_encoder = transformers.AutoConfig.from_pretrained(model).is_encoder_decoder
        kind = transformers.AutoModelForSeq2SeqLM if self.has_encoder else transformers.AutoModelForCausalLM
        self.model = kind.from_pretrained(model)
        self.tokenizer = transformers.AutoTokenizer.from_pretrained(model)

    def chat(
        self,
        messages: list[dict[str, str]],
        temperature: float | None = None,
        top_p: float | None = None,
        seed: int | None = None,
    ) -> Iterator[str | Usage | End]:
        """Yields the text of each token. When the client leaves, the generator is not resumed."""
        random = torch.Generator().manual_seed(torch.seed() if seed is None else seed)
        prompt = self._prompt(messages)
        yield Usage(prompt_tokens=prompt.shape[1])
        inputs, next_input = self._inputs(prompt)
        tokens: list[int] = []
        sent = 0
        while len(tokens) < ANSWER_TOKENS_MAX:
            output = self.model(**inputs, use_cache=True)
            token = sample(output.logits[0, -1], temperature, top_p, random)
            if token == self.tokenizer.eos_token_id:
                return
            tokens.append(token)
            # A character can span several tokens.
            text = self.tokenizer.decode(tokens, skip_special_tokens=True).rstrip("\ufffd")
            yield text[sent:]
            sent = len(text)
            # Its name depends on the version of transformers.
            cache = "cache" if "cache" in output else "past_key_values"
            inputs |= {next_input: torch.tensor([[token]]), cache: output[cache]}
        yield End("length")

    def _prompt(self, messages: list[dict[str, str]]) -> Any:
        has_template = bool(self.tokenizer.chat_template)
        if has_template:
            text = self.tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True)
        else:
            text = "\n".join(message["content"] for message in messages)
        prompt = self.tokenizer(text, return_tensors="pt", add_special_tokens=not has_template).input_ids
        if not 0 < prompt.shape[1] <= PROMPT_TOKENS_MAX:
            reason = f"the prompt has {prompt.shape[1]} tokens; send 1 to {PROMPT_TOKENS_MAX}"
            raise HttpError(400, reason, field="messages")
        return prompt

    def _inputs(self, prompt: Any) -> tuple[dict[str, Any], str]:
        """The inputs for the first token, and the name of the input that takes each further token."""
        if not self.has_encoder:
            return {"input_ids": prompt}, "input_ids"
        start = torch.tensor([[self.model.config.decoder_start_token_id]])
        encoded = self.model.get_encoder()(input_ids=prompt)
        return {"encoder_outputs": encoded, "decoder_input_ids": start}, "decoder_input_ids"


def sample(logits: Any, temperature: float | None, top_p: float | None, random: Any) -> int:
    """The most likely token without a temperature, and otherwise a random one."""
    if temperature is None or temperature < 1e-4:
        return int(logits.argmax())
    chances, tokens = (logits.float() / temperature).softmax(-1).sort(descending=True)
    if top_p is not None:
        chances[chances.cumsum(-1) - chances > top_p] = 0
    return int(tokens[torch.multinomial(chances, 1, generator=random)])


class ChatActor(Actor):
    """The same model as an actor with the messages of `main.rs`."""

    def __init__(self, model: str) -> None:
        self.model = Chat(model)

    def say(self, request: dict[str, Any]) -> Iterator[str]:
        sampling = {name: request[name] for name in ("temperature", "top_p", "seed")}
        try:
            items = self.model.chat(request["messages"], **sampling)
            yield from (item for item in items if isinstance(item, str))
        except HttpError as error:
            raise stream_error(error) from None


if __name__ == "__main__":
    serve(ChatActor)
