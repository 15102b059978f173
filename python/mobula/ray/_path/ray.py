"""What `import ray` finds under `python -m mobula.ray`. It stands for `mobula.ray`."""

import sys

from mobula.ray._alias import install

install(sys.modules[__name__])
