"""The one rule for a process whose CUDA context is poisoned.

After a sticky error, such as a device-side assert, every later call of CUDA in that process fails. So
wherever a feature catches an exception of the user's code and goes on, it first calls `end_if_poisoned`.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress

from .errors import MobulaError

# The sticky errors, in the words of CUDA's runtime and by the names that its driver has for them.
STICKY = re.compile(
    r"device-side assert|illegal memory access|illegal instruction|misaligned address"
    r"|unspecified launch failure|launch timed out|uncorrectable (ECC|NVLink) error"
    r"|CUDA_ERROR_(ASSERT|ILLEGAL_|MISALIGNED_|LAUNCH_FAILED|LAUNCH_TIMEOUT|ECC_UNCORRECTABLE)"
)
# No library raises these for CUDA, but they may quote a request, or the error of another process.
QUOTING = (LookupError, MobulaError, OSError, TypeError, ValueError)
CAUSES_MAX = 16


def end_if_poisoned(error: BaseException) -> None:
    """Ends this process as a crash does, unless CUDA still works after this exception."""
    if cause := _sticky_error(error) or _failure_of_pytorch():
        ending = RuntimeError(f"the CUDA context is poisoned, so this process ends: {cause}")
        ending.__cause__ = error
        try:
            sys.excepthook(RuntimeError, ending, None)
            sys.stderr.flush()
        finally:
            os._exit(1)


def is_poisoned(error: BaseException) -> bool:
    return bool(_sticky_error(error) or _failure_of_pytorch())


def _sticky_error(error: BaseException | None) -> str:
    """Only a process that was granted a GPU goes by the text of an error."""
    for _ in range(CAUSES_MAX if os.environ.get("MOBULA_GPUS") else 0):
        if error is None:
            break
        with suppress(Exception):
            text = "" if isinstance(error, QUOTING) else str(error)
            if "cuda" in text.lower() and STICKY.search(text):
                return text.strip().splitlines()[0]
        error = error.__cause__ or error.__context__
    return ""


def _failure_of_pytorch() -> str:
    """Asking neither imports PyTorch nor starts CUDA."""
    cuda = sys.modules.get("torch.cuda")
    try:
        if cuda is not None and cuda.is_initialized():
            cuda.synchronize()
    except Exception as error:
        # It also fails while another thread imports PyTorch or captures a graph, and that passes.
        if isinstance(error, RuntimeError) and not re.search("captur|out of memory", str(error)):
            return str(error).partition("\n")[0] or "CUDA fails"
    return ""
