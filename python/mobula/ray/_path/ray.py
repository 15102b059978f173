"""What `import ray` finds under `python -m mobula.ray`. It replaces itself with `mobula.ray`."""

from mobula.ray._alias import install

install()
