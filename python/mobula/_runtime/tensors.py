"""Pickles PyTorch's CPU tensors as buffers, so that they go through shared memory as arrays do.

Parameters, modules and sparse tensors consist of such tensors. Only a process that sends or receives one
imports this module.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from itertools import pairwise
from pickle import PickleBuffer
from typing import Any, NamedTuple

import torch

from .copy_on_write import map_private, view_at

# A view that skips more of its memory than this, such as a column, is sent as a compact copy.
SPAN_PER_DATA_MAX = 2


class Span(NamedTuple):
    """A range of addresses."""

    start: int
    end: int


class Tensors:
    """The tensors of one value. Tensors that use the same memory do so again when they arrive."""

    def __init__(self, whole: Collection[Span] = ()) -> None:
        #: The storages that are sent whole. Of the others, each tensor takes only its own part.
        self.whole = whole
        #: The parts of each storage that tensors use.
        self.used: dict[Span, list[Span]] = defaultdict(list)
        self.blocks: dict[Span, _Block] = {}
        self.compacted: dict[tuple[Any, ...], Any] = {}

    def reduce(self, tensor: Any) -> Any:
        """Returns the result of `__reduce__`, or `NotImplemented` to leave the tensor to PyTorch."""
        if not _is_plain(tensor):
            return NotImplemented
        data = tensor.detach().resolve_conj().resolve_neg()
        storage, span = _storage_span(data), _span(data)
        # A sharded model frees the storages of tensors that keep their shape.
        if not storage.start or span.end > storage.end:
            return NotImplemented
        if storage in self.whole:
            span = storage
        elif span.end - span.start > SPAN_PER_DATA_MAX * data.numel() * data.element_size():
            data = self._compact(data, storage, span)
            span = _span(data)
        elif span not in self.blocks:
            self.used[storage].append(span)
        block = self.blocks.setdefault(span, _Block(span, data))
        offset = (data.data_ptr() - span.start) // data.element_size()
        dtype, layout = str(data.dtype).removeprefix("torch."), (offset, tuple(data.shape), data.stride())
        return _tensor, (block, dtype, layout, tensor.requires_grad, vars(tensor))

    def joined(self) -> Tensors | None:
        """If tensors that overlap were sent apart, returns what pickles the value again without that."""
        whole = {storage for storage, spans in self.used.items() if _overlap(spans)}
        return Tensors(whole) if whole else None

    def _compact(self, data: Any, storage: Span, span: Span) -> Any:
        key = span, data.dtype, data.shape, data.stride()
        if key not in self.compacted:
            self.used[storage].append(span)
            self.compacted[key] = data.clone()
        return self.compacted[key]


class _Block:
    """Memory of a tensor, which arrives as a storage."""

    def __init__(self, span: Span, tensor: Any) -> None:
        self.span, self.tensor = span, tensor

    def __reduce__(self) -> tuple[Any, ...]:
        start, end = self.span
        return _storage, (PickleBuffer(view_at(start, end - start, owner=self.tensor)),)


def _is_plain(tensor: Any) -> bool:
    """Whether it is nothing but numbers in main memory."""
    return bool(
        tensor.device.type == "cpu"
        and tensor.layout == torch.strided
        and not (tensor.is_quantized or tensor.is_nested or any(getattr(tensor, "names", ())))
        and tensor.numel()
    )


def _span(tensor: Any) -> Span:
    last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride()))
    return Span(tensor.data_ptr(), tensor.data_ptr() + (last + 1) * tensor.element_size())


def _storage_span(tensor: Any) -> Span:
    storage = _storage_of(tensor)
    return Span(storage.data_ptr(), storage.data_ptr() + storage.nbytes())


def _storage_of(tensor: Any) -> Any:
    # PyTorch 1 has only the second way, and PyTorch 2 warns about it.
    return tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()


def _overlap(spans: list[Span]) -> bool:
    ordered = sorted(spans)
    return any(first.end > second.start for first, second in pairwise(ordered))


def _storage(data: memoryview | bytearray) -> Any:
    """Returns a storage that can be written, because PyTorch has no read-only tensors."""
    mapped = map_private(data)
    if mapped is not None:
        return _storage_of(torch.frombuffer(mapped, dtype=torch.uint8))
    copy = torch.empty(len(data), dtype=torch.uint8, device="cpu")
    view_at(copy.data_ptr(), len(data), owner=copy)[:] = data
    return _storage_of(copy)


def _tensor(
    storage: Any, dtype: str, layout: tuple[Any, ...], requires_grad: bool, attributes: dict[str, Any]
) -> Any:
    tensor = torch.empty(0, dtype=getattr(torch, dtype), device="cpu").set_(storage, *layout)
    vars(tensor).update(attributes)
    return tensor.requires_grad_(requires_grad)
