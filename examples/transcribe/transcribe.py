"""Transcribes a folder of speech with Whisper: transcribe.py CALLS TEXTS.

It needs the packages av, torch and transformers. A second run transcribes only the files that are new.
"""

import os
import sys
from typing import Any

import mobula

MODEL = "openai/whisper-tiny"
RATE = 16_000
# Whisper listens to so many samples at a time.
WINDOW = 30 * RATE


class Whisper:
    def __init__(self) -> None:
        from transformers import AutoProcessor, WhisperForConditionalGeneration

        self.processor = AutoProcessor.from_pretrained(MODEL)
        self.model = WhisperForConditionalGeneration.from_pretrained(MODEL)

    def __call__(self, clips: Any) -> dict[str, Any]:
        texts = [self.transcribe(clip.values.to_numpy()) for clip in clips["samples"]]
        return {"path": clips["path"], "text": texts}

    def transcribe(self, samples: Any) -> str:
        words = []
        for start in range(0, len(samples), WINDOW):
            heard = self.processor(samples[start : start + WINDOW], sampling_rate=RATE, return_tensors="pt")
            words += self.processor.batch_decode(self.model.generate(**heard), skip_special_tokens=True)
        return "".join(words).strip()


def main(calls: str, folder: str) -> None:
    os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")
    clips = mobula.read_audio(calls, rate=RATE)
    texts = clips.ask(Whisper, replicas=(1, 2), rows=4).filter(lambda row: row["text"])
    print(texts.write_parquet(folder, append=True))
    print(mobula.read_parquet(folder).head())


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
