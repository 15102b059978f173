"""The one rule for a process whose CUDA context is poisoned.

After a sticky error, such as a device-side assert, every later call of CUDA in that process fails. So
wherever a feature catches an exception of the user's code and goes on, it first calls `end_if_poisoned`.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress

from .errors import RemoteTraceback

# The sticky errors, in the words of CUDA's runtime and by the names that its driver has for them.
STICKY = re.compile(
    r"device-side assert|illegal memory access|illegal instruction|misaligned address"
    r"|unspecified launch failure|launch timed out|uncorrectable (ECC|NVLink) error"
    r"|CUDA_ERROR_(ASSERT|ILLEGAL_|MISALIGNED_|LAUNCH_FAILED|LAUNCH_TIMEOUT|ECC_UNCORRECTABLE)"
)
# No library raises these for CUDA, but they may quote a request.
QUOTING = (LookupError, OSError, TypeError, ValueError)
# The exceptions of these packages are answers, such as a 404, and only what has caused them is suspect.
ANSWERING = ("mobula", "fastapi", "starlette")
CAUSES_MAX = 16


def end_if_poisoned(error: BaseException) -> None:
    """Ends this process as a crash does, unless CUDA still works after this exception."""
    if cause := _poison(error):
        ending = RuntimeError(f"the CUDA context is poisoned, so this process ends: {cause}")
        ending.__cause__ = error
        try:
            sys.excepthook(RuntimeError, ending, None)
            sys.stderr.flush()
        finally:
            os._exit(1)


def is_poisoned(error: BaseException) -> bool:
    return bool(_poison(error))


def _poison(error: BaseException) -> str:
    """Returns what shows that the context is poisoned, or an empty text."""
    chain = [error]
    while (cause := chain[-1].__cause__ or chain[-1].__context__) is not None and len(chain) < CAUSES_MAX:
        chain.append(cause)
    suspects = [it for it in chain if str(type(it).__module__).partition(".")[0] not in ANSWERING]
    if not suspects:
        return ""
    # Asking neither imports PyTorch nor starts CUDA. It fails while another thread imports PyTorch.
    with suppress(KeyError, AttributeError):
        if sys.modules["torch.cuda"].is_initialized():
            return _failure_of_pytorch()
    # Without PyTorch, a process with a GPU goes by the text, unless the error is that of another process.
    is_remote = any(isinstance(it, RemoteTraceback) for it in chain)
    return _sticky_error(suspects) if os.environ.get("MOBULA_GPUS") and not is_remote else ""


def _sticky_error(errors: list[BaseException]) -> str:
    for error in errors:
        with suppress(Exception):
            text = "" if isinstance(error, QUOTING) else str(error)
            if "cuda" in text.lower() and STICKY.search(text):
                return text.strip().splitlines()[0]
    return ""


def _failure_of_pytorch() -> str:
    try:
        sys.modules["torch.cuda"].synchronize()
    except Exception as error:
        # It also fails while another thread captures a graph, and that passes.
        if isinstance(error, RuntimeError) and not re.search("captur|out of memory", str(error)):
            return str(error).partition("\n")[0] or "CUDA fails"
    return ""
