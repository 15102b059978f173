"""Runs all test programs and Python modules of a tier from one queue. It needs only Cargo and Python."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()


def run_command(main: Callable[[], int]) -> None:
    """Exits with the result of `main`, or with a message if one of its commands fails."""
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as error:
        sys.exit(f"FAILED: {' '.join(map(str, error.cmd[:4]))} ... ended with status {error.returncode}")
    except KeyboardInterrupt:
        sys.exit(130)
