"""Decodes sound and video with PyAV."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

from .arrays import ARRAY_KEY
from .rows import RowWise
from .tables import pa

try:
    import av
    import numpy
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "audio and video need PyAV: run `pip install av numpy`", name=error.name
    ) from None

# Playlists, which could name other files or addresses, are not among these.
FORMATS = "aac,aiff,amr,asf,avi,flac,flv,matroska,mov,mp3,mpeg,mpegts,ogg,wav"
# Before version 19, PyAV refuses a file with a tag that is not UTF-8. Since then, it has no such option.
LENIENT_TAGS: dict[str, Any] = (
    {"metadata_errors": "replace"} if int(av.__version__.split(".")[0]) < 19 else {}
)
# Times in files are rounded.
TOLERANCE_S = 1e-6


def audio(rate: int, bytes_max: int) -> RowWise:
    def decode(row: dict[str, Any]) -> dict[str, Any]:
        parts, size = [numpy.empty(0, "float32")], 0
        for part in _samples(row["bytes"], rate):
            size = _checked(size + part.nbytes, bytes_max, "lower `rate`")
            parts.append(part)
        return {"path": row["path"], "samples": numpy.concatenate(parts)}

    return RowWise("map_rows", decode, pa.schema({"path": pa.string(), "samples": pa.list_(pa.float32())}))


def video(every: float, size: tuple[int, int] | None, bytes_max: int) -> RowWise:
    def decode(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
        total = 0
        for number, frame in enumerate(_frames(row["bytes"], every)):
            pixels = _pixels(frame, size)
            total = _checked(total + pixels.nbytes, bytes_max, "set `size`, or raise `every`")
            height, width, _ = pixels.shape
            yield dict(
                path=row["path"], seconds=number * every, width=width, height=height, pixels=pixels.tobytes()
            )

    types = {"path": pa.string(), "seconds": pa.float64(), "width": pa.int32(), "height": pa.int32()}
    shape = {ARRAY_KEY: f"uint8 {size[1]} {size[0]} 3"} if size else None
    schema = pa.schema(types).append(pa.field("pixels", pa.large_binary(), metadata=shape))
    return RowWise("flat_map", decode, schema)


def _open(file: bytes) -> Any:
    return av.open(io.BytesIO(file), options={"format_whitelist": FORMATS}, **LENIENT_TAGS)


def _samples(file: bytes, rate: int) -> Iterator[Any]:
    """The channels are averaged here, because FFmpeg mixes floats to a sum that can exceed 1."""
    with _open(file) as container:
        if not container.streams.audio:
            raise ValueError("the file has no sound")
        resampler = av.AudioResampler(format="fltp", rate=rate)
        for frame in container.decode(audio=0):
            yield from (part.to_ndarray().mean(axis=0) for part in resampler.resample(frame))
        yield from (part.to_ndarray().mean(axis=0) for part in resampler.resample(None))


def _frames(file: bytes, every: float) -> Iterator[Any]:
    """Yields the frame that shows at the start of each interval."""
    with _open(file) as container:
        if not container.streams.video:
            raise ValueError("the file has no video")
        step = 1 / float(container.streams.video[0].guessed_rate or 25)
        shown, taken, origin, seconds = None, 0, None, -step
        for frame in container.decode(video=0):
            origin = frame.time if origin is None else origin
            seconds = seconds + step if frame.time is None else frame.time - origin
            while shown is not None and taken * every < seconds - TOLERANCE_S:
                taken += 1
                yield shown
            shown = frame
        while shown is not None and taken * every < seconds + step - TOLERANCE_S:
            taken += 1
            yield shown


def _pixels(frame: Any, size: tuple[int, int] | None) -> Any:
    """Phones store an upright video on its side."""
    turns = round(getattr(frame, "rotation", 0) / 90)
    width, height = (size[::-1] if turns % 2 else size) if size else (frame.width, frame.height)
    return numpy.rot90(frame.to_ndarray(width=width, height=height, format="rgb24"), turns)


def _checked(size: int, bytes_max: int, remedy: str) -> int:
    if size > bytes_max:
        raise ValueError(f"it has more than {bytes_max >> 20} MiB when decoded; raise `memory`, or {remedy}")
    return size
