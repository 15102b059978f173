"""Plain PyTorch. The trials run it both in Mobula's processes and, for the right values, in their own."""

from __future__ import annotations

from typing import Any

import mobula
import torch

WIDTH = 64
VOCABULARY = 1_000
#: Looking this token up causes a device-side assert, which poisons the context of the process.
POISON = 5 * VOCABULARY


def matrix(seed: int, rows: int = WIDTH) -> torch.Tensor:
    """Returns small whole numbers on the GPU, so that their products are exact in any order."""
    generator = torch.Generator().manual_seed(seed)
    return torch.randint(-8, 9, (rows, WIDTH), generator=generator).float().cuda()


def product(seed: int) -> torch.Tensor:
    return matrix(seed) @ matrix(seed + 1)


def embed(tokens: list[int]) -> Any:
    """Returns a list of numbers for each token."""
    vectors = torch.nn.functional.embedding(torch.tensor(tokens).cuda(), matrix(0, VOCABULARY))
    return (vectors @ matrix(1)).tolist()


def most_of_the_memory() -> torch.Tensor:
    """Returns a tensor of ones that is too large for the GPU to hold twice."""
    _, total = torch.cuda.mem_get_info()
    return torch.ones(total * 3 // 5, dtype=torch.uint8, device="cuda")


def assert_same(found: Any, expected: Any) -> None:
    """Compares numbers and tensors exactly, also inside lists and dictionaries, with types and devices."""
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


def error_of(reference: mobula.ObjectRef[Any]) -> Exception:
    try:
        value = mobula.get(reference)
    except Exception as error:
        return error
    raise AssertionError(f"the call should have failed, but returned {value!r:.100}")
