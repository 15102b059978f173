"""Text about values that is safe to send, whatever the values are."""

from __future__ import annotations

SHOWN_LENGTH_MAX = 120
# A longer text keeps its end: in a traceback that is the exception.
TEXT_LENGTH_MAX = 256 << 10


def readable(text: str) -> str:
    """The text, with escapes for what is not valid Unicode, and not longer than a frame may be."""
    if len(text) > TEXT_LENGTH_MAX:
        text = "… " + text[-TEXT_LENGTH_MAX:]
    return text.encode("utf-8", "backslashreplace").decode()


def printable(text: str) -> str:
    """The text, with escapes for what could send commands to a terminal."""
    return "".join(it if it.isprintable() else repr(it)[1:-1] for it in text)


def shown(value: object) -> str:
    """A value in a message for people: on one line, and not long."""
    try:
        text = " ".join(readable(repr(value)).split())
    except Exception:
        # Of an object that is not whole, or of a number with too many digits.
        return f"one without a text, of type {type(value).__qualname__}"
    return text if len(text) <= SHOWN_LENGTH_MAX else f"{text[: SHOWN_LENGTH_MAX - 2]} …"
