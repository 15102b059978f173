"""The functions of `experimental.internal_kv`. One detached actor keeps the values of a cluster."""

from __future__ import annotations

from typing import Any

from ._actor_table import OWN_PREFIX
from ._objects import get
from .actor import ActorClass

Text = str | bytes


def _internal_kv_get(key: Text, *, namespace: Text | None = None) -> Any:
    return _call("get", namespace, key)


def _internal_kv_exists(key: Text, *, namespace: Text | None = None) -> bool:
    return _internal_kv_get(key, namespace=namespace) is not None


def _internal_kv_put(key: Text, value: Text, overwrite: bool = True, *, namespace: Text | None = None) -> Any:
    """Returns whether the key existed."""
    return _call("put", namespace, key, _encoded(value), overwrite)


def _internal_kv_del(key: Text, *, del_by_prefix: bool = False, namespace: Text | None = None) -> Any:
    """Returns how many keys it has deleted."""
    return _call("delete", namespace, key, del_by_prefix)


def _internal_kv_list(prefix: Text, *, namespace: Text | None = None) -> Any:
    return _call("keys", namespace, prefix)


class KeyValues:
    def __init__(self) -> None:
        self.values: dict[tuple[bytes, bytes], bytes] = {}

    def get(self, namespace: bytes, key: bytes) -> bytes | None:
        return self.values.get((namespace, key))

    def put(self, namespace: bytes, key: bytes, value: bytes, overwrite: bool) -> bool:
        existed = (namespace, key) in self.values
        if overwrite or not existed:
            self.values[namespace, key] = value
        return existed

    def keys(self, namespace: bytes, prefix: bytes) -> list[bytes]:
        return [key for space, key in self.values if space == namespace and key.startswith(prefix)]

    def delete(self, namespace: bytes, key: bytes, is_prefix: bool) -> int:
        keys = self.keys(namespace, key) if is_prefix else [key]
        return sum(self.values.pop((namespace, it), None) is not None for it in keys)


KeyValues.__name__ = f"{OWN_PREFIX}KeyValues"
_OPTIONS = {"name": "internal_kv", "namespace": "mobula.ray", "lifetime": "detached", "get_if_exists": True}
_keeper = ActorClass(KeyValues, {**_OPTIONS, "num_cpus": 0, "scheduling_strategy": "DEFAULT"})


def _call(method: str, namespace: Text | None, key: Text, *more: Any) -> Any:
    return get(getattr(_keeper.remote(), method).remote(_encoded(namespace or b""), _encoded(key), *more))


def _encoded(text: Text) -> bytes:
    return text.encode() if isinstance(text, str) else bytes(text)
