"""Runs all test programs and Python modules of a tier from one queue. It needs only Cargo and Python."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
